//! Floating IPs that one node announces by ARP and NDP.

use std::net::{SocketAddr, TcpListener};
use std::panic::Location;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::floating::FLOATING;
use shoal_tests::lab::ping::{ping, ping_with};
use shoal_tests::lab::streams::{STREAM_PORT, Stream};
use shoal_tests::lab::{CLIENT, SWITCH};
use shoal_tests::needs_root;

use super::{await_outcome, refused, shoal};
use crate::docker::config_map;

const DEADLINE: Duration = Duration::from_secs(10);

/// `n1` runs the task, and the other nodes may announce. Gives streams by both IPs.
fn streaming(letter: &str, nodes: usize) -> (Cluster, Vec<Stream>) {
    let cluster = Cluster::up(letter, nodes);
    shoal(&cluster, "address create --constraint node.hostname!=n1 front 10.88.0.80 fd88::80");
    let flags = ["--constraint", "node.hostname==n1", "-p", "7000:7000"];
    let server = cluster.must(cluster.lab.stream_service(&flags));
    let open = |ip| {
        let target = SocketAddr::new(ip, STREAM_PORT);
        cluster.wait("the task to be served", 20, || server.open(&cluster.lab, target))
    };
    let streams = FLOATING.into_iter().flat_map(open).collect();
    (cluster, streams)
}

/// The node that has both IPs, and is none of those that are `gone`.
fn await_holder(cluster: &Cluster, gone: &[String]) -> String {
    cluster.wait("one node to have both IPs", 20, || {
        let [mut ipv4, mut ipv6] =
            [cluster.lab.holders(FLOATING[0])?, cluster.lab.holders(FLOATING[1])?];
        ipv4.retain(|host| !gone.contains(host));
        ipv6.retain(|host| !gone.contains(host));
        ensure!(ipv4.len() == 1 && ipv4 == ipv6, "{ipv4:?} and {ipv6:?} have them");
        Ok(ipv4.remove(0))
    })
}

/// Waits until every kernel has the digest of the current routes. A daemon writes it every 100 ms,
/// and one that dies before that leaves a stale kernel, which cedes its IPs.
fn await_current_routes(cluster: &Cluster) {
    let config = |host: &String| -> Result<_> { Ok(config_map(cluster, host)?.get(&0, 0)?) };
    let configs = || cluster.lab.nodes().iter().map(config).collect::<Result<Vec<_>>>();
    let before = cluster.must(configs());
    cluster.wait("all kernels to have the same routes", 20, || {
        let configs = configs()?;
        for (now, before) in configs.iter().zip(&before) {
            ensure!(now.managed_at > before.managed_at, "a daemon has not written its digest");
            ensure!(now.routes_digest == configs[0].routes_digest, "the digests differ");
        }
        Ok(())
    });
}

fn pauses_are_below_a_second(cluster: &Cluster, streams: &[Stream]) {
    for stream in streams {
        let pause = cluster.must(stream.longest_pause(DEADLINE));
        println!("{:?} by {}: {pause:.2?}", stream.direction, stream.target);
        assert!(pause < Duration::from_secs(1), "{stream:?} paused for {pause:?}");
    }
}

/// Checks for three seconds, which is longer than any election, that just these nodes have the IPs.
#[track_caller]
fn holders_stay(cluster: &Cluster, holders: &[&str]) {
    let (end, caller) = (Instant::now() + Duration::from_secs(3), Location::caller());
    let check = |ip| {
        let found = cluster.lab.holders(ip)?;
        ensure!(found == holders, "{caller}: {found:?} have {ip} instead of {holders:?}");
        Ok(())
    };
    cluster.wait("the time to be over", 30, || {
        cluster.must(FLOATING.into_iter().try_for_each(check));
        ensure!(Instant::now() >= end, "it is not");
        Ok(())
    });
}

#[test]
fn streams_pause_under_a_second_when_the_holder_is_cut_with_and_without_quorum() {
    needs_root!();
    let (cluster, streams) = streaming("if", 4);
    let mut gone = Vec::new();
    // Of four managers, the second cut leaves no quorum.
    for _ in 0..2 {
        let holder = await_holder(&cluster, &gone);
        for stream in &streams {
            cluster.must(stream.longest_pause(DEADLINE));
        }
        cluster.must(cluster.lab.cut(&holder));
        gone.push(holder);
        await_holder(&cluster, &gone);
        pauses_are_below_a_second(&cluster, &streams);
    }
    // Those that return take nothing back.
    let holder = await_holder(&cluster, &gone);
    gone.iter().for_each(|host| cluster.must(cluster.lab.heal(host)));
    assert_eq!(await_holder(&cluster, &[]), holder);
    holders_stay(&cluster, &[&holder]);
    pauses_are_below_a_second(&cluster, &streams);
}

#[test]
fn a_restart_moves_nothing_and_a_drain_or_a_silent_link_loses_no_connection() {
    needs_root!();
    let (cluster, streams) = streaming("ir", 3);
    let survive = || streams.iter().for_each(|it| _ = cluster.must(it.longest_pause(DEADLINE)));
    let first = await_holder(&cluster, &[]);
    await_current_routes(&cluster);
    cluster.must(cluster.lab.kill(&first));
    holders_stay(&cluster, &[&first]);
    cluster.must(cluster.lab.start(&first));
    holders_stay(&cluster, &[&first]);
    survive();

    shoal(&cluster, &format!("node update --availability drain {first}"));
    let second = await_holder(&cluster, std::slice::from_ref(&first));
    survive();
    shoal(&cluster, &format!("node update --availability active {first}"));
    holders_stay(&cluster, &[&second]);

    // The link keeps its carrier, so the holder keeps the IPs until it hears of another.
    cluster.must(cluster.lab.sh(SWITCH, &format!("ip link set {second} nomaster")));
    assert_eq!(await_holder(&cluster, std::slice::from_ref(&second)), first);
    survive();
    cluster.must(cluster.lab.sh(SWITCH, &format!("ip link set {second} master br0")));
    cluster.wait("one holder for each IP", 20, || {
        FLOATING.into_iter().try_for_each(|ip| cluster.lab.holder(ip).map(drop))
    });
    survive();
}

#[test]
fn an_ip_that_another_host_has_is_reported_and_taken_only_when_it_is_free() {
    needs_root!();
    let cluster = Cluster::up_with("ic", 1, 1);
    let lab = &cluster.lab;
    cluster.responders("web", &["-p", "8080:80"]);
    let stranger = |verb: &str| {
        let script = format!("ip address {verb} 10.88.0.80/32 dev eth0");
        cluster.must(lab.sh(CLIENT, &format!("{script}; ip address {verb} fd88::80/128 dev eth0")));
    };
    let mac = cluster.must(lab.sh(CLIENT, "ip -brief link show eth0 | awk '{print $3}'"));
    let conflict = format!("conflict with {}", mac.trim());
    stranger("add");
    let error = refused(&cluster, "address create front 10.88.0.80 fd88::80");
    assert_eq!(error.matches(&conflict).count(), 2, "{error}");
    let error = refused(&cluster, "address create --announce route front 10.88.0.80 fd88::80");
    assert_eq!(error.matches(&conflict).count(), 2, "{error}");
    assert_eq!(shoal(&cluster, "address ls --quiet"), "");
    shoal(&cluster, "address create --detach front 10.88.0.80 fd88::80");
    cluster.wait("the doctor to report it", 20, || {
        let said = lab.shoal("n1", &["network", "doctor"]).unwrap_or_else(|it| it.to_string());
        ensure!(said.contains(&conflict), "{said}");
        Ok(())
    });
    holders_stay(&cluster, &[]);
    let own = refused(&cluster, "address create other 10.88.0.2");
    assert!(own.contains("is already the address of node n2"), "{own}");

    stranger("del");
    for ip in FLOATING {
        await_outcome(&cluster, CLIENT, (ip, 8080), "web");
        cluster.must(lab.inside(CLIENT, || ping(ip)).flatten());
        cluster.must(lab.inside(CLIENT, || ping_with(ip, 5_000)).flatten());
        // The holder's own servers are not exposed there.
        let holder = cluster.must(lab.holder(ip));
        let _server = cluster.must(lab.inside(&holder, || TcpListener::bind(("::", 22)))).unwrap();
        await_outcome(&cluster, CLIENT, (ip, 22), "refused");
    }
    cluster.wait("the list to name the holders", 20, || {
        let listed = shoal(&cluster, "address ls");
        ensure!(listed.matches("announced, 1 on standby").count() == 2, "{listed}");
        Ok(())
    });

    // A node that leaves keeps no IP, nor does any once the address is removed.
    let none_on = |hosts: &[&str]| {
        cluster.wait(&format!("{hosts:?} to release the IPs"), 20, || {
            let holders = [lab.holders(FLOATING[0])?, lab.holders(FLOATING[1])?].concat();
            ensure!(holders.iter().all(|it| !hosts.contains(&it.as_str())), "{holders:?} have one");
            Ok(())
        });
    };
    shoal(&cluster, "address rm front");
    none_on(&["n1", "n2"]);
    shoal(&cluster, "address create --constraint node.hostname==n2 front 10.88.0.80 fd88::80");
    assert_eq!(await_holder(&cluster, &[]), "n2");
    cluster.must(lab.shoal("n2", &["leave"]));
    none_on(&["n2"]);
}

#[test]
fn a_stale_holder_without_its_daemon_gives_up_its_ips_and_its_health_port() {
    needs_root!();
    let cluster = Cluster::up_with("is", 1, 2);
    let lab = &cluster.lab;
    shoal(&cluster, "update --health-port 8099");
    shoal(&cluster, "address create --constraint node.hostname!=n1 front 10.88.0.80 fd88::80");
    let holder = await_holder(&cluster, &[]);
    let health = || lab.sh(CLIENT, &format!("curl -fsm 2 {}:8099", lab.addr(&holder)));
    cluster.must(lab.kill(&holder));
    let capture = cluster.must(lab.capture("arp host 10.88.0.80"));
    let since = Instant::now();
    (0..2).for_each(|_| holders_stay(&cluster, &[&holder]));
    let arp = cluster.must(capture.finish()).windows(4).filter(|it| *it == [8, 0, 6, 4]).count();
    assert!((1..10 * since.elapsed().as_secs()).contains(&(arp as u64)), "{arp} ARP packets");
    cluster.must(health());

    cluster.responders("web", &["--constraint", "node.hostname==n1", "-p", "8080:80"]);
    await_holder(&cluster, std::slice::from_ref(&holder));
    health().unwrap_err();
    let is_served = || {
        cluster.must(lab.sh(CLIENT, "ip neighbour flush all"));
        FLOATING.into_iter().for_each(|ip| await_outcome(&cluster, CLIENT, (ip, 8080), "web"));
    };
    is_served();
    cluster.wait("only the new holder to be listed", 30, || {
        let listed = shoal(&cluster, "address ls");
        ensure!(!listed.split([' ', ',']).any(|word| word == holder), "{listed}");
        Ok(())
    });
    // A restart alone does not make its routes current.
    let rule = "type filter hook output priority 0; tcp dport 2377 reject with tcp reset;";
    cluster.must(lab.sh(&holder, &format!("nft 'table inet cut {{ chain out {{ {rule} }}; }}'")));
    cluster.must(lab.start(&holder));
    let since = Instant::now();
    while since.elapsed().as_secs() < 4 {
        health().unwrap_err();
    }
    cluster.must(lab.sh(&holder, "nft delete table inet cut"));
    cluster.wait("the node to be healthy", 20, health);
    cluster.wait("one holder for each IP", 20, || {
        FLOATING.into_iter().try_for_each(|ip| lab.holder(ip).map(drop))
    });
    lab.nodes().iter().for_each(|host| cluster.must(lab.kill(host)));
    is_served();
}

#[test]
fn every_kind_of_port_is_served_at_a_floating_ip_also_to_tasks() {
    needs_root!();
    let cluster = Cluster::up_with("ik", 1, 1);
    let lab = &cluster.lab;
    shoal(&cluster, "address create front 10.88.0.80 fd88::80");
    let other = if await_holder(&cluster, &[]) == "n1" { "n2" } else { "n1" };
    let there = &format!("--constraint=node.hostname=={other}");
    let is_served = |port, by| {
        FLOATING.into_iter().for_each(|ip| await_outcome(&cluster, CLIENT, (ip, port), by));
    };
    cluster.responders("proxy", &[there, "-p", "mode=host,published=443,target=80"]);
    is_served(443, "proxy");

    let task = cluster.shells("app", &[there]).remove(0);
    let capture = cluster.must(lab.capture("tcp port 443"));
    for url in ["http://10.88.0.80:443/SECRET", "http://[fd88::80]:443/SECRET"] {
        cluster.must(lab.run_in(&task, &["curl", "-gsm", "2", url]));
    }
    assert!(!cluster.must(capture.finish()).windows(6).any(|it| it == b"SECRET"));

    cluster.must(lab.open_port(80));
    cluster
        .responders("edge", &[there, "--network=host", "-p", "mode=host,published=80,target=80"]);
    is_served(80, "edge");
    assert_eq!(await_holder(&cluster, &[]), other);
    is_served(443, "proxy");

    let warns = |of: &str| {
        cluster.wait(of, 20, || {
            let said = lab.shoal("n1", &["network", "doctor"])?;
            ensure!(said.contains(of), "{said}");
            Ok(())
        });
    };
    shoal(&cluster, "address rm front");
    shoal(&cluster, &format!("address create --constraint node.hostname!={other} far 10.88.0.81"));
    warns("no floating IP routes to task edge");
    let rule = "type filter hook forward priority 0; arp daddr ip 10.88.0.82 drop";
    cluster
        .must(lab.sh(SWITCH, &format!("nft 'table bridge deaf {{ chain way {{ {rule}; }}; }}'")));
    shoal(&cluster, "address create split 10.88.0.82");
    warns("holds 10.88.0.82 too");
}
