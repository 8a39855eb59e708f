//! Hosts with IPsec policies. They have no security associations, so the kernel sends nothing that
//! a policy covers: whatever arrives has left in the clear.

use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use aya::programs::{SchedClassifier, TcAttachType};
use shoal_dataplane::{Dataplane, TcMode, XdpMode};
use shoal_tests::needs_root;

use crate::common::cluster::{CLIENT, CLIENT6, Cluster, ask, counted, node, udp_to};
use crate::common::{PORT, TASK_PORT, task};

const DEADLINE: Duration = Duration::from_secs(10);

fn require_esp(cluster: &Cluster, selector: &str) {
    let policy = format!("ip xfrm policy add {selector} dir out tmpl proto esp mode transport");
    cluster.hosts[0].ns.sh(&policy);
}

/// Waits until the first node's uplink has the guard, or has none.
fn await_guard(cluster: &Cluster, is_wanted: bool) {
    let ns = &cluster.hosts[0].ns;
    let has_it = || {
        let links = ns.run(|| SchedClassifier::query_tcx(c"eth0", TcAttachType::Egress));
        links.is_ok_and(|(_, programs)| !programs.is_empty())
            || ns.sh("tc filter show dev eth0 egress").contains("ipsec_tc")
    };
    until("the guard", || has_it() == is_wanted);
}

fn until(what: &str, condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < DEADLINE, "waited in vain for {what}");
    }
}

/// How many of twenty datagrams arrive.
fn arrivals(receiver: &UdpSocket, send: impl Fn()) -> usize {
    receiver.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    (0..20).for_each(|_| send());
    std::iter::from_fn(|| receiver.recv(&mut [0; 64]).ok()).count()
}

#[test]
fn the_tunnel_to_a_covered_peer_goes_through_the_kernels_ipsec() {
    needs_root!();
    for (xdp, tc) in [(XdpMode::Native, TcMode::Auto), (XdpMode::Auto, TcMode::Clsact)] {
        let mut cluster = Cluster::of(2, &[task(8, 2)], xdp, tc);
        let is_answered = |cluster: &Cluster| {
            let socket = cluster.client.run(|| udp_to((node(1), PORT).into()));
            arrivals(&socket, || drop(socket.send(b"?"))) > 0
        };
        assert!(is_answered(&cluster));
        let warnings = |cluster: &Cluster| cluster.daemons[0].with(Dataplane::warnings).concat();
        assert!(!warnings(&cluster).contains("IPsec"));
        require_esp(&cluster, "src 10.88.0.1 dst 10.88.0.2 proto udp");
        await_guard(&cluster, true);
        until("the kernel to ask for keys", || {
            assert!(!is_answered(&cluster), "a request left in the clear");
            warnings(&cluster).contains("had no security association")
        });
        cluster.kill();
        assert!(!is_answered(&cluster), "a request left in the clear without a daemon");
        cluster.start(&[task(8, 2)]);
        assert!(!is_answered(&cluster), "a request left in the clear after a restart");

        cluster.hosts[0].ns.sh("ip xfrm policy flush");
        await_guard(&cluster, false);
        cluster.client.run(|| ask(node(1)).unwrap());
    }
}

#[test]
fn covered_egress_is_dropped_and_all_other_egress_leaves() {
    needs_root!();
    let mut cluster = Cluster::of(1, &[task(7, 1)], XdpMode::Native, TcMode::Auto);
    require_esp(&cluster, &format!("dst {CLIENT} proto udp dport {TASK_PORT}"));
    require_esp(&cluster, &format!("dst {CLIENT6} proto udp dport {TASK_PORT}"));
    // It reads the policies before it attaches anything.
    cluster.kill();
    cluster.start(&[task(7, 1)]);
    let warnings = || cluster.daemons[0].with(Dataplane::warnings).concat();
    assert!(!warnings().contains("IPsec"));
    for (port, expected) in [(TASK_PORT, 0), (TASK_PORT + 1, 20)] {
        for server in [SocketAddr::from((CLIENT, port)), (CLIENT6, port).into()] {
            let receiver = cluster.client.run(|| UdpSocket::bind(server).unwrap());
            let sender = cluster.tasks[0].1.run(|| udp_to(server));
            assert_eq!(arrivals(&receiver, || drop(sender.send(b"?"))), expected, "{server}");
        }
    }
    cluster.client.run(|| ask(node(1)).unwrap());
    assert!(warnings().contains("an IPsec policy of its host covers"));
    assert_eq!(counted(&cluster.kill()[0], "ipsec_cleartext"), 40);
}
