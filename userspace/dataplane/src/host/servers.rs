//! Lists the host's sockets that take new clients.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};

use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
use netlink_packet_sock_diag::{AF_INET, AF_INET6, IPPROTO_TCP, SockDiagMessage};
use rtnetlink::packet_core::NLM_F_DUMP;
use rtnetlink::sys::Socket;
use rtnetlink::sys::protocols::NETLINK_SOCK_DIAG;
use shoal_datapath::wire::protocol::Protocol;
use shoal_routing::proc_net::{TCP_LISTEN, UDP_OPEN, local_end};

use super::netlink::exchange;
use super::saved_listeners::Listener;

/// Those of the thread's network namespace.
pub(crate) fn servers() -> Vec<Listener> {
    // A kernel without `tcp_diag` must not look like a host without servers.
    let mut found = tcp_listeners().unwrap_or_else(|_| from_proc(Protocol::Tcp));
    found.extend(from_proc(Protocol::Udp));
    found
}

/// The kernel walks only its table of listeners for this. For `/proc/net/tcp`, it also walks that
/// of all connections, which takes milliseconds even when that is empty.
fn tcp_listeners() -> io::Result<Vec<Listener>> {
    let (socket, mut found) = (Socket::new(NETLINK_SOCK_DIAG)?, Vec::new());
    for (family, socket_id) in [(AF_INET, SocketId::new_v4()), (AF_INET6, SocketId::new_v6())] {
        let (protocol, extensions, states) =
            (IPPROTO_TCP, ExtensionFlags::empty(), StateFlags::LISTEN);
        let request = InetRequest { family, protocol, extensions, states, socket_id };
        for message in exchange(&socket, SockDiagMessage::InetRequest(request), NLM_F_DUMP)? {
            if let SockDiagMessage::InetResponse(response) = message {
                let SocketId { source_address, source_port, .. } = response.header.socket_id;
                found.push((Protocol::Tcp, source_address.to_canonical(), source_port));
            }
        }
    }
    Ok(found)
}

fn from_proc(protocol: Protocol) -> Vec<Listener> {
    let (tables, state) = match protocol {
        Protocol::Tcp => (["tcp", "tcp6"], TCP_LISTEN),
        Protocol::Udp => (["udp", "udp6"], UDP_OPEN),
    };
    let mut found = Vec::new();
    for table in tables {
        let Ok(file) = File::open(format!("/proc/thread-self/net/{table}")) else { continue };
        for line in BufReader::new(file).lines().map_while(Result::ok).skip(1) {
            match local_end(&line, state) {
                Some((address, port)) => found.push((protocol, address, port)),
                // Listeners come first, and a million connections may follow.
                None if protocol == Protocol::Tcp => break,
                None => {}
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn socket_diagnostics_and_proc_name_a_listener_alike() {
        for address in ["0.0.0.0:0", "[::]:0", "[::1]:0", "[::ffff:127.0.0.1]:0"] {
            let server = TcpListener::bind(address).unwrap();
            let own = server.local_addr().unwrap();
            let listener = (Protocol::Tcp, own.ip().to_canonical(), own.port());
            assert!(tcp_listeners().unwrap().contains(&listener), "{address}");
            assert!(from_proc(Protocol::Tcp).contains(&listener), "{address}");
        }
    }
}
