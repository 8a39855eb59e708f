//! Hosts with the addresses and routes that clouds and routed data centres give them.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use anyhow::ensure;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::Asker;
use shoal_tests::lab::cloud::Cloud;
use shoal_tests::lab::underlay::Underlay;
use shoal_tests::lab::{CLIENT, ROUTER, SWITCH};
use shoal_tests::{needs_root, root};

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

    sh(&cluster, CLIENT, "ip route add 2001:db8:8000:: via fd88::1 src fe80::77");
    works(&cluster, "curl -sgm 2 'http://[2001:db8:8000::]:8080' | grep fe80::77");

    // A private NIC's address is not served to a neighbour on the public one.
    cluster.responders("admin", &["-p", "10.89.0.1:9000:80"]);
    cluster.wait("the private link to be served", 10, || {
        cluster.lab.sh("n2", "curl -fsm 2 10.89.0.1:9000")
    });
    sh(&cluster, CLIENT, "ip route add 10.89.0.1 via 10.88.0.1; curl -fsm 2 10.89.0.1:8080");
    cluster.lab.sh(CLIENT, "curl -fsm 1 10.89.0.1:9000").unwrap_err();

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
    let cluster = under_a_service_manager("kh", 2);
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

    let signalled = Instant::now();
    shut_down(&cluster, "n2", 40);
    assert!(signalled.elapsed() >= Duration::from_secs(13), "{:?}", signalled.elapsed());
}

/// The delay exceeds the minute that a free port waits for its process, plus one 30 s check.
#[test]
fn a_host_process_keeps_its_port_through_a_slow_shutdown() {
    needs_root!();
    let cluster = under_a_service_manager("ks", 2);
    let lab = &cluster.lab;
    cluster.must(lab.form_with(1, 1));
    cluster.shoal(&["update", "--health-port=8099", "--shutdown-delay=95s"]);
    let listen = || cluster.must(lab.inside("n2", || TcpListener::bind("[::]:8080")));
    let listener = listen().unwrap();
    let flags = ["-p", "8080:80", "-p", "8081:80", "--constraint", "node.hostname==n1"];
    cluster.responders("web", &flags);
    let serves = || cluster.wait("n2 to serve", 30, || cluster.ask("n2", 8081, 1).remove(0));
    serves();

    drop(listener);
    shut_down(&cluster, "n2", 125);
    cluster.must(lab.kill_host("n2").and_then(|()| lab.boot("n2")));
    serves();
    listen().expect("the port is still the host's");
}

/// Only such daemons hear of a shutdown.
fn under_a_service_manager(letter: &str, nodes: usize) -> Cluster {
    let mut cluster = Cluster::hosts(letter, nodes);
    let notify = cluster.lab.dir().join("notify").display().to_string();
    cluster.lab.set("NOTIFY_SOCKET", &notify);
    cluster
}

fn shut_down(cluster: &Cluster, host: &str, seconds: u64) {
    let daemon = cluster.lab.daemon_pid(host).unwrap();
    for signal in [Signal::SIGPWR, Signal::SIGTERM] {
        kill(Pid::from_raw(daemon), signal).unwrap();
    }
    works(cluster, &format!("! curl -fsm 2 {}:8099", cluster.lab.addr(host)));
    cluster.wait("the daemon to end", seconds, || {
        ensure!(cluster.lab.daemon_pid(host).is_none(), "it runs");
        Ok(())
    });
}

/// The suite `clouds` runs it on each.
#[test]
fn a_clouds_balancer_loses_no_request_through_an_update_a_drain_and_a_reboot() {
    needs_root!();
    let mut cluster = under_a_service_manager("kl", 3);
    if cluster.lab.cloud().is_none() {
        cluster.lab.use_underlay(Underlay::Cloud(Cloud::Gcp)).unwrap();
    }
    let lab = &cluster.lab;
    cluster.must(lab.form_with(1, 2));
    let page = std::fs::read_to_string(root().join("docs/cloud-load-balancers.md")).unwrap();
    let settings = page.lines().find(|line| line.starts_with("shoal update")).unwrap();
    cluster.shoal(&Vec::from_iter(settings.split(' ').skip(1)));
    cluster.responders("web", &["--replicas", "3", "-p", "80:80"]);
    cluster.shoal(&["network", "doctor"]);
    let balancer = cluster.must(lab.balancer(lab.cloud().unwrap(), 80, 8099));
    cluster.must(balancer.line_with("checks/n3 succeeded"));
    works(&cluster, &both_ways("10.88.0.254", 80));
    let asker = Asker::patient(lab, &[ROUTER.to_owned()], 80, Duration::from_millis(40));

    cluster.shoal(&["service", "update", "--quiet", "--force", "web"]);
    cluster.shoal(&["node", "update", "--availability", "drain", "n3"]);
    cluster.must(balancer.line_with("web/n3 is DOWN"));
    cluster.shoal(&["node", "update", "--availability", "active", "n3"]);
    shut_down(&cluster, "n2", 40);
    cluster.must(lab.kill_host("n2").and_then(|()| lab.boot("n2")));
    cluster.must(balancer.line_with("web/n2 is UP"));
    cluster.answering("n2", 80, 30);
    let asks = cluster.must(asker.stop());
    let failed: Vec<_> = asks.iter().filter(|ask| ask.outcome.is_err()).collect();
    assert!(failed.is_empty() && asks.len() > 500, "{failed:?} of {}", asks.len());
}

/// What `network doctor` prints, and whether it succeeds.
fn doctor(cluster: &Cluster) -> (String, bool) {
    let output = cluster.must(cluster.lab.shoal_output("n1", &["network", "doctor"]));
    (String::from_utf8_lossy(&output.stdout).into_owned(), output.status.success())
}

#[test]
fn join_and_doctor_find_a_network_that_passes_probes_but_drops_vxlan() {
    needs_root!();
    let cluster = Cluster::hosts("kv", 2);
    let mistreat = |how: &str| {
        let rule = format!("udp dport 4789 @th,64,8 8 {how}");
        let chain = format!("chain way {{ type filter hook forward priority 0; {rule}; }}");
        sh(&cluster, SWITCH, &format!("nft flush ruleset; nft 'table bridge nsx {{ {chain}; }}'"));
    };
    cluster.must(cluster.lab.form_with(1, 0).and_then(|()| cluster.lab.start("n2")));
    mistreat("drop");
    let join = ["join", "--token", &cluster.must(cluster.lab.token("worker")), "10.88.0.1"];
    let said =
        String::from_utf8(cluster.must(cluster.lab.shoal_output("n2", &join)).stderr).unwrap();
    assert!(
        said.contains("probes reach n1, but TCP through the tunnel does not connect"),
        "{said}"
    );
    mistreat("udp length > 1000 drop");
    let (said, is_well) = doctor(&cluster);
    assert!(!is_well && said.contains("connects to n2, but its data is lost"), "{said}");
    mistreat("accept");
    cluster.shoal(&["network", "doctor"]);
}

#[test]
fn a_tuned_host_keeps_its_connections_off_the_clusters_ports() {
    needs_root!();
    let cluster = Cluster::hosts("kt", 1);
    let tune = "cd /proc/sys/net/ipv4; echo 1024 65535 >ip_local_port_range
        echo 7000 >ip_local_reserved_ports";
    sh(&cluster, "n1", tune);
    cluster.must(cluster.lab.form());
    let reserved = |wanted: &str| {
        let script = format!("grep -x {wanted} /proc/sys/net/ipv4/ip_local_reserved_ports");
        cluster.wait(wanted, 20, || cluster.lab.sh("n1", &script));
    };
    cluster.responders("vpn", &["-p", "51820:80/udp", "-p", "7000:80/udp"]);
    reserved("7000,51820,61000-65535");
    let said = cluster.shoal(&["network", "doctor"]);
    assert!(!said.contains("warning"), "{said}");
    cluster.must(cluster.lab.kill("n1").and_then(|()| cluster.lab.start("n1")));
    cluster.shoal(&["service", "rm", "vpn"]);
    reserved("7000,61000-65535");
    cluster.shoal(&["leave", "--force"]);
    reserved("7000");
}
