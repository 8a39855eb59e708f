//! How the client's address is known behind SNAT: by the PROXY protocol, and by the access log.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, UdpSocket};
use std::process::Command;

use super::*;

const NGINX: &str = "set_real_ip_from 0.0.0.0/0; set_real_ip_from ::/0;
    real_ip_header proxy_protocol;
    location /up { root .; dav_methods PUT; create_full_put_path on; client_max_body_size 0;
        client_body_temp_path body; }";
const HAPROXY: &str = "global
    log stdout format raw daemon
listen mail
    bind :::25 v4v6 accept-proxy
    log global
    log-format 'client %ci:%cp'
    timeout connect 5s
    timeout client 1m
    timeout server 1m
    server greeter 127.0.0.1:26
";
const GREETING: &[u8] = b"220 ready\r\n";

/// Loses packets on both sides of `n1`, in both directions.
fn lose_packets(cluster: &Cluster) {
    for peer in [CLIENT, "n3"] {
        cluster
            .must(cluster.lab.lose("n1", peer, 3).and_then(|()| cluster.lab.lose(peer, "n1", 3)));
    }
}

/// One service for each IP family of `n3`, on the ports 8004 and 8006. Returns all their
/// addresses on `n1`.
fn create_both(cluster: &Cluster, port: u16, flags: &str) -> Vec<SocketAddr> {
    let each = [8004, 8006].into_iter().zip(cluster.lab.addrs("n3")).flat_map(|(published, ip)| {
        let flags = format!("-p {published}:{port} --backend {ip},proxy=v2 {flags}");
        shoal(cluster, &format!("service create -q --update-monitor 0s {flags}"));
        cluster.lab.addrs("n1").map(|ip| SocketAddr::new(ip, published))
    });
    each.collect()
}

#[test]
fn nginx_sees_the_client_and_gets_whole_files_under_loss() {
    needs_root!();
    let (cluster, _servers) = cluster("xn");
    let lab = &cluster.lab;
    let _nginx = cluster.must(lab.nginx_with("n3", 81, "proxy_protocol", NGINX));
    let frontends = create_both(&cluster, 81, "--ready http:81/");
    for &frontend in &frontends {
        let ask = || -> Result<(SocketAddr, String)> {
            let mut stream = TcpStream::connect_timeout(&frontend, TIMEOUT)?;
            Ok((stream.local_addr()?, http::get_on(&mut stream, "/", 5 * TIMEOUT, false)?))
        };
        let (client, body) = cluster.must(lab.inside(CLIENT, ask).flatten());
        assert!(body.contains(&format!("{}]:{}", client.ip(), client.port())), "{client}: {body}");
    }
    lose_packets(&cluster);
    let file = lab.dir().join("upload").display().to_string();
    cluster.must(lab.sh(CLIENT, &format!("head -c 3000000 /dev/urandom > {file}")));
    for (index, frontend) in frontends.iter().enumerate() {
        let curl = format!("curl -fsSgm60 'http://{frontend}/up/{index}'");
        cluster.must(lab.sh(CLIENT, &format!("{curl} -T {file} && {curl} | cmp - {file}")));
    }
}

#[test]
fn a_server_with_syn_cookies_of_its_own_resets_no_connection_whose_header_is_lost() {
    needs_root!();
    let (cluster, _servers) = cluster("xk");
    let lab = &cluster.lab;
    let _nginx = cluster.must(lab.nginx_with("n3", 81, "proxy_protocol", NGINX));
    let frontends = create_both(&cluster, 81, "--ready http:81/ --ready-failures 50");
    cluster.must(lab.set_sysctl("n3", "net/ipv4/tcp_syncookies", "2"));
    // Every other header is lost.
    let rules = "add table inet lossy
        add chain inet lossy in { type filter hook input priority -10; }
        add rule inet lossy in tcp dport 81 @ih,0,32 0x0d0a0d0a numgen inc mod 2 0 counter drop";
    cluster.must(lab.sh("n3", &format!("echo '{rules}' | nft -f -")));
    for frontend in frontends.iter().cycle().take(20) {
        let size =
            format!("curl -fsSgm20 -o /dev/null -w '%{{size_download}}' 'http://{frontend}/big'");
        assert_eq!(cluster.must(lab.sh(CLIENT, &size)), "1000000", "{frontend}");
    }
    let listed = cluster.must(lab.sh("n3", "nft list table inet lossy"));
    let lost = listed.split_once("packets ").and_then(|(_, it)| it.split(' ').next()?.parse().ok());
    assert!(lost >= Some(10_u32), "{listed}");
}

#[test]
fn haproxy_logs_the_client_of_a_server_that_speaks_first_under_loss() {
    needs_root!();
    let (cluster, _servers) = cluster("xh");
    let lab = &cluster.lab;
    let listener = cluster.must(lab.inside("n3", || TcpListener::bind("127.0.0.1:26").unwrap()));
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let echo = move || io::copy(&mut GREETING.chain(&stream), &mut &stream);
            std::thread::spawn(echo);
        }
    });
    let config = lab.dir().join("haproxy.cfg");
    std::fs::write(&config, HAPROXY).unwrap();
    cluster.must(lab.open_port(25));
    let mut haproxy = Command::new("haproxy");
    let haproxy =
        cluster.must(lab.background("n3", haproxy.args(["-db", "-n", "99", "-f"]).arg(config)));
    let frontends = create_both(&cluster, 25, "--ready tcp");
    lose_packets(&cluster);
    // The first of each address fills the windows. The others risk the loss of the header.
    let sizes = (0..40).map(|index| if index < frontends.len() { 1_000_000 } else { 2_000 });
    for (size, frontend) in sizes.zip(frontends.iter().cycle()) {
        let sent = Vec::from_iter((0..size / 4).flat_map(u32::to_be_bytes));
        let talk = || -> Result<SocketAddr> {
            let stream = TcpStream::connect(frontend)?;
            stream.set_read_timeout(Some(60 * TIMEOUT))?;
            let (mut greeting, mut echoed) = ([0; GREETING.len()], vec![0; sent.len()]);
            (&stream).read_exact(&mut greeting)?;
            std::thread::scope(|scope| {
                scope.spawn(|| (&stream).write_all(&sent));
                (&stream).read_exact(&mut echoed)
            })?;
            ensure!(greeting == GREETING && echoed == sent, "the bytes differ at {frontend}");
            Ok(stream.local_addr()?)
        };
        let client = cluster.must(lab.inside(CLIENT, talk).flatten());
        cluster.must(haproxy.line_with(&format!("{}:{}", client.ip(), client.port())));
    }
}

#[test]
fn the_access_log_and_flows_name_the_port_that_the_server_saw() {
    needs_root!();
    let (cluster, _servers) = cluster("xl");
    let lab = &cluster.lab;
    let syslog = cluster.must(lab.inside("n1", || UdpSocket::bind("127.0.0.1:5514").unwrap()));
    syslog.set_read_timeout(Some(TIMEOUT)).unwrap();
    create(&cluster, "--backend 10.88.0.3 --access-log udp://127.0.0.1:5514");
    let mut flows = lab.command("n1", "shoal");
    let flows = cluster.must(lab.background("n1", flows.args(["flows", "--service", "old"])));
    let frontend = SocketAddr::from((lab.addr("n1"), PORT));
    let download = || -> Result<(SocketAddr, String)> {
        let mut stream = TcpStream::connect_timeout(&frontend, TIMEOUT)?;
        let seen = http::parse_answer(&http::get_on(&mut stream, "/", TIMEOUT, true)?)?.client;
        http::get_on(&mut stream, "/big", 5 * TIMEOUT, true)?;
        Ok((stream.local_addr()?, format!("10.88.0.1:{}", seen.port())))
    };
    // The first lines show that both readers have begun.
    cluster.must(lab.inside(CLIENT, download).flatten());
    let asker = Asker::start(lab, &["n1".to_owned()], PORT, 10 * PACE);
    cluster.must(flows.line_with("ended"));
    cluster.must(asker.stop());

    let (client, snat) = cluster.must(lab.inside(CLIENT, download).flatten());
    let start = format!(
        "service=old client={client} destination={frontend} protocol=tcp snat={snat} \
         backend=10.88.0.3:80 "
    );
    let line = cluster.wait("the connection's line", 20, || {
        let mut buffer = [0; 1_000];
        loop {
            let length = syslog.recv(&mut buffer)?;
            if let Some((_, rest)) = str::from_utf8(&buffer[..length])?.split_once(&start) {
                return Ok(rest.trim_end().to_owned());
            }
        }
    });
    let sent = line.split(' ').find_map(|it| it.strip_prefix("sent=")?.parse::<u32>().ok());
    assert!(sent.is_some_and(|it| (1_000_000..1_100_000).contains(&it)), "{line}");
    assert!(line.ends_with("end=client-close"), "{line}");
    assert!(cluster.must(flows.line_with(&format!("snat={snat}"))).contains(&client.to_string()));
    await_listing(&cluster, "service ps old", "10.88.0.3", 1);
    await_listing(&cluster, "metrics", "\nshoal_backend_open_connections{", 1);
}
