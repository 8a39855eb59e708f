//! The health of each port and protocol, the kinds of checks, and dead servers.

use std::net::UdpSocket;
use std::process::Command;

use shoal_tests::lab::roots::which;

use super::*;

#[test]
fn a_server_that_loses_its_second_port_gets_no_traffic_and_an_unserved_port_is_ignored() {
    needs_root!();
    let (cluster, _servers) = cluster("xp");
    let mut second = Vec::from(SERVERS.map(|host| cluster.must(cluster.lab.nginx(host, 443))));
    cluster.must(cluster.lab.open_port(9_000));
    create(&cluster, &format!("-p 8443:443 -p 9000:9000 {ALL}"));
    await_served_by(&cluster, "n1", &SERVERS);
    drop(second.remove(0));
    await_listing(&cluster, "task ls --no-trunc", "port 443/tcp fails: connection refused", 2);
    await_listing(&cluster, "service ls", "(2/3 external)", 1);
    for node in ["n1", "n2"] {
        await_served_by(&cluster, node, &SERVERS[1..]);
        cluster.must(cluster.ask(node, 8443, 30).into_iter().collect::<Result<Vec<_>>>());
    }
    second.push(cluster.must(cluster.lab.nginx("n3", 443)));
    await_served_by(&cluster, "n1", &SERVERS);
    // Once no server has the port, the others must not suffer for it.
    second.clear();
    cluster.wait("the port to be closed", 10, || {
        ensure!(cluster.ask("n1", 8443, 2).iter().all(Result::is_err), "it is not");
        Ok(())
    });
    await_served_by(&cluster, "n1", &SERVERS);
    await_listing(&cluster, "service ls", "(3/3 external)", 1);
}

/// It answers `who.test` with its host's address, and has no other name.
fn dnsmasq(cluster: &Cluster, host: &str, name: &str) -> Background {
    let mut dnsmasq = Command::new(cluster.must(which("dnsmasq")));
    dnsmasq.args(["--no-daemon", "--no-resolv", "--no-hosts", "--conf-file=/dev/null"]);
    dnsmasq.arg(format!("--host-record={name},{}", cluster.lab.addr(host)));
    let server = cluster.must(cluster.lab.background(host, &mut dnsmasq));
    cluster.must(server.line_with("started"));
    server
}

/// Waits until 40 queries through `n1` are all answered, by just these servers.
fn await_answers_of(cluster: &Cluster, wanted: &[u8], seconds: u64) {
    const QUERY: &[u8] = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03who\x04test\0\0\x01\0\x01";
    let ask = |_| {
        let socket = UdpSocket::bind(("0.0.0.0", 0))?;
        socket.set_read_timeout(Some(Duration::from_millis(200)))?;
        socket.connect((cluster.lab.addr("n1"), 5353))?;
        socket.send(QUERY)?;
        let mut response = [0; 512];
        let length = socket.recv(&mut response)?;
        // The response ends in the address.
        Ok(response[length - 1])
    };
    cluster.wait(&format!("answers of {wanted:?}"), seconds, || {
        let seen =
            cluster.lab.inside(CLIENT, || (0..40).map(ask).collect::<Result<BTreeSet<_>>>())??;
        ensure!(seen.iter().eq(wanted), "they are of {seen:?}");
        Ok(())
    });
}

#[test]
fn a_udp_server_is_out_while_it_causes_icmp_errors_or_fails_a_dns_check() {
    needs_root!();
    let (cluster, _servers) = cluster("xi");
    let lab = &cluster.lab;
    cluster.must(lab.open_port(53));
    let mut servers = Vec::from(SERVERS.map(|host| dnsmasq(&cluster, host, "who.test")));
    shoal(&cluster, &format!("service create -q --name old -p 5353:53/udp {ALL}"));
    await_answers_of(&cluster, &[3, 4, 5], 10);
    // The third server is of the other IP family, so its errors reach no client.
    drop(servers.pop());
    await_answers_of(&cluster, &[3, 4], 10);
    servers.push(dnsmasq(&cluster, "n5", "who.test"));
    await_answers_of(&cluster, &[3, 4, 5], 20);
    // Only the node's own neighbour lookup tells of a host that is gone.
    cluster.must(lab.cut("n4").and_then(|()| lab.sh("n1", "ip neighbour flush to 10.88.0.4")));
    await_listing_under_queries(&cluster, "port 53/udp fails");
    // The other node finds out without a client.
    await_listing(&cluster, "task ls --no-trunc", "port 53/udp fails", 2);
    await_answers_of(&cluster, &[3, 5], 5);
    cluster.must(lab.heal("n4"));
    await_answers_of(&cluster, &[3, 4, 5], 20);

    update(&cluster, "--ready dns:53/who.test");
    drop(servers.remove(0));
    servers.push(dnsmasq(&cluster, "n3", "other.test"));
    await_listing(&cluster, "task ls --no-trunc", "DNS response \"Query Refused\"", 2);
    await_answers_of(&cluster, &[4, 5], 5);
}

fn await_listing_under_queries(cluster: &Cluster, text: &str) {
    cluster.wait(text, 20, || {
        let send =
            |_| UdpSocket::bind(("0.0.0.0", 0))?.send_to(b"?", (cluster.lab.addr("n1"), 5353));
        cluster.lab.inside(CLIENT, || (0..10).map(send).collect::<Result<Vec<_>, _>>())??;
        let listed = shoal(cluster, "task ls --no-trunc");
        ensure!(listed.contains(text), "{listed}");
        Ok(())
    });
}

#[test]
fn datagrams_for_ports_that_no_server_has_take_no_server_out() {
    needs_root!();
    let (cluster, _servers) = cluster("xv");
    let lab = &cluster.lab;
    cluster.must([443, 7_001].into_iter().try_for_each(|port| lab.open_port(port)));
    create(&cluster, &format!("-p 443:443/udp -p 7000-7009:7000-7009/udp {ALL}"));
    await_served_by(&cluster, "n1", &SERVERS);
    // This server has the port of the range, which the others would open on demand.
    let _in_use = cluster.must(
        cluster.must(lab.inside("n4", || UdpSocket::bind(("::", 7_001)))).map_err(Into::into),
    );
    let send = |port| UdpSocket::bind(("0.0.0.0", 0))?.send_to(b"?", (lab.addr("n1"), port));
    let began = Instant::now();
    cluster.wait("the time to be over", 30, || {
        lab.inside(CLIENT, || [443, 7_001].map(send))?
            .into_iter()
            .try_for_each(|it| it.map(drop))?;
        let listed = shoal(&cluster, "task ls --no-trunc");
        assert!(!listed.contains("not ready"), "{listed}");
        ensure!(began.elapsed() > Duration::from_secs(6), "it is not");
        Ok(())
    });
}

#[test]
fn an_https_check_names_its_host_and_takes_the_given_statuses() {
    needs_root!();
    let (cluster, _servers) = cluster("xt");
    let lab = &cluster.lab;
    let (key, certificate) = (lab.dir().join("key.pem"), lab.dir().join("cert.pem"));
    let (key, certificate) = (key.display(), certificate.display());
    let request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=other";
    cluster.must(lab.sh("n3", &format!("{request} -keyout {key} -out {certificate}")));
    let server = |host, version, status| {
        let directives = format!(
            "ssl_certificate {certificate}; ssl_certificate_key {key}; ssl_protocols {version};
            if ($ssl_server_name != shop.test) {{ return 421; }}
            if ($http_host != shop.test) {{ return 421; }}
            return {status};"
        );
        cluster.must(lab.nginx_with(host, 443, "ssl", &directives))
    };
    let _checked =
        [server("n3", "TLSv1.2", 401), server("n4", "TLSv1.3", 401), server("n5", "TLSv1.3", 204)];
    let refusal = refused(
        &cluster,
        &format!("service create -q --name old -p 8080:80 {ALL} --ready https:443/"),
    );
    assert!(refusal.contains("status 421"), "{refusal}");
    assert!(cluster.ask("n1", PORT, 4).iter().all(Result::is_err));
    update(&cluster, "--ready-host shop.test");
    await_served_by(&cluster, "n1", &["n5"]);
    update(&cluster, "--ready-status 401");
    await_listing(&cluster, "service ls", "(2/3 external)", 1);
}

#[test]
fn connections_to_a_dead_server_are_reset_but_outlast_a_failed_check() {
    needs_root!();
    let (cluster, _servers) = cluster("xk");
    let lab = &cluster.lab;
    create(&cluster, ALL);
    await_served_by(&cluster, "n1", &SERVERS);
    let mut kept = KeptAlive::open(&cluster, lab.addrs("n1"));
    // As with a full accept queue, this server ignores SYNs and keeps its connections.
    let ignore = "nft 'add table inet t; add chain inet t c { type filter hook input priority -9; }; \
                  add rule inet t c tcp flags syn drop'";
    cluster.must(lab.sh("n3", ignore).and_then(|_| lab.cut("n4")));
    let began = Instant::now();
    await_resets(&cluster, &mut kept, "n4", 30);
    assert!(began.elapsed() > Duration::from_secs(19), "{:?}", began.elapsed());
    await_listing(&cluster, "service ls", "(1/3 external)", 1);
    cluster.wait("the other server's time to be over, too", 30, || {
        ensure!(began.elapsed() > Duration::from_secs(25), "it is not");
        Ok(())
    });
    kept.check(&cluster);
}

#[test]
fn a_holder_without_its_daemon_gives_up_the_ip_when_a_backend_fails() {
    needs_root!();
    let (cluster, mut servers) = cluster("xh");
    let (lab, holder) = (&cluster.lab, announce(&cluster));
    create(&cluster, ALL);
    for node in ["n1", "n2"] {
        await_served_by(&cluster, node, &SERVERS);
    }
    let mut kept = KeptAlive::open(&cluster, FLOATING);
    kept.0.retain(|(_, server)| server != "n3");
    cluster.must(lab.kill(&holder));
    let began = Instant::now();
    cluster.wait("the IP to stay", 30, || {
        assert_eq!(cluster.must(lab.holder(FLOATING[0])), holder);
        ensure!(began.elapsed() > Duration::from_secs(5), "the time is not over");
        Ok(())
    });
    drop(servers.remove(0));
    cluster.wait("the IP to move", 10, || {
        for ip in FLOATING {
            ensure!(lab.holders(ip)?.iter().any(|it| *it != holder), "{ip} has not");
        }
        Ok(())
    });
    kept.check(&cluster);
    let servers = KeptAlive::open(&cluster, FLOATING).0.into_iter().map(|(_, server)| server);
    assert!(BTreeSet::from_iter(servers).iter().eq(&SERVERS[1..]));
}
