//! Beyond the cluster's clients: tasks reach external networks and their own host, and a host
//! reaches the ports that it publishes itself.

use shoal_tests::needs_root;
use std::collections::BTreeSet;
use std::io::{ErrorKind, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};

use crate::common::cluster::{
    CLIENT, CLIENT6, Cluster, ask, ask_udp, ask_udp_at, bulk, bulk_at, connect_at, counted, line,
    node, node6, serve, udp_to,
};
use crate::common::{BlockOn as _, Host, TASK_PORT, load, task};
use shoal_datapath::abi::SNAT_MAX;
use shoal_datapath::nat::host_link::source;
use shoal_datapath::wire::ip::{V4, V6};
use shoal_dataplane::{TcMode, XdpMode, unload};
use shoal_routing::keys::address_bytes;

/// The host's own address by both versions of IP.
const LOCALHOST: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// A node's addresses, in the same order.
fn both(number: u8) -> [IpAddr; 2] {
    [node(number).into(), node6(number).into()]
}

#[test]
fn a_task_asks_the_outside_by_its_nodes_address() {
    needs_root!();
    let mut cluster = Cluster::new(XdpMode::Native, TcMode::Auto);
    serve(&cluster.client, "server".into());
    for (task, ns) in &cluster.tasks {
        for (server, own) in [IpAddr::from(CLIENT), CLIENT6.into()].into_iter().zip(both(task.node))
        {
            let seen = format!("server {own}");
            ns.run(|| {
                let open = SocketAddr::from((server, TASK_PORT));
                assert_eq!(bulk_at(open), seen);
                // The longer one goes in two parts, and so does the answer of an echo.
                for length in [1, 2000] {
                    assert_eq!(ask_udp_at(open, length), seen);
                }
                let closed = SocketAddr::from((server, 9));
                assert_eq!(connect_at(closed).unwrap_err().kind(), ErrorKind::ConnectionRefused);
                let socket = udp_to(closed);
                socket.send(b"?").unwrap();
                let refused = socket.recv(&mut [0; 8]).unwrap_err();
                assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
            });
        }
    }
    cluster.no_checksum_errors();
    for counters in cluster.kill() {
        for reason in ["task_left", "tc_answered"] {
            assert!(counted(&counters, reason) > 0, "{reason} in {counters:?}");
        }
    }
}

#[test]
fn a_task_that_asks_everybody_pushes_out_nobodys_connection() {
    needs_root!();
    let cluster = Cluster::of(1, &[task(7, 1), task(8, 1)], XdpMode::Native, TcMode::Auto);
    let listener = cluster.client.run(|| TcpListener::bind((CLIENT, 9)).unwrap());
    let [(_, idle), (_, busy)] = cluster.tasks.as_slice() else { panic!("two tasks") };
    let mut stream = idle.run(|| connect_at((CLIENT, 9).into()).unwrap());
    let (mut server, _) = listener.accept().unwrap();
    // A range for tests, where nobody answers. Without a way there, the kernel would ask for each
    // neighbour.
    cluster.hosts[0].ns.sh(&format!("ip route add 198.18.0.0/15 via {CLIENT}"));
    busy.run(|| {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        let first = u32::from(Ipv4Addr::new(198, 18, 0, 0));
        for number in 0..2 * SNAT_MAX {
            socket.send_to(b"?", (Ipv4Addr::from(first + number), 9)).unwrap();
        }
    });
    server.write_all(b"late\n").unwrap();
    assert_eq!(line(&mut stream).unwrap(), "late");
}

#[test]
fn a_host_reaches_every_task_at_its_own_published_ports() {
    needs_root!();
    for tc in [TcMode::Auto, TcMode::Clsact] {
        let mut cluster = Cluster::new(XdpMode::Native, tc);
        for (number, host) in (1..).zip(&cluster.hosts) {
            let asked = LOCALHOST.into_iter().chain(both(number));
            for (to, own) in asked.zip(both(number).into_iter().cycle()) {
                cluster.both_answer_at(&host.ns, own, to);
                host.ns.run(|| {
                    (0..6).for_each(|_| bulk(to));
                    for length in [1, 1472] {
                        let answers: BTreeSet<String> =
                            (0..40).map(|_| ask_udp(to, length)).collect();
                        assert_eq!(answers.len(), 2, "{answers:?}");
                    }
                });
            }
        }
        cluster.no_checksum_errors();
        for counters in cluster.kill() {
            assert!(counted(&counters, "host_answered") > 0, "{counters:?}");
        }
    }
}

#[test]
fn a_task_reaches_its_host_and_the_ports_that_it_publishes() {
    needs_root!();
    let cluster = Cluster::new(XdpMode::Native, TcMode::Auto);
    for (task, ns) in &cluster.tasks {
        serve(&cluster.hosts[usize::from(task.node) - 1].ns, "host".into());
        for own in both(task.node) {
            let host = SocketAddr::from((own, TASK_PORT));
            let source = if own.is_ipv4() { source::<V4> } else { source::<V6> };
            let seen = Ipv6Addr::from(source(&address_bytes(own))).to_canonical();
            ns.run(|| {
                assert_eq!(bulk_at(host), format!("host {seen}"));
                assert_eq!(ask_udp_at(host, 1), format!("host {seen}"));
                bulk(own);
            });
            cluster.both_answer_at(ns, own, own);
            let none = SocketAddr::from((own, 9));
            let refused = ns.run(|| connect_at(none)).unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        }
    }
    cluster.no_checksum_errors();
}

#[test]
fn a_port_without_tasks_is_refused_and_the_loopback_is_as_before_in_the_end() {
    needs_root!();
    let settings = "cd /proc/sys/net/ipv4/conf/lo; cat accept_local route_localnet";
    let cluster = Cluster::of(1, &[], XdpMode::Native, TcMode::Auto);
    let host = &cluster.hosts[0];
    assert_eq!(host.ns.sh(settings), "1\n1\n");
    for to in LOCALHOST.into_iter().chain(both(1)) {
        let refused = host.ns.run(|| ask(to)).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused, "{to}");
    }
    drop(cluster);

    let host = Host::alone();
    host.ns.sh("echo 1 >/proc/sys/net/ipv4/conf/lo/accept_local");
    host.ns.block_on(|| async {
        drop(load(&host.options).await);
        assert_eq!(host.ns.sh(settings), "1\n1\n");
        unload(&host.options).await.unwrap();
    });
    assert_eq!(host.ns.sh(settings), "1\n0\n");
}
