//! Beyond the cluster: tasks reach the outside and their own host, and hosts their own published
//! ports.

mod interfaces;
mod ports;

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::ping::{ping, ping_with};
use shoal_tests::lab::tasks::Task;
use shoal_tests::lab::{CLIENT, http};
use shoal_tests::needs_root;

/// Port of the servers that are no service.
const PORT: u16 = 2080;
/// What is sent and fetched in bulk.
const BULK: usize = 20_000_000;
/// How long a single answer may take.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Answers HTTP and datagrams on a host until the test ends: how much came, to whom it answers, and
/// as many bytes more as the path says.
fn serve(cluster: &Cluster, host: &str) {
    cluster.must(cluster.lab.open_port(PORT));
    // By IPv4, too.
    let any = (Ipv6Addr::UNSPECIFIED, PORT);
    let bind = || Ok((TcpListener::bind(any)?, UdpSocket::bind(any)?));
    let (tcp, udp) = cluster.must(cluster.lab.inside(host, bind).and_then(|it: Result<_>| it));
    std::thread::spawn(move || {
        for stream in tcp.incoming().flatten() {
            std::thread::spawn(move || answer(&stream));
        }
    });
    std::thread::spawn(move || {
        let mut buffer = [0; 9_000];
        while let Ok((length, client)) = udp.recv_from(&mut buffer) {
            // Who is gone hears nothing.
            let seen = client.ip().to_canonical();
            let _ = udp.send_to(format!("{length} from {seen}").as_bytes(), client);
        }
    });
}

fn answer(mut stream: &TcpStream) -> Result<()> {
    let client = stream.peer_addr()?.ip().to_canonical();
    let mut reader = BufReader::new(stream);
    let (mut path, mut length, mut line) = (String::new(), 0, String::new());
    while reader.read_line(&mut line)? > 2 {
        let mut words = line.split_whitespace();
        match (words.next(), words.next()) {
            (Some("GET" | "PUT"), Some(asked)) => path = asked.trim_matches('/').to_owned(),
            (Some("Content-Length:"), Some(said)) => length = said.parse()?,
            _ => {}
        }
        line.clear();
    }
    std::io::copy(&mut reader.take(length), &mut std::io::sink())?;
    let mut body = format!("{length} from {client}\n").into_bytes();
    body.resize(body.len() + path.parse().unwrap_or(0), b'.');
    write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len())?;
    Ok(stream.write_all(&body)?)
}

/// A service of sleepers with the machine's own tools, one on each host.
fn shells(cluster: &Cluster, name: &str, flags: &[&str]) -> Vec<Task> {
    cluster.shells(name, &[&["--mode", "global"], flags].concat())
}

fn curl(cluster: &Cluster, task: &Task, args: &[&str]) -> Result<String> {
    let curl = ["curl", "-sS", "--max-time", "20"];
    cluster.lab.run_in(task, &[curl.as_slice(), args].concat())
}

/// Asks with a datagram and gives the answer.
fn ask(to: SocketAddr, length: usize) -> Result<String> {
    let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect(to)?;
    socket.send(&vec![b'?'; length])?;
    let mut buffer = [0; 64];
    let length = socket.recv(&mut buffer)?;
    Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
}

#[test]
fn tasks_reach_the_outside_unless_they_are_on_internal_networks_alone() {
    needs_root!();
    let cluster = Cluster::up("ot", 2);
    serve(&cluster, CLIENT);
    cluster.shoal(&["network", "create", "front"]);
    cluster.shoal(&["network", "create", "--internal", "back"]);
    let servers = cluster.lab.addrs(CLIENT);
    let on_both = ["--network", "back", "--network", "front"];
    for (name, flags) in [("none", &[][..]), ("both", &on_both), ("open", &["-p", "8080:80"])] {
        let tasks = shells(&cluster, name, flags);
        let ways = tasks.iter().flat_map(|task| {
            let own = cluster.lab.addrs(&task.host).into_iter();
            servers.into_iter().zip(own).map(move |(server, own)| (task, server, own))
        });
        for (task, host, own) in ways {
            let server = SocketAddr::new(host, PORT);
            let url = format!("http://{server}/");
            let seen = |length: usize| format!("{length} from {own}");
            assert_eq!(cluster.must(curl(&cluster, task, &[&url])).trim(), seen(0), "{name}");
            let much = cluster.must(curl(&cluster, task, &[&format!("{url}{BULK}")]));
            assert_eq!(much.len(), BULK + seen(0).len() + 1, "{name}");
            let send = format!(
                "head -c {BULK} /dev/zero >/tmp/much; curl -sS -H Expect: -T /tmp/much {url}"
            );
            let sent = cluster.must(cluster.lab.run_in(task, &["sh", "-c", &send]));
            assert_eq!(sent.trim(), seen(BULK), "{name}");
            for length in [1, 5_000] {
                let answer = cluster.must(task.inside(|| ask(server, length)));
                assert_eq!(answer, seen(length), "{name}");
            }
            cluster.must(task.inside(|| ping(host)).context("ping"));
            cluster.must(task.inside(|| ping_with(host, 5_000)).context("fragmented ping"));
            let closed = task.inside(|| ask((host, 9).into(), 1)).unwrap_err();
            assert!(closed.to_string().contains("refused"), "{closed:#}");
        }
    }
    for task in shells(&cluster, "shut", &["--network", "back"]) {
        for server in servers {
            let url = format!("http://{}/", SocketAddr::new(server, PORT));
            let refused = curl(&cluster, &task, &[&url]).unwrap_err().to_string();
            assert!(refused.contains("connect"), "{refused}");
            assert!(task.inside(|| ping(server)).is_err());
        }
    }
}

#[test]
fn every_host_reaches_the_ports_that_it_publishes() {
    needs_root!();
    let cluster = Cluster::up("oh", 3);
    cluster.create("web", 1, "8080:80", &[]);
    let hosts = cluster.lab.nodes();
    for host in &hosts {
        let [own, own6] = cluster.lab.addrs(host);
        let ways = [
            ("127.0.0.1".to_owned(), own),
            ("[::1]".to_owned(), own6),
            (own.to_string(), own),
            (format!("[{own6}]"), own6),
        ];
        for (name, seen) in ways {
            let curl = |path: &str| {
                let url = format!("http://{name}:8080/{path}");
                cluster.must(cluster.lab.run(host, &["curl", "-sS", "--max-time", "20", &url]))
            };
            let answer = cluster.must(http::parse_answer(&curl("")));
            assert_eq!((answer.task.as_str(), answer.client.ip()), ("web.1", seen));
            assert_eq!(curl(&format!("bytes/{BULK}")).len(), BULK, "{name} on {host}");
        }
    }
    cluster.shoal(&["service", "rm", "web"]);
    for host in &hosts {
        cluster.wait("the port to be refused", 10, || {
            let url = "http://localhost:8080/";
            let refused = cluster.lab.run(host, &["curl", "-sS", "--max-time", "2", url]);
            let refused = refused.err().context("it answers")?.to_string();
            ensure!(refused.contains("Couldn't connect") || refused.contains("refused"), refused);
            Ok(())
        });
    }
}

#[test]
fn a_task_reaches_its_own_host() {
    needs_root!();
    let cluster = Cluster::up("oo", 2);
    cluster.create("web", 1, "8080:80", &[]);
    for task in shells(&cluster, "shell", &[]) {
        serve(&cluster, &task.host);
        for own in cluster.lab.addrs(&task.host) {
            let at = |port| format!("http://{}/", SocketAddr::new(own, port));
            let answer = curl(&cluster, &task, &[&at(8080)]);
            let answer = cluster.must(answer.and_then(|answer| http::parse_answer(&answer)));
            assert_eq!((answer.task.as_str(), answer.client.ip()), ("web.1", own));
            let plain = cluster.must(curl(&cluster, &task, &[&format!("{}{BULK}", at(PORT))]));
            assert!(plain.len() > BULK, "{}", task.host);
            cluster.must(task.inside(|| ping(own)).context("ping"));
            cluster.must(task.inside(|| ping_with(own, 5_000)).context("fragmented ping"));
        }
    }
}

#[test]
fn the_hosts_firewall_and_the_filters_judge_a_task_at_its_own_node() {
    needs_root!();
    let cluster = Cluster::up("of", 1);
    let lab = &cluster.lab;
    cluster.must(lab.set_sysctl("n1", "net/ipv4/conf/all/rp_filter", "1"));
    cluster.responders("admin", &["-p", "8080:80", "--allow-from", "192.0.2.0/24"]);
    let bind = || Ok(TcpListener::bind((Ipv6Addr::UNSPECIFIED, 9_100))?);
    let _exporter = cluster.must(lab.inside("n1", bind).flatten());
    let task = shells(&cluster, "shell", &[]).remove(0);
    let reaches = |ip, port| {
        let server = SocketAddr::new(ip, port);
        task.inside(|| Ok(TcpStream::connect_timeout(&server, Duration::from_secs(1))?)).is_ok()
    };
    let own = lab.addrs("n1");
    for port in [8_080, 9_100] {
        assert_eq!(own.map(|ip| reaches(ip, port)), [false; 2], "port {port}");
    }
    cluster.script(
        "n1",
        &[],
        &format!("prints 'iifname shoal0' shoal doctor shell {}:9100", own[0]),
    );

    cluster.must(lab.accept("input", "iifname shoal0 tcp dport 9100"));
    cluster.shoal(&["service", "update", "-q", "--allow-from-add", &own[0].to_string(), "admin"]);
    assert_eq!(own.map(|ip| reaches(ip, 9_100)), [true; 2]);
    assert_eq!(own.map(|ip| reaches(ip, 8_080)), [true, false]);

    // A UDP server that is bound to no address responds from the one that was asked.
    serve(&cluster, "n1");
    for ip in own.into_iter().chain([Ipv4Addr::new(172, 17, 0, 1).into()]) {
        let answer = cluster.must(task.inside(|| ask((ip, PORT).into(), 5_000)));
        let network = if ip.is_ipv4() { "169.254.237." } else { "fd73:686f:616c::a9fe:ed" };
        assert!(answer.starts_with(&format!("5000 from {network}")), "{answer}");
    }
}

#[test]
fn a_host_serves_on_a_second_network_as_soon_as_that_leads_out() {
    needs_root!();
    let cluster = Cluster::up("os", 2);
    cluster.create("web", 2, "8080:80", &[]);
    serve(&cluster, CLIENT);
    let [own, client] = [1, 100].map(|last| Ipv4Addr::new(192, 0, 2, last));
    let run = |host: &str, line: &str| cluster.must(cluster.lab.run(host, &["sh", "-ec", line]));
    let far = cluster.lab.netns_name(CLIENT);
    run("n1", &format!("ip link add eth1 type veth peer name eth1 netns {far}"));
    // What XDP sees must be what a wire would carry.
    let plug = "ip link set eth1 up; ethtool -K eth1 tx off >/dev/null; ip addr add dev eth1";
    run(CLIENT, &format!("{plug} {client}/24"));
    run("n1", &format!("{plug} {own}/24; ip route add default via {client}"));

    let mut answering = BTreeSet::new();
    cluster.wait("both tasks to answer there", 10, || {
        let ask = || http::ask((own, 8080).into(), TIMEOUT);
        let answer = cluster.lab.inside(CLIENT, ask)??;
        ensure!(answer.client.ip() == client, "it sees {}", answer.client);
        answering.insert(answer.task);
        ensure!(answering.len() == 2, "{answering:?}");
        Ok(())
    });
    let info = cluster.must(cluster.lab.shoal("n1", &["info"]));
    assert!(info.contains("uplink: eth0,eth1"), "{info}");
    let tasks = shells(&cluster, "shell", &[]);
    let task = tasks.iter().find(|task| task.host == "n1").expect("one on each host");
    let seen = curl(&cluster, task, &[&format!("http://{client}:{PORT}/")]);
    assert_eq!(cluster.must(seen).trim(), format!("0 from {own}"));
}
