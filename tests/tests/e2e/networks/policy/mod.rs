//! Network policies: which tasks may call a service, and where its own tasks may connect.

mod egress;
mod stack;

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::CLIENT;
use shoal_tests::lab::asker::TIMEOUT;
use shoal_tests::lab::ping::{ping, ping_with};
use shoal_tests::lab::tasks::Task;
use shoal_tests::needs_root;

use super::{FAMILIES, PORT, addresses, at, shells, tasks};

/// A port that no responder listens on.
const OTHER_PORT: u16 = 7000;
const IO_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether this thread's network namespace can connect. Anything but a refusal is an error.
fn connects(to: SocketAddr) -> Result<bool> {
    match TcpStream::connect_timeout(&to, IO_TIMEOUT) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(false),
        Err(error) => Err(error).with_context(|| to.to_string()),
    }
}

/// Whether a responder answers a datagram from this thread's network namespace.
fn answers_datagram(to: SocketAddr) -> Result<bool> {
    let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.connect(to)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send(b"?")?;
    Ok(socket.recv(&mut [0; 2048]).is_ok())
}

/// The virtual IPs and the task addresses of a service, in both families.
fn all_addresses(cluster: &Cluster, from: &Task, service: &str) -> Vec<IpAddr> {
    let names = [service.to_owned(), format!("tasks.{service}")];
    let lookups = names.iter().flat_map(|name| FAMILIES.map(|family| (name, family)));
    lookups.flat_map(|(name, it)| cluster.must(addresses(cluster, from, name, it))).collect()
}

/// Asserts that each of these tasks is served, or that each is refused, at every address.
fn expect(cluster: &Cluster, callers: &[Task], targets: &[IpAddr], is_served: bool) {
    for (caller, to) in callers.iter().flat_map(|it| targets.iter().map(move |to| (it, *to))) {
        if is_served {
            cluster.must(at(caller, to, 4));
        } else {
            let connected = cluster.must(caller.inside(|| connects((to, PORT).into())));
            assert!(!connected, "{} on {} has reached {to}", caller.name, caller.host);
        }
    }
}

fn update(cluster: &Cluster, service: &str, flags: &[&str]) {
    cluster.shoal(&[&["service", "update", "--quiet"], flags, &[service]].concat());
}

/// The accepted, denied and only logged calls of one row of `shoal flows --summary`.
fn counts(cluster: &Cluster, row: [&str; 3]) -> [u64; 3] {
    let rows =
        cluster.must(cluster.lab.shoal_json("n1", &["flows", "--summary", "--format", "json"]));
    let is_meant = |it: &&Value| ["Caller", "Destination", "Port"].map(|key| &it[key]) == row;
    let found = cluster.must(rows.iter().find(is_meant).with_context(|| format!("{rows:#?}")));
    ["Accepted", "Denied", "WouldDeny"].map(|key| found[key].as_u64().expect("it is a count"))
}

/// The exit code and the output of `shoal doctor FROM TO`.
fn doctor(cluster: &Cluster, from: &str, to: &str) -> (Option<i32>, String) {
    let output = cluster.must(cluster.lab.shoal_output("n1", &["doctor", from, to]));
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Both ends of a connection, the caller's first.
struct Connection([TcpStream; 2]);

impl Connection {
    fn open(caller: &Task, to: SocketAddr, listener: &TcpListener) -> Result<Self> {
        let client = caller.inside(|| Ok(TcpStream::connect_timeout(&to, IO_TIMEOUT)?))?;
        let ends = [client, listener.accept()?.0];
        ends.iter().try_for_each(|end| end.set_read_timeout(Some(IO_TIMEOUT)))?;
        Ok(Self(ends))
    }

    /// Sends so many bytes from one end, and reads them at the other.
    fn carries(&self, from: usize, bytes: usize) -> Result<()> {
        std::thread::scope(|scope| {
            scope.spawn(|| (&self.0[from]).write_all(&vec![7; bytes]));
            Ok((&self.0[1 - from]).read_exact(&mut vec![0; bytes])?)
        })
    }

    /// Fails unless what one end sends now resets the connection instead of arriving.
    fn ends_when_used_by(&self, from: usize) -> Result<()> {
        let (mut sender, mut receiver) = (&self.0[from], &self.0[1 - from]);
        match sender.write_all(b"late").and_then(|()| sender.read(&mut [0])) {
            Err(error) if error.kind() == ErrorKind::ConnectionReset => {}
            other => bail!("end {from} of {sender:?} got {other:?} instead of a reset"),
        }
        receiver.set_nonblocking(true)?;
        ensure!(receiver.read(&mut [0]).is_err(), "data has arrived at {receiver:?}");
        Ok(())
    }
}

#[test]
fn only_the_named_callers_reach_a_service_by_any_of_its_addresses() {
    needs_root!();
    let cluster = Cluster::up_with("pa", 1, 1);
    cluster.shoal(&["network", "create", "--ipv6", "back"]);
    let [friends, strangers] = ["friend", "stranger"].map(|name| shells(&cluster, name, "back"));
    let closed = ["--network", "back", "--allow", "friend:80, friend:80/udp"];
    let first = cluster.responders("db", &[&closed[..], &["--mode", "global"]].concat());
    cluster.responders(
        "rr",
        &[&closed[..], &["--endpoint-mode", "dnsrr", "-p", "mode=host,published=8080,target=80"]]
            .concat(),
    );
    let server = cluster.must(cluster.lab.nginx(CLIENT, PORT));
    let backend = format!("{}:{PORT}", cluster.lab.addr(CLIENT));
    let create = ["service", "create", "--quiet", "--name", "old", "--backend", &backend];
    cluster.shoal(&[&create[..], &closed].concat());
    let [db, rr] = ["db", "rr"].map(|name| all_addresses(&cluster, &friends[0], name));
    assert_eq!(db.len(), 6, "{db:?}");
    let old = FAMILIES.map(|it| cluster.must(addresses(&cluster, &friends[0], "old", it)));
    let targets = Vec::from_iter(db.iter().chain(&rr).chain(old.iter().flatten()).copied());
    expect(&cluster, &friends, &targets, true);
    expect(&cluster, &strangers, &targets, false);
    drop(server);
    assert_eq!(counts(&cluster, ["friend", "old", "80/tcp"]), [16, 0, 0]);
    for (callers, is_served) in [(&friends, true), (&strangers, false)] {
        for to in [db[0], db[5]] {
            let answered = cluster.must(callers[0].inside(|| answers_datagram((to, PORT).into())));
            assert_eq!(answered, is_served, "{to} from {}", callers[0].name);
        }
    }
    // A policy does not apply to published ports.
    assert_eq!(cluster.answering(&tasks(&cluster, "rr")[0].host, 8080, 2).len(), 1);

    // Responses reach a closed service, whatever it has asked with.
    cluster.responders("open", &["--network", "back", "--mode", "global"]);
    let open = all_addresses(&cluster, &friends[0], "open");
    expect(&cluster, &first, &open, true);
    for to in open {
        assert!(cluster.must(first[0].inside(|| answers_datagram((to, PORT).into()))), "{to}");
        cluster.must(first[0].inside(|| ping_with(to, 5_000)));
    }

    // Ping needs a rule without a port.
    assert!(friends[0].inside(|| ping(db[2])).is_err());
    update(&cluster, "db", &["--allow-add", "stranger"]);
    cluster.must(strangers[0].inside(|| ping(db[2])));
    expect(&cluster, &strangers, &db, true);
    update(&cluster, "db", &["--allow-rm", "stranger"]);
    expect(&cluster, &strangers, &db, false);
    assert_eq!(tasks(&cluster, "db"), first, "a policy restarts no task");

    let (code, text) = doctor(&cluster, "friend", "db:80");
    assert!(code == Some(0) && text.contains("its rule friend:80 allows friend"), "{text}");
    let (code, text) = doctor(&cluster, "stranger", "db:80");
    assert!(code == Some(1) && text.contains("--allow-add stranger:80 db"), "{text}");
    // Each of the two friends has made four requests to each of the six addresses.
    assert_eq!(counts(&cluster, ["friend", "db", "80/tcp"]), [48, 0, 0]);
    assert_eq!(counts(&cluster, ["stranger", "db", "80/tcp"]), [48, 24, 0]);

    update(&cluster, "db", &["--policy-mode", "log"]);
    expect(&cluster, &strangers[..1], &db[..1], true);
    assert_eq!(counts(&cluster, ["stranger", "db", "80/tcp"]), [52, 24, 4]);
}

#[test]
fn a_change_ends_exactly_the_connections_that_it_forbids() {
    needs_root!();
    let cluster = Cluster::up_with("pc", 1, 1);
    cluster.shoal(&["network", "create", "--ipv6", "back"]);
    let [friends, strangers] = ["friend", "stranger"].map(|name| shells(&cluster, name, "back"));
    let db = cluster.shells("db", &["--network", "back"]).remove(0);
    let listen =
        |task: &Task| cluster.must(task.inside(|| Ok(TcpListener::bind(("::", OTHER_PORT))?)));
    let open = |caller: &Task, to: IpAddr, listener: &TcpListener| {
        let connection = cluster.must(Connection::open(caller, (to, OTHER_PORT).into(), listener));
        // So much data takes the tunnel bypass.
        cluster.must((0..2).try_for_each(|from| connection.carries(from, 4 << 20)));
        connection
    };
    let (listener, targets) = (listen(&db), all_addresses(&cluster, &db, "db"));
    let open_all = |callers: &[Task]| {
        let pairs = callers.iter().flat_map(|it| targets.iter().map(move |to| (it, *to)));
        Vec::from_iter(pairs.map(|(caller, to)| open(caller, to, &listener)))
    };
    let (mut kept, ended) = (open_all(&friends), [open_all(&strangers), open_all(&strangers)]);
    // The service's own calls go on, also those to a service that may no longer call it.
    let peer = cluster.shells("peer", &["--network", "back"]).remove(0);
    let of_peer = listen(&peer);
    kept.extend(all_addresses(&cluster, &db, "peer").into_iter().map(|to| open(&db, to, &of_peer)));

    update(&cluster, "db", &["--allow", &format!("friend:{OTHER_PORT}")]);
    for (from, connections) in ended.iter().enumerate() {
        cluster.must(connections.iter().try_for_each(|it| it.ends_when_used_by(from)));
        cluster.must(kept.iter().try_for_each(|it| it.carries(from, 1 << 20)));
    }
}

#[test]
fn a_policy_holds_while_tasks_are_replaced_and_daemons_are_down() {
    needs_root!();
    let cluster = Cluster::up_with("pr", 1, 1);
    cluster.shoal(&["network", "create", "--ipv6", "back"]);
    let [friends, strangers] = ["friend", "stranger"].map(|name| shells(&cluster, name, "back"));
    let flags = ["--network", "back", "--mode", "global", "--allow", "friend:80"];
    cluster.responders("db", &flags);
    // The stranger tries the addresses that the next tasks will get, before they start.
    let before = all_addresses(&cluster, &friends[0], "db");
    let IpAddr::V4(first) = before[0] else { panic!("IPv4 is looked up first") };
    let next = Vec::from_iter((0..24).map(|it| Ipv4Addr::from(first.to_bits() + it)));
    std::thread::scope(|scope| {
        let replacing = scope.spawn(|| update(&cluster, "db", &["--force"]));
        while !replacing.is_finished() {
            let reaches = |to: &&Ipv4Addr| {
                TcpStream::connect_timeout(&(**to, PORT).into(), Duration::from_millis(3)).is_ok()
            };
            for stranger in &strangers {
                let reached = cluster.must(stranger.inside(|| Ok(next.iter().find(reaches))));
                assert_eq!(reached, None, "from {}", stranger.host);
            }
        }
    });
    let db = all_addresses(&cluster, &friends[0], "db");
    assert!(db[2..4].iter().all(|it| next.iter().any(|next| next == it)), "{db:?} were not tried");

    update(&cluster, "friend", &["--force"]);
    let friends = tasks(&cluster, "friend");
    let holds = || {
        expect(&cluster, &friends, &db, true);
        expect(&cluster, &strangers, &db, false);
    };
    holds();
    let accepted = counts(&cluster, ["friend", "db", "80/tcp"]);
    assert_eq!(accepted, [48, 0, 0], "no call of a new friend was refused");
    cluster.must(cluster.lab.kill("n1").and_then(|()| cluster.lab.kill("n2")));
    holds();
    for to in &db {
        assert!(!cluster.must(strangers[0].inside(|| connects((*to, OTHER_PORT).into()))));
    }
    // The worker starts while no manager can tell it the rules.
    cluster.must(cluster.lab.start("n2"));
    holds();
    cluster.must(cluster.lab.start("n1"));
    holds();
    cluster
        .wait("all nodes to report", 30, || cluster.lab.shoal("n1", &["policy", "suggest", "db"]));
    assert_eq!(counts(&cluster, ["stranger", "db", "7000/tcp"]), [0, 6, 0], "during the outage");
}
