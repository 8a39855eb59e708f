//! Clusters on whatever address their hosts have: IPv6, NAT, a VPN, routed subnets, the loopback,
//! and an address that changes.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::libc::EMSGSIZE;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::{Asker, TIMEOUT};
use shoal_tests::lab::underlay::Underlay;
use shoal_tests::lab::{CLIENT, http};
use shoal_tests::needs_root;

use crate::sizes::{addresses, both_ways};

const PORT: u16 = 8080;

/// Sends one datagram from a new port, and gives the length of the response.
fn echo(to: IpAddr, length: usize) -> io::Result<usize> {
    let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect((to, PORT))?;
    socket.send(&vec![b'?'; length])?;
    socket.recv(&mut vec![0; 2 * length])
}

/// Sends a datagram of so many bytes until one as long comes back: a first one may teach the path's
/// MTU.
fn echoes(cluster: &Cluster, from: &str, to: IpAddr, length: usize) {
    cluster.wait(&format!("{length} bytes to come back from {to}"), 5, || {
        ensure!(cluster.lab.inside(from, || echo(to, length))?? == length, "it was cut");
        Ok(())
    });
}

/// What a cluster does on a LAN.
fn works(letter: &str, underlay: Underlay) {
    let cluster = Cluster::hosts_on(letter, 3, underlay);
    let lab = &cluster.lab;
    cluster.must(lab.form_with(2, 1));
    cluster.shoal(&["network", "create", "--ipv6", "back"]);
    let flags = "--replicas 3 --network back -p 8080:80 -p 8080:80/udp --update-order start-first";
    cluster.responders("web", &flags.split(' ').collect::<Vec<_>>());
    let shells = cluster.shells("shell", &["--network", "back"]);

    for host in lab.nodes() {
        // It checks the client's address, too.
        assert_eq!(cluster.answering(&host, PORT, 60).len(), 3, "through {host}");
        for address in lab.public_addrs(&host) {
            cluster.must(lab.run(CLIENT, &["sh", "-c", &both_ways(&address.to_string(), PORT)]));
            for length in [1_400, 4_000, 4_000, 4_000] {
                echoes(&cluster, CLIENT, address, length);
            }
        }
        for own in ["127.0.0.1", "127.0.1.1", "::1"].map(|own| own.parse::<IpAddr>().unwrap()) {
            for _ in 0..10 {
                cluster
                    .must(lab.inside(&host, || http::ask((own, PORT).into(), TIMEOUT)).flatten());
            }
        }
    }
    for (name, count) in [("web", 2), ("tasks.web", 6)] {
        let found = addresses(lab, &shells[0], name);
        assert_eq!(found.len(), count, "{name}: {found:?}");
        for address in found {
            cluster.must(lab.run_in(&shells[0], &["sh", "-c", &both_ways(&address, 80)]));
        }
    }
    cluster.shoal(&["network", "doctor"]);

    let asker = Asker::start(lab, &lab.nodes(), PORT, Duration::from_millis(20));
    cluster.shoal(&["service", "update", "--quiet", "--force", "web"]);
    let asks = cluster.must(asker.stop());
    let failed: Vec<_> = asks.iter().filter(|ask| ask.outcome.is_err()).collect();
    assert!(failed.is_empty() && asks.len() > 20, "{failed:?} of {}", asks.len());

    // The kernel answers probes on every underlay, so a dead daemon keeps its traffic.
    cluster.must(lab.kill("n3"));
    cluster.wait("the managers to miss n3", 30, || {
        let nodes = lab.shoal_json("n1", &["node", "ls", "--format", "json"])?;
        nodes.iter().find(|node| node["Status"] == "Unknown").map(drop).context("they do not")
    });
    assert_eq!(cluster.answering("n1", PORT, 60).len(), 3);
    cluster.must(lab.cut("n3"));
    cluster.wait("n1 to avoid n3", 10, || {
        cluster.ask("n1", PORT, 30).into_iter().try_for_each(|answer| answer.map(drop))
    });
}

#[test]
fn a_cluster_works_on_hosts_without_ipv4() {
    needs_root!();
    works("u6", Underlay::Ipv6Only);
}

/// A new service's flows are searched for, so those of a local task cross the tunnel, too.
#[test]
fn a_datagram_that_is_too_big_for_an_ipv6_tunnel_is_never_lost_in_silence() {
    needs_root!();
    let cluster = Cluster::hosts_on("u4", 2, Underlay::Ipv6Only);
    let lab = &cluster.lab;
    cluster.must(lab.form_with(1, 1));
    cluster.responders("web", &["--replicas", "2", "-p", "8080:80", "-p", "8080:80/udp"]);
    assert_eq!(cluster.answering("n1", PORT, 60).len(), 2);
    let to = lab.cluster_addr("n1");
    for _ in 0..20 {
        // The client forgets the path MTU.
        cluster.must(lab.sh(CLIENT, "ip -6 route flush cache"));
        let first = cluster.must(lab.inside(CLIENT, || echo(to, 1_400)));
        assert_eq!(first.map_err(|error| error.raw_os_error()), Err(Some(EMSGSIZE)));
        assert_eq!(cluster.must(lab.inside(CLIENT, || echo(to, 1_400))).unwrap(), 1_400);
    }
}

#[test]
fn a_cluster_works_behind_one_to_one_nat() {
    needs_root!();
    works("un", Underlay::Nat);
}

#[test]
fn init_and_join_say_that_they_assume_nat() {
    needs_root!();
    let cluster = Cluster::hosts_on("ut", 2, Underlay::Nat);
    let lab = &cluster.lab;
    let tells = |host, public: &str, args: &[&str]| {
        cluster.must(lab.start(host));
        let output =
            cluster.must(lab.shoal_output(host, &[args, &["--advertise-addr", public]].concat()));
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && told.contains(public), "{told}");
        assert!(told.contains("assuming that NAT translates it to 10."), "{told}");
    };
    tells("n1", "198.51.100.1", &["init"]);
    let token = cluster.must(lab.token("worker"));
    tells("n2", "198.51.100.2", &["join", "--token", &token, "198.51.100.1"]);
}

#[test]
fn a_hosts_own_clients_get_fragmented_responses_at_the_loopback() {
    needs_root!();
    let cluster = Cluster::up("ug", 2);
    cluster.responders("web", &["--constraint", "node.hostname==n1", "-p", "8080:80/udp"]);
    for host in ["n1", "n2"] {
        for own in ["127.0.0.1", "127.0.1.1", "::1"] {
            echoes(&cluster, host, own.parse().unwrap(), 4_000);
        }
    }
}

#[test]
fn a_cluster_works_over_wireguard() {
    needs_root!();
    works("uw", Underlay::Vpn);
}

#[test]
fn nothing_passes_in_the_clear_while_the_vpn_is_down() {
    needs_root!();
    let cluster = Cluster::hosts_on("ud", 2, Underlay::Vpn);
    let lab = &cluster.lab;
    cluster.must(lab.form_with(1, 1));
    cluster.shoal(&["network", "create", "back"]);
    cluster.responders("web", &["--network", "back", "--constraint", "node.hostname==n1"]);
    let task = cluster.shells("shell", &["--network", "back", "--constraint", "node.hostname==n2"]);
    let web: IpAddr = addresses(lab, &task[0], "tasks.web")[0].parse().unwrap();
    let router = lab.addrs(CLIENT)[0];
    cluster.must(lab.sh("n2", &format!("ip route replace default via {router}")));

    let capture = cluster.must(lab.capture("udp dst port 4789"));
    cluster.must(lab.sh("n2", "ip link set wg0 down"));
    // Again and again, while the daemon learns the new routes.
    for _ in 0..5 {
        let refused = || -> Result<Option<String>> {
            let reasons = lab.shoal("n2", &["network", "stats", "--reasons"])?;
            Ok(reasons.lines().find(|line| line.contains("task_refused")).map(str::to_owned))
        };
        let before = cluster.must(refused());
        cluster.wait("the drops to be counted", 10, || {
            task[0].inside(|| Ok(UdpSocket::bind("0.0.0.0:0")?.send_to(b"SECRET", (web, 80))?))?;
            ensure!(refused()? != before, "none is");
            Ok(())
        });
    }
    assert!(!cluster.must(capture.finish()).windows(6).any(|it| it == b"SECRET"));
}

#[test]
fn a_cluster_works_across_two_subnets() {
    needs_root!();
    works("us", Underlay::TwoSubnets);
}

#[test]
fn a_cluster_of_one_works_on_the_loopback_and_lets_no_other_host_join() {
    needs_root!();
    let cluster = Cluster::hosts("ul", 3);
    let lab = &cluster.lab;
    cluster.must(lab.sh("n2", "ip link del docker0; ip addr flush dev eth0"));
    for (host, address) in [("n1", "127.0.0.1"), ("n2", "lo")] {
        cluster.must(lab.start(host));
        cluster.must(lab.shoal(host, &["init", "--advertise-addr", address]));
        let (image, binary) = cluster.must(lab.image());
        let create =
            ["service", "create", "--quiet", "-p", "8080:80", &image, &binary, "responder"];
        cluster.must(lab.shoal(host, &create));
        for own in ["127.0.0.1:8080", "[::1]:8080"] {
            let ask = || http::ask(own.parse()?, TIMEOUT);
            cluster.must(lab.inside(host, ask).flatten().context(format!("{own} on {host}")));
        }
        cluster.must(lab.shoal(host, &["network", "doctor"]));
    }
    assert_eq!(cluster.answering("n1", PORT, 2).len(), 1);
    cluster.must(lab.start("n3"));
    let refused = format!("{:#}", lab.join("n3", "worker").unwrap_err());
    assert!(refused.contains("works only in a single-node cluster"), "{refused}");
}

#[test]
fn a_host_with_both_families_joins_by_the_clusters() {
    needs_root!();
    let cluster = Cluster::hosts("uf", 3);
    let lab = &cluster.lab;
    cluster.must(lab.sh("n3", "ip -6 addr flush dev eth0"));
    lab.nodes().iter().for_each(|host| cluster.must(lab.start(host)));
    cluster.shoal(&["init", "--advertise-addr", "fd88::1"]);
    // By the manager's IPv4 address.
    cluster.must(lab.join("n2", "worker"));
    let info = cluster.must(lab.shoal_json("n2", &["info", "--format", "json"]));
    assert_eq!(info[0]["Swarm"]["NodeAddr"], "fd88::2");
    let refused = format!("{:#}", lab.join("n3", "worker").unwrap_err());
    assert!(refused.contains("this node has 10.88.0.3, and the cluster fd88::"), "{refused}");
}

#[test]
fn a_node_follows_its_address_and_keeps_its_tasks() {
    needs_root!();
    let cluster = Cluster::up_with("um", 3, 1);
    let lab = &cluster.lab;
    let tasks = cluster.responders("web", &["--replicas", "4", "-p", "8080:80"]);
    // A manager, then a worker.
    for (host, new) in [("n2", "10.88.0.72"), ("n4", "10.88.0.74")] {
        cluster.must(
            lab.sh(host, &format!("ip -4 addr flush dev eth0; ip addr add {new}/24 dev eth0")),
        );
        let all_answer = |through: SocketAddr| {
            let ask =
                || (0..60).map(|_| Ok(http::ask(through, TIMEOUT)?.task)).collect::<Result<_>>();
            let answering: std::collections::BTreeSet<String> = lab.inside(CLIENT, ask)??;
            ensure!(answering.len() == 4, "{answering:?} answer");
            Ok(())
        };
        cluster.wait(&format!("{host} to serve at {new}"), 15, || {
            all_answer(SocketAddr::new(new.parse()?, PORT))?;
            all_answer((lab.addr("n1"), PORT).into())
        });
    }
    cluster.wait("the cluster to be well", 20, || lab.shoal("n2", &["network", "doctor"]));
    assert_eq!(lab.tasks(), tasks);
}
