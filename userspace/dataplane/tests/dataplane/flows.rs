//! Flows of one client that only their frontends tell apart, with real connections.

use shoal_tests::needs_root;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream, UdpSocket};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::time::Instant;

use crate::common::cluster::{Cluster, Command, RESPONSE_TIMEOUT, counted, line, node};
use crate::common::{Host, PORT, task};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrIn, sockopt};
use shoal_datapath::abi::UNCONFIRMED;
use shoal_dataplane::{FlowTable, TcMode, XdpMode};

/// Connects from a port that other connections of the client may have, too.
fn connect_from(port: u16, to: Ipv4Addr) -> TcpStream {
    let tcp = (AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC);
    let fd: OwnedFd = socket::socket(tcp.0, tcp.1, tcp.2, None).unwrap();
    socket::setsockopt(&fd, sockopt::ReuseAddr, &true).unwrap();
    let own = SockaddrIn::from(SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port));
    socket::bind(fd.as_raw_fd(), &own).unwrap();
    let stream = TcpStream::from(fd);
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(RESPONSE_TIMEOUT)).unwrap();
    let there = SockaddrIn::from(SocketAddrV4::new(to, PORT));
    socket::connect(stream.as_raw_fd(), &there).unwrap();
    stream
}

fn echoes(stream: &mut TcpStream, word: &str) {
    writeln!(stream, "{word}").unwrap();
    assert_eq!(line(stream).unwrap(), word);
}

#[test]
fn one_client_port_holds_a_connection_through_each_node() {
    needs_root!();
    let mut cluster = Cluster::with(2, &[task(7, 1), task(8, 2)], |options| {
        (options.xdp, options.flows_max) = (XdpMode::Native, Some(1_024));
    });
    cluster.client.run(|| {
        // Enough ports that both tasks get some, by either node first.
        let mut pairs: Vec<[TcpStream; 2]> = Vec::new();
        for port in 40_000..40_016 {
            let order = if port % 2 == 0 { [1, 2] } else { [2, 1] };
            let begin = Instant::now();
            let mut pair = order.map(|through| connect_from(port, node(through)));
            assert!(
                begin.elapsed() < RESPONSE_TIMEOUT / 6,
                "port {port}: a beginning was repeated"
            );
            let [one, other] = pair.each_mut().map(|stream| line(stream).unwrap());
            assert_eq!(one, other, "the ring leaves the ingress node out");
            pairs.push(pair);
        }
        for round in 0..3 {
            for [one, other] in &mut pairs {
                echoes(one, &format!("one {round}"));
                echoes(other, &format!("other {round}"));
            }
        }
        // The elder may go, and be evicted; the other stays.
        let mut others: Vec<TcpStream> = pairs.into_iter().map(|[_, other]| other).collect();
        others.iter_mut().for_each(|other| echoes(other, "still there"));
        flood();
        let confirmed: usize = cluster.hosts.iter().map(|host| held(host).0).sum();
        assert_eq!(confirmed, 16);
        others.iter_mut().for_each(|other| echoes(other, "and still"));
    });
    let aside: u64 = cluster.kill().iter().map(|c| counted(c, "flow_alternate")).sum();
    assert_eq!(aside, 16);
    cluster.no_checksum_errors();
}

/// How many flows of a node's sets are confirmed, and how many are not.
fn held(host: &Host) -> (usize, usize) {
    let flows = FlowTable::open(&host.pin_dir().join("maps")).unwrap().flows_in_sets().unwrap();
    let confirmed = flows.iter().filter(|(_, flow)| flow.client_end & UNCONFIRMED == 0).count();
    (confirmed, flows.len() - confirmed)
}

/// Ten times as many first packets as a table for 1,024 flows holds, each from another port.
fn flood() {
    for port in 1_024..11_264 {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).unwrap();
        socket.send_to(b"?", (node(1), PORT)).unwrap();
    }
}

#[test]
fn a_flood_of_unconfirmed_flows_pushes_out_no_flow_that_goes_on() {
    needs_root!();
    let cluster = Cluster::with(1, &[task(7, 1)], |options| {
        (options.xdp, options.flows_max) = (XdpMode::Native, Some(1_024));
    });
    cluster.client.run(|| {
        let mut streams: Vec<TcpStream> =
            (0..16).map(|port| connect_from(39_000 + port, node(1))).collect();
        streams.iter_mut().for_each(|stream| drop(line(stream).unwrap()));
        streams.iter_mut().for_each(|stream| echoes(stream, "before"));
        assert_eq!(held(&cluster.hosts[0]), (16, 0));
        flood();
        assert_eq!(held(&cluster.hosts[0]), (16, 86 * 15 - 16), "all 86 sets are full");
        streams.iter_mut().for_each(|stream| echoes(stream, "after"));
    });
    cluster.no_checksum_errors();
}

#[test]
fn a_client_port_goes_from_node_to_node_when_its_connection_ended() {
    needs_root!();
    let mut cluster = Cluster::new(XdpMode::Native, TcMode::Auto);
    cluster.client.run(|| {
        for turn in 0..20 {
            let mut stream = connect_from(40_000, node(1 + turn % 2));
            line(&mut stream).unwrap();
            echoes(&mut stream, "there");
            // Broken off, so that no end keeps the port for a minute.
            socket::setsockopt(&stream, sockopt::Linger, &libc::linger { l_onoff: 1, l_linger: 0 })
                .unwrap();
        }
    });
    let counters = cluster.kill();
    let sum = |reason| counters.iter().map(|c| counted(c, reason)).sum::<u64>();
    assert_eq!((sum("flow_alternate"), sum("flow_clash")), (0, 0));
    assert_eq!(sum("flow_new") + sum("flow_moved"), 20);
    cluster.no_checksum_errors();
}

#[test]
fn the_flows_of_an_ended_task_leave_their_sets_and_no_others() {
    needs_root!();
    let cluster = Cluster::with(1, &[task(7, 1), task(8, 1)], |_| {});
    let mut streams: Vec<TcpStream> =
        cluster.client.run(|| (39_000..39_040).map(|port| connect_from(port, node(1))).collect());
    let is_of_eight = |stream: &mut TcpStream| line(stream).unwrap().starts_with("task8");
    let of_eight = streams.iter_mut().map(is_of_eight).filter(|is| *is).count();
    assert!((1..40).contains(&of_eight), "{of_eight}");
    assert_eq!(held(&cluster.hosts[0]), (40, 0));
    cluster.daemons[0].ask(Command::Detach("task7".into()));
    assert_eq!(held(&cluster.hosts[0]), (of_eight, 0));
}
