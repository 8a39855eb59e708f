//! External backends beside the other features.

use std::net::UdpSocket;

use shoal_tests::lab::netns;
use shoal_tests::lab::streams::{STREAM_PORT, StreamServer};

use super::*;

const STACK: &str = "services:
  old:
    ports: ['8080:80']
    deploy:
      labels:
        shoal.backend: 10.88.0.3, fd88::5, 10.88.0.2:81
        shoal.ready: http:80/
";

#[test]
fn tasks_and_hosts_reach_the_backends_of_a_stack_also_one_on_a_node() {
    needs_root!();
    let (cluster, _servers) = cluster("xs");
    let (lab, all) = (&cluster.lab, ["n2", "n3", "n5"]);
    let _on_node = cluster.must(lab.nginx("n2", 81));
    let deploy = || {
        cluster.must(lab.shoal_with_input(
            "n1",
            &["stack", "deploy", "--detach=false", "-c", "-", "app"],
            STACK,
        ))
    };
    deploy();
    let forwarders = shoal(&cluster, "service ps -q app_old");
    deploy();
    assert_eq!(shoal(&cluster, "service ps -q app_old"), forwarders);
    let script = |url: &str| {
        format!("for i in $(seq 40); do curl -fsSm5 {url}/ {url}/big | cut -c1-12; done | sort -u")
    };
    let check = |printed: Result<String>| {
        assert_eq!(cluster.must(printed), all.map(|it| format!("{{\"task\":\"{it}\"\n")).concat());
    };
    let script = |url| format!("({}) 2>&1", script(url));
    for task in cluster.shells("shell", &["--mode", "global", "--network", "app_default"]) {
        check(lab.run_in(&task, &["sh", "-c", &script("old")]));
        check(lab.sh(&task.host, &script("127.0.0.1:8080")));
        check(lab.sh(&task.host, &script("'[::1]':8080")));
        await_served_by(&cluster, &task.host, &all);
    }
    let refusal = refused(&cluster, "service create --network app_default --backend 10.88.0.2");
    assert!(refusal.contains("write it as IP:PORT"), "{refusal}");
    let metrics = shoal(&cluster, "metrics");
    let value = |name: &str| {
        let lines = metrics.lines().filter(|it| it.starts_with(name) && it.contains("app_old"));
        lines.filter_map(|it| it.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>()
    };
    assert!(value("shoal_service_bytes_total") > 1e8, "{metrics}");
    assert!(value("shoal_service_ready_external_backends") > 2.0, "{metrics}");
    shoal(&cluster, "network doctor");
    shoal(&cluster, "service rm shell");
    shoal(&cluster, "stack rm app");
    await_listing(&cluster, "task ls", "(external)", 0);
}

#[test]
fn streams_and_datagrams_cross_a_node_without_forwarders_also_encrypted() {
    needs_root!();
    let (cluster, _servers) = cluster("xb");
    let lab = &cluster.lab;
    cluster.must(lab.open_port(STREAM_PORT));
    let server = cluster.must(StreamServer::start(&lab.netns("n3")));
    let bind = |host, port| {
        cluster.must(netns::inside(&lab.netns(host), || UdpSocket::bind(("::", port)).unwrap()))
    };
    let (echo, mut buffer) = (bind("n3", STREAM_PORT), [0; 4_000]);
    std::thread::spawn(move || {
        while let Ok((bytes, from)) = echo.recv_from(&mut buffer) {
            let _ = echo.send_to(&buffer[..bytes], from);
        }
    });
    let backends = [7004, 7006].into_iter().zip(lab.addrs("n3"));
    for (port, ip) in backends.clone() {
        let flags = format!("-p {port}:7000 -p {port}:7000/udp --backend {ip} --update-monitor 0s");
        shoal(&cluster, &format!("service create -q {flags} --constraint node.hostname==n2"));
    }
    let mut before = Vec::new();
    for change in ["--tunnel-bypass auto", "--encrypt all"] {
        shoal(&cluster, &format!("update {change}"));
        for ((port, backend), ip) in
            backends.clone().flat_map(|it| lab.addrs("n1").map(|ip| (it, ip)))
        {
            let streams = cluster.must(server.open(lab, SocketAddr::new(ip, port)));
            streams
                .iter()
                .chain(&before)
                .for_each(|it| _ = cluster.must(it.longest_pause(10 * TIMEOUT)));
            before = streams;
            // Fragments stay within their IP family.
            let bytes = if ip.is_ipv4() == backend.is_ipv4() { 4_000 } else { 1_200 };
            let client = bind(CLIENT, 0);
            client.set_read_timeout(Some(TIMEOUT)).unwrap();
            cluster.wait(&format!("{bytes} bytes by {ip} from {backend}"), 5, || {
                client.send_to(&vec![7; bytes], (ip, port))?;
                ensure!(client.recv(&mut buffer)? == bytes, "another length");
                Ok(())
            });
        }
    }
}

#[test]
fn clients_are_filtered_and_kept_and_a_backend_that_only_passes_its_check_is_ejected() {
    needs_root!();
    let (cluster, mut servers) = cluster("xe");
    let _checked = SERVERS.map(|host| cluster.must(cluster.lab.nginx(host, 81)));
    create(&cluster, "--backend 10.88.0.3 --ready tcp:81 --affinity client-ip");
    await_served_by(&cluster, "n1", &["n3"]);
    update(&cluster, "--backend-add 10.88.0.4,weight=10000 --backend-add fd88::5");
    await_served_by(&cluster, "n2", &["n3"]);
    update(&cluster, "--affinity none --backend-add 10.88.0.4 --deny-from-add 10.88.0.100");
    assert_eq!(Vec::from_iter(cluster.ask("n2", PORT, 2).iter().map(Result::is_ok)), [false, true]);
    update(&cluster, "--deny-from-rm 10.88.0.100");
    let asker = Asker::start(&cluster.lab, &["n2".to_owned()], PORT, PACE);
    // Its port stays open, but it resets every connection.
    let resets = "reset_timedout_connection on; return 444;";
    drop(servers.remove(0));
    let _resetting = cluster.must(cluster.lab.nginx_with("n3", 80, "", resets));
    await_listing(&cluster, "service ps old", "(ejected on n2)", 1);
    await_served_by(&cluster, "n2", &SERVERS[1..]);
    cluster.must(asker.stop());
}

#[test]
fn udp_sessions_leave_a_dead_backend_and_weight_zero_is_the_last_resort() {
    needs_root!();
    let (cluster, mut servers) = cluster("xu");
    let bind = |host, port| {
        cluster.must(cluster.lab.inside(host, || UdpSocket::bind(("::", port)).unwrap()))
    };
    for host in SERVERS {
        let socket = bind(host, 80);
        std::thread::spawn(move || {
            while let Ok((_, from)) = socket.recv_from(&mut [0]) {
                let _ = socket.send_to(host.as_bytes(), from);
            }
        });
    }
    create(&cluster, &format!("-p 8080:80/udp {ALL},weight=0"));
    await_listing(&cluster, "top tasks --format table", "old.10.88.0.3", 2);
    let sessions = Vec::from_iter((0..30).map(|_| bind(CLIENT, 0)));
    for expected in [&SERVERS[..2], &SERVERS[1..2], &SERVERS[2..]] {
        cluster.wait(&format!("the sessions to be at {expected:?}"), 6, || {
            let (mut seen, mut name) = (BTreeSet::new(), [0; 2]);
            for session in &sessions {
                session.set_read_timeout(Some(TIMEOUT))?;
                session.send_to(b"?", (cluster.lab.addr("n1"), PORT))?;
                session.recv(&mut name)?;
                seen.insert(String::from_utf8(name.into())?);
            }
            ensure!(seen.iter().eq(expected), "they are at {seen:?}");
            Ok(())
        });
        drop(servers.remove(0));
    }
}
