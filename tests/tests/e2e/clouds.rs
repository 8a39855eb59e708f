//! Hosts with the addresses and routes that clouds and routed data centres give them.

use std::time::{Duration, Instant};

use anyhow::ensure;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::CLIENT;
use shoal_tests::lab::underlay::Underlay;
use shoal_tests::needs_root;

use crate::sizes::both_ways;

const WEB_ON_N2: [&str; 4] = ["--constraint", "node.hostname==n2", "-p", "8080:80"];

fn sh(cluster: &Cluster, host: &str, script: &str) -> String {
    cluster.must(cluster.lab.sh(host, script))
}

/// Waits until a script succeeds on the client.
fn works(cluster: &Cluster, script: &str) {
    cluster.wait(script, 10, || cluster.lab.sh(CLIENT, script));
}

/// Forms a cluster of `n1` and `n2`, with each one's flags.
fn form(cluster: &Cluster, manager: &str, [init, join]: [&[&str]; 2]) {
    ["n1", "n2"].into_iter().for_each(|host| cluster.must(cluster.lab.start(host)));
    cluster.shoal(&[&["init"], init].concat());
    let token = cluster.shoal(&["join-token", "--quiet", "worker"]);
    let command = [&["join", "--token", token.trim(), manager], join].concat();
    cluster.must(cluster.lab.shoal("n2", &command));
}

#[test]
fn the_ingress_network_grows_into_a_new_pool_and_clients_in_an_overlay_subnet_are_answered() {
    needs_root!();
    let cluster = Cluster::hosts("kg", 2);
    cluster.must(cluster.lab.set_names("10.88.0.1 node01.cluster.example\n127.0.1.1 itself\n"));
    let init = "--advertise-addr node01.cluster.example:2377 --default-addr-pool 10.5.0.0/29 \
                --default-addr-pool-mask-length 29";
    form(&cluster, "10.88.0.1", [&init.split(' ').collect::<Vec<_>>(), &[]]);
    let again = ["init", "--force-new-cluster", "--advertise-addr", "itself"];
    let refusal = format!("{:#}", cluster.lab.shoal("n1", &again).unwrap_err());
    assert!(refusal.contains("itself resolves only to a loopback"), "{refusal}");

    // The client and the nodes are in this subnet too.
    cluster.shoal(&["network", "create", "--subnet", "10.88.0.0/24", "back"]);
    let first =
        cluster.responders("web", &["--replicas", "5", "--network", "back", "-p", "8080:80"]);
    cluster.shoal(&["update", "--default-addr-pool", "10.6.0.0/24"]);
    cluster.shoal(&["service", "scale", "web=7"]);
    assert!(cluster.shoal(&["network", "inspect", "ingress"]).contains("10.6.0.0/29"));
    assert_eq!(cluster.answering("n1", 8080, 300).len(), 7);
    assert!(first.iter().all(|task| cluster.lab.tasks().contains(task)));
}

#[test]
fn a_balancers_ipv6_prefix_its_link_local_probes_and_a_nic_without_an_address_are_served() {
    needs_root!();
    let cluster = Cluster::hosts_on("kb", 2, Underlay::SecondNic);
    cluster.must(cluster.lab.form_with(1, 1));
    cluster.responders("web", &WEB_ON_N2);
    sh(&cluster, "n1", "ip route add to local 2001:db8:8000::/96 dev eth0 proto 66");
    sh(&cluster, CLIENT, "ip route add 2001:db8:8000::/96 via fd88::1");
    works(&cluster, &both_ways("2001:db8:8000::", 8080));

    sh(&cluster, CLIENT, "ip address add fe80::77/64 dev eth0 nodad");
    for node in ["fd88::1", "fd88::2"] {
        sh(&cluster, CLIENT, &format!("ip route add {node} dev eth0 src fe80::77"));
        works(&cluster, &format!("curl -sgm 2 'http://[{node}]:8080' | grep fe80::77"));
    }

    let client = cluster.lab.netns_name(CLIENT);
    sh(&cluster, "n1", &format!("ip link add eth5 up type veth peer name eth5 netns {client}"));
    sh(&cluster, "n1", "ip route add 203.0.113.0/29 dev eth5");
    sh(&cluster, CLIENT, "ip link set eth5 up; ip address add 203.0.113.1/29 dev eth5");
    cluster.shoal(&["address", "create", "--interface", "eth5", "public", "203.0.113.2"]);
    works(&cluster, "curl -fsm 2 203.0.113.2:8080");
}

#[test]
fn unnumbered_hosts_follow_their_source_rules_from_few_source_ports() {
    needs_root!();
    let cluster = Cluster::hosts("ku", 2);
    let client = cluster.lab.netns_name(CLIENT);
    for n in [1, 2] {
        let host = format!(
            "ip link add eth1 up type veth peer name zone{n} netns {client}
             ip address add fe80::{n}/64 dev eth1 nodad; ip address add 192.0.2.{n} dev lo
             ip route add default via 10.88.0.100; ip rule add from 192.0.2.{n} table 100
             ip -4 route add default via inet6 fe80::100 dev eth1 table 100"
        );
        sh(&cluster, &format!("n{n}"), &host);
        let router = format!(
            "ip link set zone{n} up; ip address add fe80::100/64 dev zone{n} nodad
             ip -4 route add 192.0.2.{n} via inet6 fe80::{n} dev zone{n}"
        );
        sh(&cluster, CLIENT, &router);
    }
    let checks = "sysctl -w net.ipv4.ip_forward=1
        nft 'table ip cloud { chain way { type filter hook forward priority 0; iif eth0 drop;
            udp dport 4789 @th,64,8 8 udp sport != 49152-49663 drop; }; }'";
    sh(&cluster, CLIENT, checks);
    let init = ["--advertise-addr", "eth0", "--data-path-addr", "192.0.2.1", "--tunnel-bypass=off"];
    form(&cluster, "10.88.0.1", [&init, &["--data-path-addr", "192.0.2.2"]]);
    cluster.responders("web", &WEB_ON_N2);
    works(&cluster, &both_ways("192.0.2.1", 8080));
    assert!(cluster.ask("n1", 8080, 50).iter().all(Result::is_ok));
}

#[test]
fn a_drained_node_may_stay_healthy_and_a_shutdown_waits_as_long_as_it_is_told() {
    needs_root!();
    let mut cluster = Cluster::hosts("kh", 2);
    // Only a service manager can tell of a shutdown.
    let notify = cluster.lab.dir().join("notify").display().to_string();
    cluster.lab.set("NOTIFY_SOCKET", &notify);
    cluster.must(cluster.lab.form_with(1, 1));
    cluster.shoal(&[
        "update",
        "--health-port=8099",
        "--health-on-drain=pass",
        "--shutdown-delay=13s",
    ]);
    cluster.responders("web", &["--mode", "global", "-p", "8080:80"]);
    cluster.shoal(&["node", "update", "--availability", "drain", "n2"]);
    cluster.wait("n2 to be empty", 30, || {
        ensure!(cluster.lab.tasks().len() == 1, "it is not");
        Ok(())
    });
    sh(&cluster, CLIENT, "curl -fsm 2 10.88.0.2:8099 && curl -fsm 2 10.88.0.2:8080");

    let (daemon, signalled) = (cluster.lab.daemon_pid("n2").unwrap(), Instant::now());
    for signal in [Signal::SIGPWR, Signal::SIGTERM] {
        kill(Pid::from_raw(daemon), signal).unwrap();
    }
    works(&cluster, "! curl -fsm 2 10.88.0.2:8099");
    cluster.wait("the daemon to end", 30, || {
        ensure!(cluster.lab.daemon_pid("n2").is_none(), "it runs");
        Ok(())
    });
    assert!(signalled.elapsed() >= Duration::from_secs(13), "{:?}", signalled.elapsed());
}
