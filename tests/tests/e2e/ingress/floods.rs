//! SYN floods, against tasks and against external backends.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::{Asker, last_failure, last_lost_syn};
use shoal_tests::lab::{CLIENT, Lab};
use shoal_tests::needs_root;

use super::shoal;

const NODES: [&str; 2] = ["n1", "n2"];

fn cluster(letter: &str) -> Cluster {
    let cluster = Cluster::hosts(letter, 3);
    cluster.must(cluster.lab.form_among(&NODES.map(String::from), 1));
    cluster.must(NODES.iter().try_for_each(|node| cluster.lab.route_forged(node)));
    cluster
}

/// The packets of both nodes with one of these reasons.
fn counted(cluster: &Cluster, reasons: &[&str]) -> u64 {
    let of_node = |node| {
        let info = cluster.must(cluster.lab.shoal_json(node, &["info", "--format", "json"]));
        reasons.iter().filter_map(|it| info[0]["Counters"][it]["Packets"].as_u64()).sum::<u64>()
    };
    NODES.map(of_node).iter().sum()
}

fn frontends(lab: &Lab) -> Vec<SocketAddr> {
    NODES.iter().flat_map(|node| lab.addrs(node)).map(|ip| SocketAddr::new(ip, 8080)).collect()
}

/// Floods the service `web`, and checks what real clients and the tasks see of it.
///
/// * `large` - the path of a response with a megabyte.
fn check_flood(cluster: &Cluster, large: &str) {
    let lab = &cluster.lab;
    let mut events = lab.command("n1", "shoal");
    let events = cluster.must(lab.background("n1", events.args(["events", "-f", "event=flood"])));
    let cookies = || counted(cluster, &["tc_cookie", "xdp_cookie"]);
    let flows = || counted(cluster, &["flow_new", "flow_cookie"]);
    let (began, asker) = (
        Instant::now(),
        Asker::start(lab, &NODES.map(String::from), 8080, Duration::from_millis(50)),
    );
    let flood = lab.flood(frontends(lab), 3_000);
    cluster.wait("all forged SYNs to get cookies", 30, || {
        let before = (cookies(), flows(), Instant::now());
        cluster.wait("more cookies", 30, || {
            ensure!(cookies() > before.0 + 3_000, "there are few");
            Ok(())
        });
        // The real clients open 40 connections a second, and each counts twice.
        let (made, real) = (flows() - before.1, 100.0 * before.2.elapsed().as_secs_f64());
        ensure!((made as f64) < real, "{made} flows were made");
        Ok(())
    });
    let asks = cluster.must(asker.stop());
    let failed = Vec::from_iter(asks.iter().filter(|it| it.outcome.is_err()));
    let last = (last_failure(&asks, began), last_lost_syn(&asks, began));
    assert_eq!(last, (None, None), "{failed:?}");

    let before = (cookies(), flows());
    cluster.wait("more cookies", 30, || {
        ensure!(cookies() > before.0 + 3_000, "there are few");
        Ok(())
    });
    assert_eq!(flows(), before.1, "a forged SYN has made a flow");
    for frontend in frontends(lab) {
        let download = format!("curl -fsSgm10 'http://{frontend}{large}' | wc -c");
        assert_eq!(cluster.must(lab.sh(CLIENT, &download)).trim(), "1000000", "{frontend}");
    }
    assert!(counted(cluster, &["flow_cookie"]) >= 4);
    let listed = shoal(cluster, "service ps --no-trunc web");
    assert!(!listed.to_lowercase().contains("ejected"), "{listed}");

    let (sent, event) = (cluster.must(flood.stop()), cluster.must(events.line_with("flood")));
    let forged = event.split([' ', ',', '(', ')']).find_map(|it| it.strip_prefix("forged="));
    let share = forged.map(|it| it.parse::<f64>().unwrap() / f64::from(sent));
    assert!(share.is_some_and(|it| (0.6..1.2).contains(&it)), "{sent} were sent: {event}");
    cluster.wait("the cookies to end", 10, || {
        let before = cookies();
        NODES.iter().flat_map(|node| cluster.ask(node, 8080, 4)).try_for_each(|it| it.map(drop))?;
        ensure!(cookies() == before, "they go on");
        Ok(())
    });
}

#[test]
fn tasks_serve_real_clients_through_a_flood() {
    needs_root!();
    let cluster = cluster("yt");
    cluster.responders("web", &["-p", "8080:80", "--replicas", "2"]);
    check_flood(&cluster, "/bytes/1000000");
}

#[test]
fn external_backends_serve_real_clients_through_a_flood() {
    needs_root!();
    let cluster = cluster("ye");
    let _plain = cluster.must(cluster.lab.nginx("n3", 80));
    let _behind_proxy = cluster.must(cluster.lab.nginx_with("n3", 81, "proxy_protocol", ""));
    let backends = "--backend 10.88.0.3 --backend [fd88::3]:81,proxy=v2";
    shoal(&cluster, &format!("service create -q --name web -p 8080:80 {backends}"));
    check_flood(&cluster, "/big");
}
