//! What the account of a flow to an external backend says, in words.

use std::net::{Ipv6Addr, SocketAddr};

use shoal_api::AccessRecord;
use shoal_routing::meter::{Account, CLOSED, UDP};

/// * `port` - in network order.
pub(super) fn socket(address: [u8; 16], port: u16) -> SocketAddr {
    SocketAddr::new(Ipv6Addr::from(address).to_canonical(), u16::from_be(port))
}

pub(super) fn record(account: &Account) -> AccessRecord {
    let Account { snat, times_ms: [first, last], bytes: [received_bytes, sent_bytes], .. } =
        *account;
    AccessRecord {
        protocol: if snat.protocol == u32::from(UDP) { "udp" } else { "tcp" }.to_owned(),
        snat: socket(account.source, snat.port).to_string(),
        backend: socket(snat.remote, snat.remote_port).to_string(),
        received_bytes,
        sent_bytes,
        duration_ns: last.saturating_sub(first) * 1_000_000,
        end: end(account).to_owned(),
    }
}

const fn end(account: &Account) -> &'static str {
    match account.ends {
        _ if account.is_aborted != 0 => "aborted",
        [_, CLOSED] if account.is_answered == 0 => "refused",
        [_, CLOSED] => "server-reset",
        [CLOSED, _] => "client-reset",
        _ if account.has_ended() && account.is_closed_by_server != 0 => "server-close",
        _ if account.has_ended() => "client-close",
        _ if account.is_answered == 0 => "no-response",
        _ => "idle",
    }
}

/// A line of the access log.
pub(super) fn line(account: &Account, service: &str) -> String {
    let (Account { key, flow, .. }, record) = (account, record(account));
    let (client, destination) =
        (socket(key.client, flow.client_port), socket(flow.frontend, flow.frontend_port));
    format!("service={service} client={client} destination={destination} {record}")
}
