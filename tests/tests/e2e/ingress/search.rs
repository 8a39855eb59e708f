//! Connections and UDP sessions keep their task whatever happens to the rings, and flows of
//! different origins stay apart.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage, sockopt};
use nix::sys::time::{TimeVal, TimeValLike as _};
use shoal_datapath::wire::protocol::ACK;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::floating::FLOATING;
use shoal_tests::lab::{CLIENT, http};
use shoal_tests::needs_root;
use shoal_tests::testbed::packet::frame;

use super::shoal;

const TIMEOUT: Duration = Duration::from_secs(10);

/// A connection or a UDP session.
enum Socket {
    Tcp(TcpStream),
    Udp(UdpSocket),
}

impl Socket {
    fn tcp(target: SocketAddr) -> Result<Self> {
        Ok(Self::Tcp(TcpStream::connect_timeout(&target, TIMEOUT)?))
    }

    fn udp(target: SocketAddr) -> Result<Self> {
        let socket = UdpSocket::bind(if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
        socket.connect(target)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self::Udp(socket))
    }

    fn ask(&mut self) -> Result<http::Answer> {
        match self {
            Self::Tcp(stream) => http::parse_answer(&http::get_on(stream, "/", TIMEOUT, true)?),
            Self::Udp(socket) => {
                socket.send(b"?")?;
                let mut buffer = [0; 512];
                let length = socket.recv(&mut buffer)?;
                http::parse_answer(str::from_utf8(&buffer[..length])?)
            }
        }
    }
}

/// Flows, each with its first response.
#[derive(Default)]
struct Flows(Vec<(Socket, http::Answer)>);

impl Flows {
    /// Opens so many connections and sessions in this thread's namespace, to the targets in turn.
    fn open(&mut self, targets: &[SocketAddr], [tcp, udp]: [usize; 2]) -> Result<()> {
        let targets = || targets.iter().copied().cycle();
        let sockets = targets().take(tcp).map(Socket::tcp);
        for socket in sockets.chain(targets().take(udp).map(Socket::udp)) {
            let mut socket = socket?;
            let answer = socket.ask()?;
            self.0.push((socket, answer));
        }
        Ok(())
    }

    fn keep_their_tasks(&mut self, cluster: &Cluster, when: &str) {
        for (index, (socket, first)) in self.0.iter_mut().enumerate() {
            let context = || format!("flow {index} of {} on {}, {when}", first.task, first.node);
            let now = cluster.must(socket.ask().with_context(context));
            assert_eq!((&now.task, &now.node), (&first.task, &first.node), "{}", context());
        }
    }
}

/// The packets that these nodes have counted for a reason.
fn counted(cluster: &Cluster, hosts: &[&str], reason: &str) -> u64 {
    let info = |host| cluster.must(cluster.lab.shoal_json(host, &["info", "--format", "json"]));
    hosts.iter().filter_map(|host| info(host)[0]["Counters"][reason]["Packets"].as_u64()).sum()
}

#[test]
fn ten_thousand_connections_and_a_thousand_sessions_survive_growth_policies_and_a_reboot() {
    needs_root!();
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
    let cluster = Cluster::up_with("is", 1, 3);
    let lab = &cluster.lab;
    shoal(&cluster, "node update --label-add front=yes n3");
    shoal(&cluster, "address create --constraint node.labels.front==yes front 10.88.0.80 fd88::80");
    let flags = "-p 8080:80 -p 8080:80/udp --prefer node --constraint node.hostname!=n4";
    cluster.responders("web", &flags.split(' ').collect::<Vec<_>>());
    let own = ["n1", "n2"].map(|host| IpAddr::from(lab.addr(host)));
    let targets = [FLOATING, own].concat().into_iter().map(|ip| SocketAddr::new(ip, 8080));
    let (targets, mut flows) = (targets.collect::<Vec<_>>(), Flows::default());
    let mut step = |command: &str, counts| {
        cluster.must(lab.inside(CLIENT, || flows.open(&targets, counts)).flatten());
        shoal(&cluster, command);
        flows.keep_their_tasks(&cluster, &format!("after {command}"));
    };
    for replicas in [2, 4, 8, 16, 32, 64] {
        step(&format!("service scale web={replicas}"), [1_250, 125]);
    }
    step("node update --weight 200 n2", [1_250, 125]);
    step("service update --quiet --canary 10% --env-add VERSION=2 web", [1_250, 125]);

    cluster.must(lab.kill_host("n4").and_then(|()| lab.boot("n4")));
    cluster.wait("n4 to serve again", 60, || cluster.ask("n4", 8080, 1).remove(0));
    shoal(&cluster, "node update --label-add front=yes n4");
    shoal(&cluster, "node update --label-rm front n3");
    cluster.wait("n4 to have the floating IPs", 20, || {
        let holders = FLOATING.map(|ip| lab.holder(ip).unwrap_or_default());
        ensure!(holders == ["n4"; 2], "{holders:?} have them");
        Ok(())
    });
    flows.keep_their_tasks(&cluster, "through the rebooted node");
    let found = counted(&cluster, &["n4"], "search_found");
    assert!(found > 2_000, "n4 has found {found} flows");
    flows.keep_their_tasks(&cluster, "a second time");
    let again = counted(&cluster, &["n4"], "search_found") - found;
    assert!(again < found / 5, "{again} of {found} flows were searched for again");

    // The tasks of a drained node stop. The old ones of the others stay while the canary waits.
    shoal(&cluster, "node update --availability drain n3");
    cluster.wait("the tasks on n3 to stop", 120, || {
        let left = lab.tasks().iter().filter(|task| task.host == "n3").count();
        ensure!(left == 0, "{left} run");
        Ok(())
    });
    flows.0.retain(|(_, first)| first.node != "n3");
    flows.keep_their_tasks(&cluster, "after a drain of another node");
}

#[test]
fn flows_to_a_virtual_ip_keep_their_task_also_while_it_stops() {
    needs_root!();
    let cluster = Cluster::up_with("iv", 1, 2);
    shoal(&cluster, "network create back");
    let (image, binary) = cluster.must(cluster.lab.image());
    let flags = "--quiet --name game --network back --stop-grace-period 1m";
    shoal(
        &cluster,
        &format!("service create {flags} {image} {binary} responder --udp --linger 1m"),
    );
    let client = cluster.shells("player", &["--network", "back"]).remove(0);
    let format = "{{(index .Endpoint.VirtualIPs 0).Addr}}";
    let address = cluster.shoal(&["service", "inspect", "--format", format, "game"]);
    let address: IpAddr = address.split('/').next().unwrap().parse().unwrap();
    let mut flows = Flows::default();
    for replicas in [2, 4, 8, 16] {
        cluster.must(client.inside(|| flows.open(&[(address, 80).into()], [50, 50])));
        shoal(&cluster, &format!("service scale game={replicas}"));
        flows.keep_their_tasks(&cluster, &format!("with {replicas} replicas"));
    }
    // A responder that stops waits for its open connections, and serves datagrams meanwhile.
    let (mut sessions, mut idle) = (Flows::default(), Flows::default());
    cluster.must(client.inside(|| idle.open(&[(address, 80).into()], [300, 0])));
    cluster.must(client.inside(|| sessions.open(&[(address, 80).into()], [0, 100])));
    shoal(&cluster, "service scale --detach game=1");
    cluster.wait("new flows to get the last task", 30, || {
        let mut new = Flows::default();
        client.inside(|| new.open(&[(address, 80).into()], [0, 30]))?;
        let tasks: BTreeSet<_> = new.0.iter().map(|(_, answer)| &answer.task).collect();
        ensure!(tasks.len() == 1, "they get {tasks:?}");
        Ok(())
    });
    sessions.keep_their_tasks(&cluster, "in the grace period");
}

/// Connects from this port, and gives up before the SYN would be retransmitted.
fn connect_from(port: u16, target: SocketAddr) -> Result<TcpStream> {
    let fd = socket::socket(AddressFamily::Inet, SockType::Stream, SockFlag::empty(), None)?;
    socket::setsockopt(&fd, sockopt::ReuseAddr, &true)?;
    socket::setsockopt(&fd, sockopt::SendTimeout, &TimeVal::milliseconds(900))?;
    let own = SocketAddr::from(([0; 4], port));
    socket::bind(fd.as_raw_fd(), &SockaddrStorage::from(own))?;
    socket::connect(fd.as_raw_fd(), &SockaddrStorage::from(target))
        .with_context(|| format!("from port {port} to {target}"))?;
    Ok(fd.into())
}

#[test]
fn a_port_that_is_reused_for_another_node_meets_no_time_wait_socket() {
    needs_root!();
    let cluster = Cluster::up_with("it", 1, 1);
    cluster.responders("web", &["-p", "8080:80", "--replicas", "4"]);
    // As some firewalls do. The client then cannot clear such a socket.
    let rule = "chain out { type filter hook output priority 0; tcp flags rst drop; }";
    cluster.must(cluster.lab.sh(CLIENT, &format!("nft 'table ip wall {{ {rule}; }}'")));
    let request = |port, host| {
        let mut stream = connect_from(port, (cluster.lab.addr(host), 8080).into())?;
        http::get_on(&mut stream, "/", TIMEOUT, false)?;
        ensure!(stream.read(&mut [0])? == 0, "the task does not close first");
        Ok(())
    };
    let both = |port| request(port, "n1").and_then(|()| request(port, "n2"));
    cluster.must(cluster.lab.inside(CLIENT, || (40_000..40_100).try_for_each(both)).flatten());
}

#[test]
fn clients_of_two_nodes_with_one_address_and_port_have_flows_of_their_own() {
    needs_root!();
    let cluster = Cluster::up_with("io", 1, 1);
    let (lab, target) = (&cluster.lab, SocketAddr::from(([198, 51, 100, 20], 8080)));
    cluster.responders("web", &["-p", "8080:80"]);
    let mut flows = Flows::default();
    for host in ["n1", "n2"] {
        cluster.must(lab.sh(host, "ip route add to local 198.51.100.20 dev eth0"));
        let mut socket = cluster.wait("the address to serve", 20, || {
            lab.inside(host, || connect_from(40_000, target)).flatten().map(Socket::Tcp)
        });
        let answer = cluster.must(socket.ask());
        flows.0.push((socket, answer));
    }
    flows.keep_their_tasks(&cluster, "beside each other");
}

#[test]
fn clients_with_one_private_address_behind_two_nats_have_flows_of_their_own() {
    needs_root!();
    // n3 and n4 are no nodes: each is the NAT of one.
    let cluster = Cluster::hosts("in", 4);
    let lab = &cluster.lab;
    for (node, nat) in [("n1", "n3"), ("n2", "n4")] {
        let link =
            format!("ip link add eth1 type veth peer name eth1 netns {}", lab.netns_name(nat));
        cluster.must(lab.sh(node, &link));
        for (host, last) in [(node, 15), (nat, 2)] {
            let script = format!(
                "ip address add 10.0.2.{last}/24 dev eth1; ip link set eth1 up
                 ip address add fd17::{last}/64 dev eth1 nodad"
            );
            cluster.must(lab.sh(host, &script));
        }
        cluster.must(lab.start(node));
    }
    cluster.shoal(&["init", "--advertise-addr", "eth0"]);
    let token = cluster.must(lab.token("worker"));
    cluster.must(lab.shoal("n2", &["join", "--token", &token, "10.88.0.1"]));
    cluster.responders("web", &["-p", "8080:80/udp"]);
    for [client, target] in
        [["10.0.2.2:4000", "10.0.2.15:8080"], ["[fd17::2]:4000", "[fd17::15]:8080"]]
    {
        let seen = ["n3", "n4"].map(|nat| {
            let socket = cluster.must(lab.inside(nat, || UdpSocket::bind(client))).unwrap();
            socket.connect(target).and_then(|()| socket.set_read_timeout(Some(TIMEOUT))).unwrap();
            cluster.must(Socket::Udp(socket).ask()).client
        });
        assert_ne!(seen[0], seen[1], "the task cannot tell them apart");
    }
}

#[test]
fn a_flood_of_stray_acks_is_not_multiplied_and_starves_no_search() {
    needs_root!();
    let cluster = Cluster::up_with("ik", 1, 2);
    let lab = &cluster.lab;
    cluster.responders("web", &["-p", "8080:80"]);
    let (target, mut flows) = (SocketAddr::from((lab.addr("n1"), 8080)), Flows::default());
    cluster.must(lab.inside(CLIENT, || flows.open(&[target], [30, 0])).flatten());
    shoal(&cluster, "service scale web=9");
    let flood = || -> Result<()> {
        let tcp = socket::SockProtocol::Tcp;
        let raw = socket::socket(AddressFamily::Inet, SockType::Raw, SockFlag::empty(), tcp)?;
        let to = SockaddrStorage::from(SocketAddr::new(target.ip(), 0));
        let packet = frame([0; 6], [0; 6]).ip(lab.addr(CLIENT), target.ip());
        // From ports below those of the real connections.
        let segment =
            |port| packet.clone().tcp_with(ACK, port, target.port()).bytes().split_off(34);
        let segments: Vec<_> = (1..30_000).map(segment).collect();
        for segment in segments.iter().cycle().take(200_000) {
            socket::sendto(raw.as_raw_fd(), segment, &to, socket::MsgFlags::empty())?;
        }
        Ok(())
    };
    let began = Instant::now();
    std::thread::scope(|scope| {
        let flooding = scope.spawn(|| lab.inside(CLIENT, flood).flatten());
        cluster.wait("searches to begin", 30, || {
            ensure!(counted(&cluster, &["n1"], "search_started") > 10_000, "few have");
            Ok(())
        });
        flows.keep_their_tasks(&cluster, "in a flood");
        cluster.must(flooding.join().unwrap());
    });
    // Four queries each, of 50,000 a second and a burst of two seconds.
    let allowed = 12_500.0 * (began.elapsed().as_secs_f64() + 2.0);
    let started = counted(&cluster, &["n1"], "search_started");
    assert!((started as f64) < allowed, "{started} searches, where {allowed:.0} are allowed");
}
