//! External backends: nginx on `n3` to `n5`, behind a cluster of `n1` and `n2`.

mod client_address;
mod combined;
mod health;
mod standbys;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::CLIENT;
use shoal_tests::lab::asker::{Asker, TIMEOUT, last_failure};
use shoal_tests::lab::background::Background;
use shoal_tests::lab::faults::Traffic;
use shoal_tests::lab::floating::FLOATING;
use shoal_tests::lab::http::{self, Answer};
use shoal_tests::needs_root;

use super::{refused, share, shoal};

const PORT: u16 = 8080;
const SERVERS: [&str; 3] = ["n3", "n4", "n5"];
const ALL: &str = "--backend 10.88.0.3 --backend 10.88.0.4 --backend fd88::5";
const PACE: Duration = Duration::from_millis(20);

fn cluster(letter: &str) -> (Cluster, Vec<Background>) {
    let mut cluster = Cluster::hosts(letter, 5);
    cluster.lab.set("SHOAL_WIREGUARD", "userspace");
    cluster.must(cluster.lab.form_among(&["n1", "n2"].map(String::from), 1));
    let servers = SERVERS.map(|host| cluster.must(cluster.lab.nginx(host, 80)));
    (cluster, servers.into())
}

fn create(cluster: &Cluster, flags: &str) {
    shoal(cluster, &format!("service create -q --name old --update-monitor 0s -p 8080:80 {flags}"));
}

fn update(cluster: &Cluster, flags: &str) {
    shoal(cluster, &format!("service update -q {flags} old"));
}

/// Returns the node that announces both floating IPs.
fn announce(cluster: &Cluster) -> String {
    shoal(cluster, "address create front 10.88.0.80 fd88::80");
    cluster.wait("a holder", 20, || {
        cluster.lab.holder(FLOATING[1]).and_then(|_| cluster.lab.holder(FLOATING[0]))
    })
}

/// Waits until just these respond through a node, and no request fails.
fn await_served_by(cluster: &Cluster, node: &str, wanted: &[&str]) -> Vec<Answer> {
    cluster.wait(&format!("{wanted:?} to serve through {node}"), 30, || {
        let answers =
            (0..30).flat_map(|_| cluster.ask(node, PORT, 2)).collect::<Result<Vec<_>>>()?;
        let servers = BTreeSet::from_iter(answers.iter().map(|it| it.task.as_str()));
        ensure!(servers.iter().eq(wanted), "{servers:?} do");
        Ok(answers)
    })
}

fn await_listing(cluster: &Cluster, command: &str, text: &str, times: usize) {
    cluster.wait(&format!("{times} times {text:?}"), 30, || {
        let listed = shoal(cluster, command);
        ensure!(listed.matches(text).count() == times, "{listed}");
        Ok(())
    });
}

/// Connections that stay open, each with its server.
struct KeptAlive(Vec<(TcpStream, String)>);

impl KeptAlive {
    fn open(cluster: &Cluster, ips: [IpAddr; 2]) -> Self {
        let open = |ip| {
            let mut stream = TcpStream::connect_timeout(&SocketAddr::new(ip, PORT), TIMEOUT)?;
            let server = Self::ask(&mut stream)?;
            Ok((stream, server))
        };
        let all =
            cluster.lab.inside(CLIENT, || ips.into_iter().cycle().take(40).map(open).collect());
        Self(cluster.must(all.flatten()))
    }

    fn ask(stream: &mut TcpStream) -> Result<String> {
        Ok(http::parse_answer(&http::get_on(stream, "/", 5 * TIMEOUT, true)?)?.task)
    }

    fn check(&mut self, cluster: &Cluster) {
        for (stream, server) in &mut self.0 {
            assert_eq!(&cluster.must(Self::ask(stream)), server);
        }
    }
}

/// Waits until the idle connections to a server have been reset, and takes them out.
fn await_resets(cluster: &Cluster, kept: &mut KeptAlive, server: &str, seconds: u64) {
    let mut idle = Vec::from_iter(kept.0.extract_if(.., |(_, it)| it == server));
    assert!(!idle.is_empty(), "no connection leads to {server}");
    cluster.wait(&format!("the resets of {server}'s connections"), seconds, || {
        idle.retain(|(stream, _)| {
            stream.take_error().unwrap().is_none_or(|it| it.kind() != ErrorKind::ConnectionReset)
        });
        ensure!(idle.is_empty(), "{} are open", idle.len());
        Ok(())
    });
}

#[test]
fn no_request_is_lost_when_a_backend_is_added_drained_or_removed() {
    needs_root!();
    let (cluster, _servers) = cluster("xa");
    let holder = announce(&cluster);
    create(&cluster, "--backend 10.88.0.3 --backend 10.88.0.4 --ready tcp");
    let (asker, mut kept) =
        (Asker::floating(&cluster.lab, PORT, PACE), KeptAlive::open(&cluster, FLOATING));
    for (change, servers) in [
        ("--backend-add fd88::5", &SERVERS[..]),
        ("--backend-add 10.88.0.3,weight=0", &SERVERS[1..]),
        ("--backend-rm 10.88.0.4", &SERVERS[2..]),
        ("--ready http:80/", &SERVERS[2..]),
    ] {
        update(&cluster, change);
        await_served_by(&cluster, &holder, servers);
        kept.check(&cluster);
    }
    assert!(refused(&cluster, "task drain old.10.88.0.3").contains("weight=N"));
    assert!(
        refused(&cluster, "service update --backend-add 10.88.0.1:2377 old")
            .contains("manager port")
    );
    // The connections stay with the old holder's forwarders, also across its daemon's restart.
    shoal(&cluster, &format!("node update --availability drain {holder}"));
    cluster.wait("the IP to move", 20, || {
        ensure!(cluster.lab.holder(FLOATING[0])? != holder, "it has not");
        Ok(())
    });
    kept.check(&cluster);
    let failed =
        Vec::from_iter(cluster.must(asker.stop()).into_iter().filter(|it| it.outcome.is_err()));
    assert!(failed.is_empty(), "{failed:?}");
    cluster.must(cluster.lab.kill(&holder));
    kept.check(&cluster);
    cluster.must(cluster.lab.start(&holder));
    cluster.wait("the manager", 30, || cluster.leader("n1"));
    kept.check(&cluster);
    drop(kept);
    await_listing(&cluster, "task ls", "(external)", 2);
}

/// A reboot clears the counters, but a connection gets its SNAT port again, and continues.
#[test]
fn a_drain_keeps_idle_connections_after_their_forwarder_has_rebooted() {
    needs_root!();
    let (cluster, _servers) = cluster("xr");
    let (lab, ips) = (&cluster.lab, cluster.lab.addrs("n2"));
    create(&cluster, "--backend 10.88.0.3 --constraint node.hostname==n2");
    await_served_by(&cluster, "n2", &["n3"]);
    let (mut closed, mut continued) =
        (KeptAlive::open(&cluster, ips), KeptAlive::open(&cluster, ips));
    cluster.must(lab.kill_host("n2").and_then(|()| lab.boot("n2")));
    await_served_by(&cluster, "n2", &["n3"]);
    for kept in [&mut closed, &mut continued] {
        kept.0.retain_mut(|(stream, _)| KeptAlive::ask(stream).is_ok());
        assert!(kept.0.len() > 30, "only {} connections continue", kept.0.len());
    }
    let mut opened = KeptAlive::open(&cluster, ips);
    opened.0.truncate(10);
    drop(closed);

    update(&cluster, "--backend-add 10.88.0.4 --backend-rm 10.88.0.3");
    await_served_by(&cluster, "n2", &["n4"]);
    // Longer than the silence after which a forwarder without connections ends.
    let stay_idle = || {
        let began = Instant::now();
        cluster.wait("the time to be over", 30, || {
            ensure!(began.elapsed() > Duration::from_secs(13), "it is not");
            Ok(())
        });
    };
    stay_idle();
    opened.check(&cluster);
    drop(opened);
    stay_idle();
    continued.check(&cluster);
    drop(continued);
    cluster.wait("the forwarder to end", 30, || {
        let log = std::fs::read_to_string(lab.log("n2"))?;
        let is_its_end = |line: &str| line.contains("task ended") && line.contains("old.10.88.0.3");
        ensure!(log.lines().any(is_its_end), "it has not");
        Ok(())
    });
}

#[test]
fn a_dead_backend_is_avoided_within_two_seconds_and_a_dead_node_within_one() {
    needs_root!();
    let (cluster, mut servers) = cluster("xd");
    let (lab, holder) = (&cluster.lab, announce(&cluster));
    let other = if holder == "n1" { "n2" } else { "n1" };
    create(&cluster, &format!("{ALL} --ready tcp"));
    let outage = |what: &str, limit: u64, fault: &mut dyn FnMut()| {
        let asker = Asker::floating(lab, PORT, PACE);
        let began = Instant::now();
        fault();
        cluster.wait("the time to be over", 30, || {
            ensure!(began.elapsed() > Duration::from_secs(4), "it is not");
            Ok(())
        });
        let asks = cluster.must(asker.stop());
        let last = last_failure(&asks, began).unwrap_or_default();
        println!("{what}: the last request that failed began after {last:.2?}");
        let limit = Duration::from_secs(limit);
        let late = asks.iter().filter(|ask| ask.sent >= began + limit && ask.outcome.is_err());
        let late: Vec<_> = late.map(|ask| (ask.sent - began, &ask.outcome)).collect();
        cluster.must(if last < limit { Ok(()) } else { Err(anyhow!("{what}: {late:.2?}")) });
    };
    outage("nginx killed", 2, &mut || drop(servers.remove(0)));
    servers.push(cluster.must(lab.nginx("n3", 80)));
    await_served_by(&cluster, &holder, &SERVERS);
    // The other node's kernel still forwards, and nothing checks for it.
    cluster.must(lab.kill(other));
    outage("nginx killed beside a stopped daemon", 2, &mut || drop(servers.pop()));
    cluster.must(lab.start(other));
    cluster.wait("the manager", 30, || cluster.leader("n1"));
    servers.push(cluster.must(lab.nginx("n3", 80)));
    await_listing(&cluster, "service ps old", "not ready", 0);
    await_served_by(&cluster, &holder, &SERVERS);
    outage("its host cut off", 2, &mut || cluster.must(lab.cut("n4")));
    await_listing(&cluster, "service ls", "(2/3 external)", 1);
    // One node's check takes no backend out: its traffic goes through the other node.
    outage("one path blocked", 2, &mut || cluster.must(lab.block(&holder, "n3", Traffic::All)));
    let answers = await_served_by(&cluster, &holder, &["n3", "n5"]);
    for Answer { task, client, .. } in answers {
        let node = if task == "n3" { other } else { &holder };
        assert!(lab.addrs(node).contains(&client.ip().to_canonical()), "{task} sees {client}");
    }
    outage("the holder dead", 1, &mut || cluster.must(lab.cut(&holder)));
}

#[test]
fn traffic_moves_to_tasks_by_weight() {
    needs_root!();
    let (cluster, _servers) = cluster("xw");
    create(&cluster, "--backend 10.88.0.3,weight=700 --backend 10.88.0.4,weight=200");
    assert!(refused(&cluster, "service scale old=1").contains("has an image"));
    let (image, binary) = cluster.must(cluster.lab.image());
    let args = format!("{binary} responder");
    cluster.shoal(&[
        "service",
        "update",
        "-q",
        "--image",
        &image,
        "--args",
        &args,
        "--replicas",
        "1",
        "old",
    ]);
    for (server, expected) in [("n3", 70.0), ("n4", 20.0), ("old.1", 10.0)] {
        let share = share(&cluster, &["n1", "n2"], 1_500, |_, it| it.task == server);
        assert!((share - expected).abs() < 6.0, "{server} gets {share} %");
    }
    update(&cluster, "--backend-rm 10.88.0.3 --backend-rm 10.88.0.4");
    await_served_by(&cluster, "n2", &["old.1"]);
    shoal(&cluster, "service rollback -q old");
    await_served_by(&cluster, "n2", &["n3", "n4", "old.1"]);
}
