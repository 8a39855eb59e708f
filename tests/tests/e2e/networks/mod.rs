//! Services' own networks: tasks find each other by name and talk across hosts, and nobody else
//! does.

mod corners;
pub mod name_server;
mod names;
mod policy;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::net::{IpAddr, SocketAddr, SocketAddrV4, TcpStream};
use std::os::fd::AsRawFd as _;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail, ensure};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrIn, sockopt};
use nix::sys::time::{TimeVal, TimeValLike as _};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::TIMEOUT;
use shoal_tests::lab::http;
use shoal_tests::lab::ping::{ping, ping_with};
use shoal_tests::lab::tasks::Task;
use shoal_tests::needs_root;

const PORT: u16 = 80;

/// A service of responders that publishes nothing.
fn create(cluster: &Cluster, name: &str, flags: &[&str]) {
    create_at(cluster, name, flags, PORT);
}

fn create_at(cluster: &Cluster, name: &str, flags: &[&str], port: u16) {
    let (image, binary) = cluster.must(cluster.lab.image());
    let port = port.to_string();
    let create = ["service", "create", "--quiet", "--name", name, "--update-monitor", "0s"];
    let task = [&image, &binary, "responder", "--port", &port];
    cluster.shoal(&[create.as_slice(), flags, &task].concat());
}

/// A task on each host with the machine's own tools, to ask from.
fn shells(cluster: &Cluster, name: &str, network: &str) -> Vec<Task> {
    cluster.shells(name, &["--mode", "global", "--network", network])
}

fn tasks(cluster: &Cluster, service: &str) -> Vec<Task> {
    let mut tasks = cluster.lab.tasks();
    tasks.retain(|task| task.name.split('.').next() == Some(service));
    assert!(!tasks.is_empty(), "{service} has no tasks");
    tasks
}

/// `getent`'s databases of addresses by both versions of IP.
const FAMILIES: [&str; 2] = ["ahostsv4", "ahostsv6"];

/// The addresses of a family that a name has in a task.
fn addresses(cluster: &Cluster, task: &Task, name: &str, family: &str) -> Result<BTreeSet<IpAddr>> {
    let text = cluster.lab.run_in(task, &["getent", family, name])?;
    let first = |line: &str| line.split_whitespace().next().unwrap_or_default().parse();
    Ok(text.lines().map(first).collect::<Result<_, _>>()?)
}

/// Who answers a number of requests from a task to an address, each on a new connection.
fn at(task: &Task, to: IpAddr, times: usize) -> Result<BTreeSet<String>> {
    // On a busy machine a first packet may come late, and the second try takes a second.
    let ask = |_| Ok(http::ask(SocketAddr::new(to, PORT), 2 * TIMEOUT)?.task);
    let answers = task.inside(|| (0..times).map(ask).collect());
    answers.with_context(|| format!("{to} from {} on {}", task.name, task.host))
}

/// The same to a name.
fn answering(cluster: &Cluster, task: &Task, host: &str, times: usize) -> Result<BTreeSet<String>> {
    let url = format!("http://{host}:{PORT}/");
    let mut answering = BTreeSet::new();
    for _ in 0..times {
        let body = cluster.lab.run_in(task, &["curl", "-sS", "--max-time", "2", &url])?;
        answering.insert(http::parse_answer(&body)?.task);
    }
    Ok(answering)
}

/// Who answers a request from this port, whose connection the task ends.
fn from_port(port: u16, to: IpAddr) -> Result<String> {
    let IpAddr::V4(to) = to else { bail!("{to} is no IPv4 address") };
    let kind = (AddressFamily::Inet, SockType::Stream);
    let socket = socket::socket(kind.0, kind.1, SockFlag::SOCK_CLOEXEC, None)?;
    socket::setsockopt(&socket, sockopt::ReuseAddr, &true)?;
    socket::bind(socket.as_raw_fd(), &SockaddrIn::new(0, 0, 0, 0, port))?;
    // Whose first packet meets TIME-WAIT sends it again after a second.
    socket::setsockopt(&socket, sockopt::SendTimeout, &TimeVal::seconds(10))?;
    let to = SockaddrIn::from(SocketAddrV4::new(to, PORT));
    socket::connect(socket.as_raw_fd(), &to).with_context(|| format!("{to} from port {port}"))?;
    let mut stream = TcpStream::from(socket);
    let answer = http::get_on(&mut stream, "/", 2 * TIMEOUT, false)?;
    ensure!(stream.read(&mut [0])? == 0, "more than an answer");
    Ok(http::parse_answer(&answer)?.task)
}

fn names(service: &str, count: usize) -> BTreeSet<String> {
    (1..=count).map(|slot| format!("{service}.{slot}")).collect()
}

#[test]
fn tasks_find_a_service_by_its_name_and_reach_all_of_it_from_every_host() {
    needs_root!();
    let cluster = Cluster::up("nw", 3);
    let subnets = ["--subnet", "10.1.0.0/24", "--subnet", "fd00:1::/64"];
    cluster.shoal(&[&["network", "create", "--ipv6"], &subnets[..], &["back"]].concat());
    let flags = ["--replicas", "4", "--network", "name=back,alias=store"];
    create(&cluster, "db", &[&flags[..], &["--hostname", "db-{{.Task.Slot}}"]].concat());
    let shells = shells(&cluster, "shell", "back");
    for (shell, family) in shells.iter().flat_map(|shell| FAMILIES.map(|family| (shell, family))) {
        let of = |name: &str| cluster.must(addresses(&cluster, shell, name, family));
        let own = of("db");
        assert_eq!((own.len(), &of("store")), (1, &own), "on {}", shell.host);
        assert_eq!(of("db.back"), own);
        let each = of("tasks.db");
        assert!(each.len() == 4 && each.is_disjoint(&own), "{each:?}, {own:?}");
        for address in own {
            let found = cluster.must(at(shell, address, 80));
            assert_eq!(found, names("db", 4), "{address} from {}", shell.host);
        }
        for address in each {
            assert_eq!(cluster.must(at(shell, address, 3)).len(), 1, "{address} is one task's");
        }
    }
    let found = cluster.must(answering(&cluster, &shells[0], "db", 80));
    assert_eq!(found, names("db", 4), "by its name");
    // Each task by the host name that it was given, wherever it runs.
    for (shell, slot) in shells.iter().flat_map(|shell| (1..=4).map(move |slot| (shell, slot))) {
        let found = cluster.must(answering(&cluster, shell, &format!("db-{slot}"), 1));
        assert_eq!(found, [format!("db.{slot}")].into(), "from {}", shell.host);
    }
    // Whoever asked the service may ask the same task itself from the same port, right away.
    // The ports are none that the kernel gives, nor alternates: those may be taken.
    for shell in &shells {
        let own = *cluster.must(addresses(&cluster, shell, "db", FAMILIES[0])).first().unwrap();
        let each = cluster.must(addresses(&cluster, shell, "tasks.db", FAMILIES[0]));
        cluster.must(shell.inside(|| {
            let task =
                |address| Ok((http::ask(SocketAddr::new(address, PORT), TIMEOUT)?.task, address));
            let each: BTreeMap<String, IpAddr> =
                each.into_iter().map(task).collect::<Result<_>>()?;
            (61_000..61_016).try_for_each(|port| {
                let task = from_port(port, own)?;
                ensure!(from_port(port, each[&task])? == task, "another task answered");
                Ok(())
            })
        }));
    }
    // A task of the service reaches every one of them by the service's address, itself too.
    for family in FAMILIES {
        let own = cluster.must(addresses(&cluster, &shells[0], "db", family));
        let own = *own.first().expect("it has one");
        for task in tasks(&cluster, "db") {
            let found = cluster.must(at(&task, own, 80));
            assert_eq!(found, names("db", 4), "{own} from {}", task.name);
            cluster.must(task.inside(|| ping(own)).context("ping"));
            cluster.must(task.inside(|| ping_with(own, 5_000)).context("fragmented ping"));
        }
    }
    cluster.must(cluster.lab.check_checksums());
}

#[test]
fn a_network_with_ipv6_gives_addresses_and_names_of_both_kinds() {
    needs_root!();
    let cluster = Cluster::up("n6", 2);
    let subnets = ["--subnet", "10.1.0.0/24", "--subnet", "fd00:1::/64"];
    let mtu = ["-o", "com.docker.network.driver.mtu=1400", "back"];
    cluster.shoal(&[&["network", "create", "--ipv6"], &subnets[..], &mtu].concat());
    create(&cluster, "db", &["--replicas", "2", "--network", "back"]);
    let shell = &shells(&cluster, "shell", "back")[0];
    let of = |name: &str, family| cluster.must(addresses(&cluster, shell, name, family));
    for name in ["db", "tasks.db"] {
        let beside = |address: IpAddr| {
            let IpAddr::V4(address) = address else { panic!("{address} is of the other family") };
            let [a, b, c, d] = address.octets();
            IpAddr::from([0xfd, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, a, b, c, d])
        };
        let expected: BTreeSet<_> = of(name, FAMILIES[0]).into_iter().map(beside).collect();
        assert_eq!(of(name, FAMILIES[1]), expected, "{name}");
    }
    // Who serves names itself asks for them all the same.
    create_at(&cluster, "dns", &["--network", "back"], 53);
    let server = &tasks(&cluster, "dns")[0];
    assert_eq!(cluster.must(addresses(&cluster, server, "db", FAMILIES[0])), of("db", FAMILIES[0]));
    for task in tasks(&cluster, "db") {
        let own = cluster.must(cluster.lab.run_in(&task, &["ip", "-o", "addr"]));
        assert!(own.contains("fd00:1::a01:"), "{} has {own}", task.name);
        let link = cluster.must(cluster.lab.run_in(&task, &["ip", "link", "show", "eth0"]));
        assert!(link.contains("mtu 1350 "), "50 bytes are the tunnel's: {link}");
    }
    let inspect = ["network", "inspect", "--verbose", "--format", "json", "back"];
    let network = cluster.must(cluster.lab.shoal_json("n2", &inspect)).remove(0);
    let database = &network["Services"]["db"];
    assert_eq!(database["Tasks"].as_array().map(Vec::len), Some(2), "{network}");
    let own = of("db", FAMILIES[0]).first().map(ToString::to_string);
    assert_eq!(own.as_deref(), database["VIP"].as_str());
    assert_eq!(network["Peers"].as_array().map(Vec::len), Some(2), "{network}");
}

#[test]
fn the_doctor_names_a_node_that_is_down_and_one_whose_uplink_carries_less() {
    needs_root!();
    let cluster = Cluster::up_with("nd", 1, 1);
    let doctor = |code: i32, text: &str| -> Result<()> {
        let output = cluster.lab.shoal_output("n1", &["network", "doctor"])?;
        let printed = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.code() == Some(code) && printed.contains(text), "{output:?}");
        Ok(())
    };
    cluster.must(doctor(0, "data plane is in sync"));
    cluster.must(cluster.lab.kill("n2"));
    cluster.wait("n2 to be missed", 15, || doctor(1, "is unknown: no heartbeat, but the host"));
    cluster.must(cluster.lab.cut("n2"));
    cluster.wait("its host to be missed", 25, || doctor(1, "is down"));
    cluster.must(cluster.lab.heal("n2"));
    cluster.must(cluster.lab.run("n2", &["ip", "link", "set", "eth0", "mtu", "1400"]));
    cluster.must(cluster.lab.start("n2"));
    cluster.wait("its uplink to be found", 15, || doctor(1, "MTU is 1400"));
}

/// Kills a task of `db` again and again, and looks how long it takes from when its node knows of
/// its end until another node's names are without it, and from the start of its replacement until
/// they have that.
fn follow_tasks(cluster: &Cluster, watchers: &[Task]) {
    const PROMISED: Duration = Duration::from_millis(100);
    let known = |id: &str| -> Result<Duration> {
        let text = cluster.lab.shoal("n1", &["task", "inspect", id])?;
        let tasks: serde_json::Value = serde_json::from_str(&text)?;
        let at = tasks[0]["Status"]["Timestamp"].as_str().context("no time of its status")?;
        let nanos = cluster.lab.run("n1", &["date", "--date", at, "+%s%N"])?;
        Ok(Duration::from_nanos(nanos.trim().parse()?))
    };
    for _ in 0..5 {
        let old = tasks(cluster, "db");
        let victim = &old[0];
        let watcher = watchers.iter().find(|watcher| watcher.host != victim.host);
        let watcher = watcher.expect("each host has one");
        // Each look takes some processes of its own: what they cost is how busy the machine is.
        let mut look = Duration::ZERO;
        let mut until = |count: usize| {
            cluster.wait("the names to follow", 20, || {
                let begun = Instant::now();
                let found = addresses(cluster, watcher, "db", FAMILIES[0])?.len();
                look = look.max(begun.elapsed());
                ensure!(found == count, "{found} addresses");
                Ok(SystemTime::now().duration_since(UNIX_EPOCH)?)
            })
        };
        cluster.must(cluster.lab.kill_task(victim));
        let (gone, back) = (until(1), until(2));
        let now = tasks(cluster, "db");
        let new = now.iter().find(|task| old.iter().all(|other| other.id != task.id));
        let new = new.expect("it was found by its name");
        for (what, task, seen) in [("end", victim, gone), ("start", new, back)] {
            let took = seen.saturating_sub(cluster.must(known(&task.id)));
            println!("names follow a task's {what} after {took:?}; a look takes up to {look:?}");
            assert!(took < PROMISED + 10 * look, "{took:?}, with {look:?} for a look");
        }
    }
}

#[test]
fn a_network_is_closed_to_others_and_its_names_follow_the_tasks() {
    needs_root!();
    let cluster = Cluster::up("ni", 2);
    for network in ["front", "back"] {
        cluster.shoal(&["network", "create", "--ipv6", network]);
    }
    let endpoints = ["--network", "back", "--endpoint-mode", "dnsrr", "--restart-delay", "1s"];
    create(&cluster, "db", &[&["--replicas", "2"], &endpoints[..]].concat());
    let inside = shells(&cluster, "inside", "back");
    let outside = shells(&cluster, "outside", "front");
    for family in FAMILIES {
        let each = cluster.must(addresses(&cluster, &inside[0], "db", family));
        assert_eq!(each.len(), 2, "{each:?}");
        for shell in &outside {
            assert!(addresses(&cluster, shell, "db", family).is_err(), "{} knows db", shell.name);
            for address in &each {
                assert!(at(&inside[1], *address, 1).is_ok(), "{address} is closed to all");
                assert!(at(shell, *address, 1).is_err(), "{address} is open");
            }
        }
    }
    follow_tasks(&cluster, &inside);

    let refused = cluster.lab.shoal("n1", &["network", "rm", "back"]).unwrap_err().to_string();
    assert!(refused.contains("in use by service"), "{refused}");
    cluster.shoal(&["service", "scale", "db=1"]);
    cluster.wait("one address to be left", 10, || {
        let left = addresses(&cluster, &inside[1], "db", FAMILIES[1])?;
        ensure!(left.len() == 1, "{left:?}");
        Ok(())
    });
    cluster.shoal(&["service", "update", "--quiet", "--network-add", "front", "db"]);
    let found = cluster.must(answering(&cluster, &outside[0], "db", 2));
    assert_eq!(found, names("db", 1));
    cluster.shoal(&["service", "rm", "db", "inside"]);
    assert_eq!(cluster.shoal(&["network", "rm", "back"]).trim(), "back");
}
