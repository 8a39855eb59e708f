//! Floating IPs that BIRD exports to a router, which spreads connections over the nodes by ECMP.

use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::process::Command;

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::CLIENT;
use shoal_tests::lab::background::Background;
use shoal_tests::needs_root;

use super::{all_get_an_answer, await_outcome, shoal};
use crate::crowd::Crowd;

const ROUTED: [&str; 2] = ["192.0.2.80", "2001:db8::80"];
const CLIENTS: u32 = 10_000;

fn bird(cluster: &Cluster, host: &str, config: &str) -> Background {
    let file = |name| cluster.lab.host_dir(host).join(name);
    std::fs::write(file("bird.conf"), config).unwrap();
    let mut bird = Command::new("bird");
    // The socket's whole path may be too long for one.
    bird.args(["-f", "-c", "bird.conf", "-s", "bird.ctl"]).current_dir(file(""));
    cluster.must(cluster.lab.background(host, &mut bird))
}

/// The client is its own router.
fn router(cluster: &Cluster) -> Background {
    let mut config = "protocol device {}
        protocol bfd { interface \"*\" { interval 100 ms; multiplier 10; }; }
        protocol kernel { merge paths; ipv4 { export all; }; }
        protocol kernel { merge paths; ipv6 { export all; }; }\n"
        .to_owned();
    for node in cluster.lab.nodes().iter().flat_map(|host| cluster.lab.addrs(host)) {
        let family = if node.is_ipv4() { "ipv4" } else { "ipv6" };
        let session = "bfd on; connect delay time 1; error wait time 1, 2; connect retry time 1";
        let channel = format!("{family} {{ import all; export none; }}");
        let neighbour = format!("local as 65000; neighbor {node} as 65001");
        writeln!(config, "protocol bgp {{ {neighbour}; {session}; {channel}; }}").unwrap();
        let by_ports = format!("net/{family}/fib_multipath_hash_policy");
        cluster.must(cluster.lab.set_sysctl(CLIENT, &by_ports, "1"));
    }
    bird(cluster, CLIENT, &config)
}

fn await_next_hops(cluster: &Cluster, count: usize) {
    cluster.wait(&format!("{count} next hops"), 90, || {
        let show = format!("ip route show {}; ip -6 route show {}", ROUTED[0], ROUTED[1]);
        let routes = cluster.lab.sh(CLIENT, &show)?;
        ensure!(routes.matches("via").count() == 2 * count, "{routes}");
        Ok(())
    });
}

#[test]
fn ten_thousand_connections_stay_while_a_node_leaves_ecmp_and_returns() {
    needs_root!();
    let cluster = Cluster::up_with("ie", 1, 2);
    for bgp_or_bfd in [179, 3784] {
        cluster.must(cluster.lab.open_port(bgp_or_bfd));
    }
    let ips: [IpAddr; 2] = ROUTED.map(|ip| ip.parse().unwrap());
    shoal(&cluster, &format!("address create --announce route front {} {}", ips[0], ips[1]));
    cluster.responders(
        "web",
        &["-p", "80:80", "--replicas", "2", "--constraint", "node.hostname!=n3"],
    );
    let peers = "--peer 10.88.0.100 --peer fd88::100 --peer-as 65000 --as 65001";
    let config = shoal(&cluster, &format!("address config bird {peers}"));
    let _birds = ["n1", "n2", "n3"].map(|host| bird(&cluster, host, &config));
    let _router = router(&cluster);
    // As a network manager does when it restarts.
    cluster.must(cluster.lab.sh("n3", "ip route flush table 2377"));
    await_next_hops(&cluster, 3);
    ips.into_iter().for_each(|ip| await_outcome(&cluster, CLIENT, (ip, 80), "web"));

    let targets = ips.map(|ip| SocketAddr::new(ip, 80));
    let crowd = cluster.must(Crowd::start_at(&cluster.lab, &targets, CLIENTS));
    all_get_an_answer(&cluster, &crowd);
    for (availability, next_hops) in [("drain", 2), ("active", 3)] {
        shoal(&cluster, &format!("node update --availability {availability} n3"));
        await_next_hops(&cluster, next_hops);
        all_get_an_answer(&cluster, &crowd);
    }
    cluster.must(cluster.lab.cut("n3"));
    await_next_hops(&cluster, 2);
    all_get_an_answer(&cluster, &crowd);
}
