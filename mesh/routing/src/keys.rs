//! Keys of the tables: frontends, addresses and MACs as their keys and values have them.

use std::net::IpAddr;

use shoal_api::Protocol;
use shoal_datapath::abi::{Address, Mac};

/// Whether the Internet does not route to an address. That includes the range of carrier-grade NAT.
#[must_use]
pub fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(it) => it.is_private() || matches!(it.octets(), [100, 64..128, ..]),
        IpAddr::V6(it) => it.is_unique_local(),
    }
}

/// The key of a frontend: the port, and 1 in bit 16 for UDP.
#[must_use]
pub fn frontend_key(protocol: Protocol, port: u16) -> u32 {
    let index = match protocol {
        Protocol::Tcp => 0,
        Protocol::Udp => 1,
    };
    index << 16 | u32::from(port)
}

/// A MAC for a task that no manager gave one: of local use, beside those that managers give, which
/// begin with 02 and 06.
#[must_use]
pub fn own_mac(task_id: &str) -> Mac {
    // FNV-1a: the same in every release, since a restarted daemon must find the interface right.
    let hash = task_id.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let [a, b, c, d, e, ..] = hash.to_be_bytes();
    [0x0a, a, b, c, d, e]
}

/// An address as the tables hold it: IPv4 as `::ffff:a.b.c.d`.
#[must_use]
pub fn address_bytes(address: IpAddr) -> Address {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}

/// Reads `aa:bb:cc:dd:ee:ff`. Returns `None` also for addresses that no task can have: zero and
/// multicast.
#[must_use]
pub fn parse_mac(text: &str) -> Option<Mac> {
    let mut mac = Mac::default();
    let mut parts = text.split(':');
    for byte in &mut mac {
        let part = parts.next()?;
        if part.len() != 2 || !part.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
        *byte = u8::from_str_radix(part, 16).ok()?;
    }
    let group = mac[0] & 1 == 1;
    (parts.next().is_none() && !group && mac != Mac::default()).then_some(mac)
}
