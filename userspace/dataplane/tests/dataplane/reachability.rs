//! Probes between nodes whose daemons are gone, and frontends that refuse new flows.

use std::io::{ErrorKind, Write as _};
use std::net::{SocketAddrV4, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn, sendto, socket,
};
use shoal_datapath::abi::REFUSES_NEW;
use shoal_dataplane::{TcMode, XdpMode};
use shoal_routing::driver::{Filter, probe};
use shoal_routing::{DataplaneDriver, Teller};
use shoal_tests::needs_root;

use crate::common::cluster::{Cluster, RESPONSE_TIMEOUT, ask, connect, line, node, udp_to};
use crate::common::{BlockOn as _, PORT, load, until};

/// A raw socket: it sends from any port, and sees the datagrams that reach the host's stack.
fn raw() -> UdpSocket {
    let fd = socket(AddressFamily::Inet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Udp);
    let socket = UdpSocket::from(fd.unwrap());
    socket.set_read_timeout(Some(RESPONSE_TIMEOUT)).unwrap();
    socket
}

/// Sends node 2 a request.
fn send(socket: &UdpSocket, kind: u8, round: u64) {
    let length = u16::try_from(8 + probe::PAYLOAD).unwrap();
    let header = [probe::REQUEST_PORT, 4789, length, 0].map(u16::to_be_bytes).concat();
    let datagram = [&header[..], &probe::MAGIC, &[0, kind], &round.to_be_bytes(), &[0, 2]].concat();
    let to = SockaddrIn::from(SocketAddrV4::new(node(2), 0));
    sendto(socket.as_raw_fd(), &datagram, &to, MsgFlags::empty()).unwrap();
}

#[test]
fn kernels_answer_and_store_probes_without_a_daemon() {
    needs_root!();
    for (xdp, tc) in [(XdpMode::Native, TcMode::Auto), (XdpMode::Auto, TcMode::Clsact)] {
        let mut cluster = Cluster::new(xdp, tc);
        cluster.kill();
        let [one, two] = [&cluster.hosts[0], &cluster.hosts[1]];
        let stack_of_two = two.ns.run(raw);
        one.ns.block_on(|| async {
            let mut dataplane = load(&one.options).await;
            let responses = dataplane.handles().probe_responses.unwrap();
            let socket = raw();
            let check = |round| {
                send(&socket, probe::KIND_REACHABILITY, round);
                let responses = &responses;
                until(move || if responses(2) == round { Ok(()) } else { Err(responses(2)) })
            };
            assert_eq!([responses(2), responses(u16::MAX)], [0, 0]);
            let teller: Teller = Arc::new(|_| {});
            dataplane.prepare_trace().await;
            dataplane.trace(Some(Filter::ALL), &teller).await.unwrap();
            check(u64::MAX).await;
            dataplane.trace(None, &teller).await.unwrap();
            drop(dataplane);
            check(7).await;
            assert_eq!(responses(1), 0);

            socket.set_nonblocking(true).unwrap();
            let mut packet = [0; 128];
            assert_eq!(socket.recv(&mut packet).unwrap_err().kind(), ErrorKind::WouldBlock);
            send(&socket, 0, 8);
            stack_of_two.recv(&mut packet).unwrap();
            assert_eq!(
                packet[20 + 8 + 13],
                0,
                "the daemons' kind is the first that the stack sees"
            );
        });
    }
}

#[test]
fn a_frontend_refuses_new_flows_at_once_and_keeps_open_connections() {
    needs_root!();
    for xdp in [XdpMode::Native, XdpMode::Auto] {
        let mut cluster = Cluster::new(xdp, TcMode::Auto);
        let open =
            cluster.client.run(|| (0..16).map(|_| connect(node(1)).unwrap()).collect::<Vec<_>>());
        cluster.kill();
        let host = &cluster.hosts[0];
        host.ns.block_on(|| async {
            let mut dataplane = load(&host.options).await;
            let serving = dataplane.held().unwrap();
            let mut refusing = serving.clone();
            refusing.frontends.values_mut().for_each(|frontend| frontend.flags |= REFUSES_NEW);
            assert_eq!(dataplane.apply(&refusing).await.unwrap(), 2, "each is replaced in place");
            for from in [&cluster.client, &host.ns] {
                from.run(|| {
                    assert_eq!(ask(node(1)).unwrap_err().kind(), ErrorKind::ConnectionRefused);
                    let socket = udp_to((node(1), PORT).into());
                    socket.send(b"?").unwrap();
                    let error = socket.recv(&mut [0; 64]).unwrap_err();
                    assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
                });
            }
            for mut stream in open.iter().map(|it| it.try_clone().unwrap()) {
                line(&mut stream).unwrap();
                writeln!(stream, "still there").unwrap();
                assert_eq!(line(&mut stream).unwrap(), "still there");
            }
            dataplane.apply(&serving).await.unwrap();
            cluster.client.run(|| ask(node(1)).unwrap());
        });
    }
}
