//! Nodes that come and go, lack WireGuard, or are behind NAT.

use std::io::Write as _;
use std::net::{Shutdown, SocketAddr};
use std::os::unix::net::UnixStream;

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::netns::Netns;
use shoal_tests::lab::underlay::Underlay;
use shoal_tests::lab::{CLIENT, ROUTER};
use shoal_tests::needs_root;

use super::{has_mtu, has_peers, hosts, info};

fn refusal(cluster: &Cluster, host: &str, args: &[&str]) -> String {
    let output = cluster.must(cluster.lab.shoal_output(host, args));
    assert!(!output.status.success(), "{args:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_node_without_wireguard_gets_nothing_encrypted_and_a_removed_one_is_no_peer() {
    needs_root!();
    let cluster = hosts("en", 3);
    let lab = &cluster.lab;
    cluster.must(lab.form_with(1, 1));
    std::os::unix::fs::symlink("/bin/false", lab.host_dir("n3").join("wireguard-go")).unwrap();
    let path = format!("{}:{}", lab.host_dir("n3").display(), std::env::var("PATH").unwrap());
    cluster.must(lab.start_with("n3", &[("PATH", &path)]));
    assert!(refusal(&cluster, "n3", &["init", "--encrypt", "all"]).contains("needs WireGuard"));
    cluster.must(lab.join("n3", "worker"));
    let all = ["update", "--encrypt", "all"];
    assert!(refusal(&cluster, "n1", &all).contains("node n3 lacks WireGuard support"));
    assert!(refusal(&cluster, "n1", &["update", "--rotate-node-keys"]).contains("no node keys"));

    cluster.shoal(&["network", "create", "--opt", "encrypted", "secret"]);
    let networks = cluster.shoal(&["network", "ls", "--format", "{{.Name}} {{.Encrypted}}"]);
    assert!(networks.contains("ingress false\n") && networks.contains("secret true"), "{networks}");
    let tasks = cluster.shells("db", &["--network", "secret", "--replicas", "4"]);
    assert!(tasks.iter().all(|task| task.host != "n3"), "{tasks:?}");
    has_peers(&cluster, "n1", &[("n2", "connected"), ("n3", "no-wireguard")]);
    assert!(
        cluster
            .shoal(&["network", "doctor"])
            .contains("lacks WireGuard support, so tasks on encrypted networks are not scheduled")
    );
    let metrics = cluster.shoal(&["metrics"]);
    assert!(
        metrics.contains(r#"wireguard_peer_state{peer="n2",state="connected"} 1"#),
        "{metrics}"
    );
    let publish = ["service", "create", "-d", "-p", "2378:53/udp", "rootfs:/", "true"];
    assert!(refusal(&cluster, "n1", &publish).contains("WireGuard"));
    cluster.shoal(&["update", "--rotate-node-keys"]);
    assert_eq!(cluster.must(info(&cluster, "n2"))["KeyGeneration"], 2);

    cluster.must(lab.shoal("n3", &["leave"]));
    cluster.shoal(&["node", "rm", "--force", "n3"]);
    cluster.shoal(&all);
    let token = cluster.must(lab.token("worker"));
    let join = ["join", "--token", &token, &lab.addr("n1").to_string()];
    assert!(refusal(&cluster, "n3", &join).contains("this node lacks WireGuard support"));
    cluster.must(
        lab.kill("n3").and_then(|()| lab.start("n3")).and_then(|()| lab.join("n3", "worker")),
    );
    has_peers(&cluster, "n3", &[("n1", "connected"), ("n2", "connected")]);

    // Its daemon never hears of it, so its device keeps the key and its peers.
    cluster.must(lab.kill("n2"));
    cluster.shoal(&["node", "rm", "--force", "n2"]);
    has_peers(&cluster, "n1", &[("n3", "connected")]);
    cluster.wait("the device to drop the peer", 10, || {
        let mut socket = UnixStream::connect(lab.state_dir("n1").join("wireguard/shoal-wg0.sock"))?;
        socket.write_all(b"get=1\n\n")?;
        socket.shutdown(Shutdown::Write)?;
        let held = std::io::read_to_string(socket)?;
        ensure!(held.matches("\npublic_key=").count() == 1, "it has other peers");
        Ok(())
    });
    cluster.must(lab.shoal("n3", &["leave"]));
    assert!(!cluster.must(lab.sh("n3", "ip link")).contains("shoal-wg"));
}

/// `n1` and `n2` have 1:1 NAT, and `n3` is masqueraded with random ports.
#[test]
fn nodes_behind_nat_form_a_cluster_with_one_open_udp_port() {
    needs_root!();
    let mut cluster = hosts("ei", 3);
    cluster.lab.use_underlay(Underlay::Nat).unwrap();
    let lab = &cluster.lab;
    let (client, hidden) = (lab.addr(CLIENT), lab.addr("n3"));
    let firewall = format!(
        "nft 'insert rule ip cloud outbound ip saddr {hidden} snat to 203.0.113.3 fully-random
         table ip firewall {{ chain forward {{
             type filter hook forward priority 0; policy drop
             ct state established,related accept; ip saddr {client} accept; ip daddr {client} accept
             ip daddr {hidden} drop; tcp dport 2377 accept; udp dport 2377 accept
         }}; }}'"
    );
    cluster.must(Netns::open(&lab.netns(ROUTER)).and_then(|router| router.try_sh(&firewall)));
    lab.nodes().iter().for_each(|host| cluster.must(lab.start(host)));
    let public = lab.cluster_addr("n1").to_string();
    cluster.shoal(&["init", "--encrypt", "all", "--advertise-addr", &public]);
    cluster.must(lab.join("n2", "worker"));
    let token = cluster.must(lab.token("worker"));
    let joined = cluster.must(lab.shoal_output("n3", &["join", "--token", &token, &public]));
    assert!(joined.status.success() && joined.stderr.is_empty(), "{joined:?}");
    has_peers(&cluster, "n1", &[("n2", "connected"), ("n3", "connected")]);
    has_peers(&cluster, "n2", &[("n1", "connected"), ("n3", "connected")]);

    let tasks = cluster.responders("web", &["--mode", "global", "-p", "8080:80"]);
    has_mtu(&cluster, &tasks[0], 1_390);
    for host in ["n1", "n2"] {
        cluster.wait("all tasks to answer", 10, || {
            ensure!(cluster.answering(host, 8080, 60).len() == 3, "not through {host}");
            Ok(())
        });
    }
    cluster.shoal(&["network", "doctor"]);
}

#[test]
fn nodes_with_only_ipv6_encrypt_with_a_smaller_mtu() {
    needs_root!();
    let mut cluster = hosts("e6", 2);
    cluster.lab.use_underlay(Underlay::Ipv6Only).unwrap();
    cluster.must(cluster.lab.form_with(1, 1));
    let tasks = cluster.responders("web", &["--mode", "global", "-p", "8080:80"]);
    cluster.must(cluster.lab.open_port(51820));
    cluster.shoal(&["update", "--encrypt", "all", "--wireguard-port", "51820"]);
    has_mtu(&cluster, &tasks[0], 1_370);
    assert_eq!(cluster.answering("n1", 8080, 40).len(), 2);
    assert_eq!(cluster.must(info(&cluster, "n1"))["Peers"][0]["Endpoint"], "[fd88::2]:51820");
    let to = SocketAddr::from((cluster.lab.addr6("n1"), 8080)).to_string();
    let explain = |port| cluster.shoal(&["trace", "--explain", &format!("[fd88::64]:{port}"), &to]);
    let ways: String = (1_000..1_020).map(explain).collect();
    assert!(ways.contains("on n2, encrypted by shoal-wg0 to fd88::2;"), "{ways}");
    assert!(!ways.contains("next hop"), "{ways}");
}
