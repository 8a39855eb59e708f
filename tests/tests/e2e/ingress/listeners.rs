//! Servers that do not listen on all addresses: only on IPv4, on IPv6, or on their hostname.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};

use anyhow::{Context as _, ensure};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::TIMEOUT;
use shoal_tests::lab::tasks::Task;
use shoal_tests::lab::{CLIENT, CLIENT_ADDR, http};
use shoal_tests::needs_root;

use super::{await_outcome, shoal};

/// A task on `n2` with published ports, whose server is the test itself.
struct Server {
    cluster: Cluster,
    task: Task,
    tcp: TcpListener,
    udp: UdpSocket,
}

impl Server {
    /// * `address` - `None` stands for the task's hostname.
    fn on(letter: &str, address: Option<IpAddr>, network: &str) -> Self {
        let cluster = Cluster::up_with(letter, 1, 1);
        // Checksums are then computed and verified, as on a wire.
        for host in [CLIENT, "n1", "n2"] {
            cluster.must(cluster.lab.sh(host, "ethtool -K eth0 tx off"));
        }
        shoal(&cluster, &format!("network create {network}"));
        let flags = "-p 8080:80 -p 8080:80/udp --network back --constraint node.hostname==n2";
        let only_ipv6 = "--sysctl net.ipv6.bindv6only=1";
        shoal(
            &cluster,
            &format!("service create -d --name web {flags} {only_ipv6} rootfs:/ sleep 1d"),
        );
        let (task, hostname) = cluster.wait("the task to start", 30, || {
            let task = cluster.lab.tasks().pop().context("there is none")?;
            let found = cluster.lab.run_in(&task, &["tail", "-n", "1", "/etc/hosts"])?;
            Ok((task, found.split('\t').next().unwrap_or_default().parse::<IpAddr>()?))
        });
        let address = (address.unwrap_or(hostname), 80);
        let bind = || Ok((TcpListener::bind(address)?, UdpSocket::bind(address)?));
        let (tcp, udp) = cluster.must(task.inside(bind));
        udp.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self { cluster, task, tcp, udp }
    }

    fn await_listed(&self, text: &str) {
        self.cluster.wait(text, 30, || {
            let listed = shoal(&self.cluster, "service ps web");
            ensure!(listed.matches("Running").count() == 2 && listed.contains(text), "{listed}");
            Ok(())
        });
    }

    fn address(&self, host: &str, is_ipv6: bool) -> SocketAddr {
        (self.cluster.lab.addrs(host)[usize::from(is_ipv6)], 8080).into()
    }

    /// Returns the client's end and the server's.
    fn connect(&self, address: SocketAddr) -> [TcpStream; 2] {
        let connect = || Ok(TcpStream::connect_timeout(&address, TIMEOUT)?);
        let client =
            self.cluster.wait("a connection", 20, || self.cluster.lab.inside(CLIENT, connect)?);
        [client, self.tcp.accept().unwrap().0]
    }

    /// Transfers data both ways through both nodes, and returns the addresses that the server sees.
    fn serves(&self, is_ipv6: bool) -> [IpAddr; 2] {
        ["n1", "n2"].map(|host| {
            let [client, server] = self.connect(self.address(host, is_ipv6));
            transfer(&client, &server);
            transfer(&server, &client);
            self.cluster.must(self.cluster.lab.check_checksums());
            server.peer_addr().unwrap().ip()
        })
    }

    fn answers_datagrams(&self, is_ipv6: bool) {
        let own = (self.cluster.lab.addrs(CLIENT)[usize::from(is_ipv6)], 0);
        for host in ["n1", "n2"] {
            let client = self.cluster.lab.inside(CLIENT, || UdpSocket::bind(own)).unwrap().unwrap();
            client.connect(self.address(host, is_ipv6)).unwrap();
            client.set_read_timeout(Some(TIMEOUT)).unwrap();
            client.send(b"ping").unwrap();
            let (length, from) = self.udp.recv_from(&mut [0; 16]).unwrap();
            self.udp.send_to(&[7; 1_200], from).unwrap();
            assert_eq!((length, client.recv(&mut [0; 2_000]).unwrap()), (4, 1_200));
        }
    }
}

fn transfer(mut from: &TcpStream, mut to: &TcpStream) {
    let sent = Vec::from_iter((0..500_000_u32).flat_map(u32::to_le_bytes));
    let mut received = vec![0; sent.len()];
    from.set_write_timeout(Some(TIMEOUT)).unwrap();
    to.set_read_timeout(Some(TIMEOUT)).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| from.write_all(&sent).unwrap());
        to.read_exact(&mut received).unwrap();
    });
    assert!(sent == received);
}

fn is_pseudo(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(it) if (240..248).contains(&it.octets()[0]))
}

/// A connection survives a restart of the daemon, a flood, and a new IPv6 listener.
fn keeps_its_ipv6_connections(server: Server) {
    let (cluster, lab) = (&server.cluster, &server.cluster.lab);
    let address = server.address("n2", true);
    let [client, accepted] = server.connect(address);
    transfer(&client, &accepted);
    cluster.must(lab.kill("n2").and_then(|()| lab.start("n2")));
    // These are more flows than the node remembers.
    let flood = || {
        let sockets =
            (2_000..60_000).flat_map(|port| UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)));
        sockets.flat_map(|it| it.send_to(b"", address)).count()
    };
    assert!(cluster.must(lab.inside(CLIENT, flood)) > 50_000);
    transfer(&accepted, &client);

    // The server now opens IPv6 too, as after a reload.
    let bind = || Ok(TcpListener::bind((Ipv6Addr::UNSPECIFIED, 80))?);
    let tcp = cluster.must(server.task.inside(bind));
    transfer(&client, &accepted);
    let real = lab.addrs(CLIENT)[1];
    assert_eq!(Server { tcp, ..server }.serves(true), [real; 2]);
}

#[test]
fn a_server_on_ipv4_gets_ipv6_clients_and_keeps_them() {
    needs_root!();
    let server = Server::on("l4", Some(Ipv4Addr::UNSPECIFIED.into()), "back");
    server.await_listed("(NAT64)");
    let doctor = shoal(&server.cluster, "doctor web");
    assert!(doctor.contains("pseudo addresses") && doctor.contains("no problems"), "{doctor}");
    assert_eq!(server.serves(false), [CLIENT_ADDR; 2]);
    let [one, other] = server.serves(true);
    assert!(is_pseudo(one) && one == other, "{one} {other}");
    server.answers_datagrams(true);

    keeps_its_ipv6_connections(server);
}

#[test]
fn a_server_on_ipv6_gets_ipv4_clients() {
    needs_root!();
    let server = Server::on("l6", Some(Ipv6Addr::UNSPECIFIED.into()), "back");
    server.await_listed("(NAT46)");
    let embedded: IpAddr = format!("::ffff:0:{CLIENT_ADDR}").parse().unwrap();
    assert_eq!(server.serves(false), [embedded; 2]);
    assert_eq!(server.serves(true), [server.cluster.lab.addrs(CLIENT)[1]; 2]);
    server.answers_datagrams(false);
    server.answers_datagrams(true);
}

#[test]
fn a_server_on_its_hostname_gets_clients_of_both_families() {
    needs_root!();
    let server = Server::on("lh", None, "back");
    server.await_listed("(NAT64)");
    assert_eq!(server.serves(false), [CLIENT_ADDR; 2]);
    assert!(server.serves(true).into_iter().all(is_pseudo));
    server.answers_datagrams(false);
    server.answers_datagrams(true);
    keeps_its_ipv6_connections(server);
}

#[test]
fn a_server_on_its_ipv6_hostname_gets_clients_of_both_families() {
    needs_root!();
    let server = Server::on("lj", None, "--ipv6 back");
    assert!(server.tcp.local_addr().unwrap().is_ipv6());
    server.await_listed("(NAT46)");
    assert_eq!(server.serves(true), [server.cluster.lab.addrs(CLIENT)[1]; 2]);
    assert!(server.serves(false).iter().all(IpAddr::is_ipv6));
    server.answers_datagrams(false);
    server.answers_datagrams(true);
}

#[test]
fn an_ipv4_server_is_left_alone_until_a_node_has_an_ipv6_address() {
    needs_root!();
    let cluster = Cluster::hosts("ln", 1);
    let (lab, address) = (&cluster.lab, cluster.lab.addrs("n1")[1]);
    cluster.must(lab.sh("n1", "ip -6 address flush scope global"));
    cluster.must(lab.form());
    cluster.create("web", 1, "8080:80", &["--address", "0.0.0.0"]);
    let filters = format!(
        "nsenter --net={} tc filter show dev eth0 egress",
        lab.tasks()[0].netns().display()
    );
    assert_eq!(cluster.must(lab.sh("n1", &filters)).trim(), "");
    assert!(!shoal(&cluster, "service ps web").contains("NAT64"));
    cluster.must(lab.sh("n1", &format!("ip address add {address}/64 dev eth0 nodad")));
    await_outcome(&cluster, CLIENT, (address, 8080), "web");
    assert!(cluster.must(lab.sh("n1", &filters)).contains("nat64_out_tc"));
}

#[test]
fn a_server_that_listens_only_on_its_hostname_gets_published_traffic() {
    needs_root!();
    let cluster = Cluster::up_with("bh", 2, 1);
    cluster.shoal(&["network", "create", "back"]);
    let (image, binary) = cluster.must(cluster.lab.image());
    let bound = format!("exec {binary} responder --address $(tail -n 1 /etc/hosts | cut -f 1)");
    let flags = ["--network", "back", "--constraint", "node.hostname==n2", "-p"];
    // The second server starts when its task has long been running.
    let late = format!("until [ -e /dev/shm/go ]; do sleep 0.1; done; {bound}");
    let create = |name, more: &[&str], script| {
        let create = ["service", "create", "--quiet", "--update-monitor", "0s", "--name", name];
        cluster.shoal(&[&create, &flags[..], more, &[&image, "sh", "-c", script]].concat());
    };
    create("web", &["8080:80", "--ready", "http:80/"], &bound);
    let all_get = |port, service: &str| {
        for host in ["n1", "n2"].repeat(10) {
            let address = (cluster.lab.addrs(host)[0], port).into();
            let ask = || http::ask(address, TIMEOUT);
            let answer = cluster.must(cluster.lab.inside(CLIENT, ask).flatten());
            assert_eq!(answer.task, format!("{service}.1"));
            assert_eq!(answer.client.ip(), CLIENT_ADDR);
        }
    };
    await_outcome(&cluster, CLIENT, (cluster.lab.addrs("n1")[0], 8080), "web");
    all_get(8080, "web");
    create("late", &["8081:80"], &late);
    let task = cluster.lab.tasks().into_iter().find(|it| it.name.starts_with("late.")).unwrap();
    std::fs::write(format!("/proc/{}/root/dev/shm/go", task.pid), "").unwrap();
    await_outcome(&cluster, CLIENT, (cluster.lab.addrs("n1")[0], 8081), "late");
    cluster.must(cluster.lab.kill("n2"));
    all_get(8081, "late");
    cluster.must(cluster.lab.start("n2"));
    all_get(8080, "web");
}
