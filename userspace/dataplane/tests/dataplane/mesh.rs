//! Hosts on one switch: real connections through the ingress node to the backend node and back.
//!
//! Node 1 and node 2 run a task each; the client stands outside. Every test ends with a look at
//! every stack: no checksum error anywhere.

use shoal_tests::needs_root;
use std::collections::BTreeSet;
use std::io::Write;
use std::net::{IpAddr, TcpStream};
use std::time::{Duration, Instant};

use crate::common::cluster::{
    CLIENT, Cluster, RESPONSE_TIMEOUT, ask, ask_udp, asked_while, bulk, connect, counted, line,
    node,
};
use crate::common::task;
use shoal_dataplane::{ReplyMode, TcMode, XdpMode};

#[test]
fn every_node_answers_and_every_task_sees_the_client() {
    needs_root!();
    for (xdp, tc) in [
        (XdpMode::Native, TcMode::Auto),
        (XdpMode::Auto, TcMode::Auto),
        (XdpMode::Native, TcMode::Clsact),
    ] {
        let mut cluster = Cluster::new(xdp, tc);
        for through in [1, 2] {
            cluster.both_answer(&cluster.client, CLIENT.into(), through);
            cluster.client.run(|| {
                (0..6).for_each(|_| bulk(node(through)));
                let wanted = ["task7", "task8"].map(|task| format!("{task} {CLIENT}"));
                // The longer one fills the link and does not fit a tunnel in one piece.
                for length in [1, 1472] {
                    let answers: BTreeSet<String> =
                        (0..40).map(|_| ask_udp(node(through), length)).collect();
                    assert_eq!(answers, BTreeSet::from(wanted.clone()));
                }
            });
        }
        for counters in cluster.kill() {
            let by_xdp = ["xdp_forwarded", "xdp_returned"];
            let by_tc = ["tc_forwarded", "mesh_returned"];
            let ways = if xdp == XdpMode::Native { by_xdp } else { by_tc };
            for reason in [&ways[..], &["mesh_delivered", "tc_delivered"]].concat() {
                assert!(counted(&counters, reason) > 0, "{reason} in {counters:?}");
            }
            let dropped: Vec<_> = counters
                .iter()
                .filter(|(name, _)| {
                    ["refused", "malformed", "spoofed", "no_flow", "stranger"]
                        .iter()
                        .any(|bad| name.ends_with(bad))
                })
                .collect();
            assert!(dropped.is_empty(), "{dropped:?}");
        }
        cluster.no_checksum_errors();
    }
}

#[test]
fn replies_leave_straight_where_the_network_lets_them() {
    needs_root!();
    let mut cluster = Cluster::with(2, &[task(7, 1), task(8, 2)], |options| {
        (options.xdp, options.replies) = (XdpMode::Native, ReplyMode::Dsr);
    });
    for through in [1, 2] {
        cluster.both_answer(&cluster.client, CLIENT.into(), through);
        cluster.client.run(|| (0..6).for_each(|_| bulk(node(through))));
    }
    for counters in cluster.kill() {
        assert_eq!(counted(&counters, "task_tunneled"), 0, "{counters:?}");
        assert!(counted(&counters, "task_replied") > 0, "{counters:?}");
    }
    cluster.no_checksum_errors();
}

#[test]
fn an_answer_that_is_lost_on_the_straight_way_comes_back_through_the_ingress_node() {
    needs_root!();
    let mut cluster = Cluster::with(2, &[task(7, 1), task(8, 2)], |options| {
        (options.xdp, options.replies) = (XdpMode::Native, ReplyMode::Dsr);
    });
    // The client's port and node 2's carry nothing to each other.
    cluster.switch.ns.sh("for port in p100 p2; do bridge link set dev $port isolated on; done");
    // Silently, as a cloud loses them. Asking for the client in vain, node 2 would tell the task
    // after three seconds that there is no way, which ends a handshake under way just then.
    let lost = format!("ip neighbour replace {CLIENT} dev eth0 lladdr 02:00:00:00:00:64");
    cluster.hosts[1].ns.sh(&lost);
    cluster.client.run(|| {
        let mut answers = BTreeSet::new();
        while answers.len() < 2 {
            answers.insert(ask(node(1)).unwrap());
        }
        assert_eq!(
            answers,
            BTreeSet::from(["task7", "task8"].map(|task| format!("{task} {CLIENT}")))
        );
    });
    let counters = cluster.kill();
    assert!(counted(&counters[1], "task_tunneled") > 0, "{counters:?}");
}

#[test]
fn a_node_asks_another_node_for_a_task_of_its_own() {
    needs_root!();
    let cluster = Cluster::new(XdpMode::Native, TcMode::Auto);
    cluster.both_answer(&cluster.hosts[0].ns, node(1).into(), 2);
    cluster.both_answer(&cluster.hosts[1].ns, node(2).into(), 1);
    cluster.no_checksum_errors();
}

#[test]
fn forwarding_goes_on_without_daemons_and_across_their_return() {
    needs_root!();
    let mut cluster = Cluster::new(XdpMode::Native, TcMode::Auto);
    // From the client that asks on: it uses their ports for the other node, too.
    let mut held: Vec<TcpStream> = cluster.client.run(|| {
        (0..8)
            .map(|index| {
                let mut stream = connect(node(1 + index % 2)).unwrap();
                line(&mut stream).unwrap();
                stream
            })
            .collect()
    });
    let mut still_there = |when: &str| {
        for stream in &mut held {
            writeln!(stream, "{when}").unwrap();
            assert_eq!(line(stream).unwrap(), when);
        }
    };
    // New connections are made all the while.
    let client = cluster.client.fd().try_clone_to_owned().unwrap();
    let asked = asked_while(client, || {
        for _ in 0..3 {
            cluster.kill();
            still_there("killed");
            cluster.both_answer(&cluster.client, CLIENT.into(), 1);
            cluster.start(&[task(7, 1), task(8, 2)]);
            still_there("restarted");
            cluster.both_answer(&cluster.client, CLIENT.into(), 2);
        }
    });
    println!("{asked} connections, none refused or late");
    cluster.no_checksum_errors();
}

#[test]
fn a_port_without_backends_is_refused_at_once() {
    needs_root!();
    let mut cluster = Cluster::new(XdpMode::Native, TcMode::Auto);
    cluster.kill();
    cluster.start(&[]);
    cluster.client.run(|| {
        for through in [1, 2] {
            let begin = Instant::now();
            let error = ask(node(through)).unwrap_err();
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);
            assert!(begin.elapsed() < RESPONSE_TIMEOUT / 2);
        }
    });
}

#[test]
fn a_task_that_left_the_ring_gets_no_new_connection() {
    needs_root!();
    let mut cluster = Cluster::new(XdpMode::Native, TcMode::Auto);
    cluster.kill();
    cluster.start(&[task(8, 2)]);
    cluster.client.run(|| {
        for through in [1, 2] {
            for _ in 0..20 {
                assert_eq!(ask(node(through)).unwrap(), format!("task8 {CLIENT}"));
            }
        }
    });
}

#[test]
fn a_connection_goes_on_when_its_address_moves_to_another_node() {
    needs_root!();
    let cluster = Cluster::new(XdpMode::Native, TcMode::Auto);
    let floating: [IpAddr; 2] = ["10.88.0.50", "fd88::50"].map(|it| it.parse().unwrap());
    let [first, second] = [0, 1].map(|host| &cluster.hosts[host].ns);
    let take = "ip addr add 10.88.0.50/24 dev eth0; ip addr add fd88::50/64 dev eth0 nodad";
    let leave = "ip addr del 10.88.0.50/24 dev eth0; ip addr del fd88::50/64 dev eth0";
    // It serves as soon as the kernel has reported it.
    let answered = |to: IpAddr| {
        let deadline = Instant::now() + Duration::from_secs(10);
        loop {
            match connect(to).and_then(|mut stream| line(&mut stream).map(|_| stream)) {
                Ok(stream) => return stream,
                Err(error) => assert!(Instant::now() < deadline, "{to}: {error}"),
            }
        }
    };
    first.sh(take);
    let mut held: Vec<TcpStream> = cluster
        .client
        .run(|| floating.iter().flat_map(|to| [(); 4].map(|()| answered(*to))).collect());
    first.sh(leave);
    second.sh(take);
    second.run(|| floating.iter().for_each(|to| drop(answered(*to))));
    // As the new holder's announcement does.
    cluster.client.sh("ip neigh flush dev eth0; ip -6 neigh flush dev eth0");
    for stream in &mut held {
        writeln!(stream, "moved").unwrap();
        assert_eq!(line(stream).unwrap(), "moved");
    }
    cluster.no_checksum_errors();
}
