//! New connections avoid what is dead or cut off, with and without managers.

use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::{Asker, RETRY_TIMEOUT, last_lost_syn};
use shoal_tests::lab::faults::Traffic;
use shoal_tests::lab::{CLIENT, http};
use shoal_tests::{needs_root, real_time};

use super::{PORT, await_log, await_refusal, await_served_by, await_state, create, hosts, state};

/// One manager and so many workers, each with a task of `web`.
fn cluster(letter: &str, workers: usize) -> Cluster {
    let cluster = Cluster::up_with(letter, 1, workers);
    create(&cluster, "web", &["--replicas", &(workers + 1).to_string(), "-p", "8080:80"]);
    let all = cluster.lab.nodes();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    await_served_by(&cluster, "n2", &all);
    cluster
}

/// Cuts a host off under 250 connections a second through another one.
///
/// The measurement needs a lost SYN. Detection takes about 200 ms, and a quarter of the connections
/// go to the victim: at 100 a second, all of them would miss it in one run of 300.
fn traffic_leaves(cluster: &Cluster, victim: &str, through: &str) {
    let asker = Asker::patient(&cluster.lab, &hosts(&[through]), PORT, Duration::from_millis(4));
    cluster.must(cluster.lab.cut(victim));
    let cut = Instant::now();
    await_log(cluster, through, &format!("node {victim} does not respond on the data path"));
    let asks = cluster.must(asker.stop());
    let last = last_lost_syn(&asks, cut);
    let lost = asks.chunks(1).filter_map(|ask| last_lost_syn(ask, cut)).count();
    println!("{lost} SYNs went to {victim}, the last after {last:?}");
    assert!(last.is_some_and(|last| last < Duration::from_millis(500)), "{last:?}");
    let after: Vec<_> = asks.iter().filter(|ask| ask.sent >= cut).collect();
    assert!(after.len() > 250 && after.iter().all(|ask| ask.outcome.is_ok()), "{after:?}");
}

#[test]
fn traffic_leaves_a_dead_host_within_half_a_second_with_and_without_quorum() {
    needs_root!();
    let cluster = cluster("rd", 3);
    traffic_leaves(&cluster, "n4", "n2");
    await_state(&cluster, "n4", "Down");
    await_log(&cluster, "n1", "node n4 is Down: heartbeat failure");
    await_log(&cluster, "n1", "on node n4 is replaced: its node is down");
    cluster.wait("the task to be replaced", 30, || {
        let listed = cluster.lab.shoal("n1", &["service", "ls", "--format", "{{.Replicas}}"])?;
        ensure!(listed.trim() == "4/4", "{listed}");
        Ok(())
    });
    await_served_by(&cluster, "n2", &["n1", "n2", "n3"]);

    // The daemon that decides has restarted since the last manager went.
    cluster.must(cluster.lab.kill("n1"));
    cluster.must(cluster.lab.stop("n2", Signal::SIGTERM));
    super::start(&cluster, "n2");
    await_served_by(&cluster, "n2", &["n1", "n2", "n3"]);
    traffic_leaves(&cluster, "n3", "n2");
    let info = cluster.must(cluster.lab.shoal("n2", &["info"]));
    assert!(
        info.contains(" No Manager Since: 20") && info.contains("Unreachable Nodes: n3, n4\n"),
        "{info}"
    );
}

#[test]
fn two_workers_that_lose_only_each_other_avoid_each_other_and_break_no_connection() {
    needs_root!();
    let cluster = cluster("rp", 2);
    let (lab, tasks) = (&cluster.lab, cluster.lab.tasks());
    let addr = SocketAddr::new(lab.addr("n2").into(), PORT);
    let open = || (0..30).map(|_| TcpStream::connect(addr).unwrap()).collect::<Vec<_>>();
    let nodes = |streams: &mut [TcpStream]| -> Vec<String> {
        let ask = |stream| http::parse_answer(&http::get_on(stream, "/", RETRY_TIMEOUT, true)?);
        streams.iter_mut().map(|stream| cluster.must(ask(stream)).node).collect()
    };
    let mut before = cluster.must(lab.inside(CLIENT, open));
    let served_before = nodes(&mut before);
    assert!(served_before.contains(&"n3".to_owned()));

    cluster.must(lab.block("n2", "n3", Traffic::All));
    await_served_by(&cluster, "n2", &["n1", "n2"]);
    await_served_by(&cluster, "n3", &["n1", "n3"]);
    await_served_by(&cluster, "n1", &["n1", "n2", "n3"]);
    let mut meanwhile = cluster.must(lab.inside(CLIENT, open));
    let served_meanwhile = nodes(&mut meanwhile);

    cluster.must(lab.unblock("n2", "n3"));
    await_served_by(&cluster, "n2", &["n1", "n2", "n3"]);
    assert_eq!((nodes(&mut before), nodes(&mut meanwhile)), (served_before, served_meanwhile));
    assert_eq!(lab.tasks(), tasks);
}

/// The tasks on `n3` get SYNs whose responses are lost, and the retransmissions go to other tasks.
#[test]
fn connections_that_fail_over_in_their_handshake_survive_the_return_of_their_first_task() {
    needs_root!();
    let cluster = cluster("rh", 2);
    let lab = &cluster.lab;
    let addr = SocketAddr::new(lab.addr("n2").into(), PORT);
    let is_suspected = AtomicBool::new(false);
    let connect = || {
        let began = Instant::now();
        (TcpStream::connect_timeout(&addr, RETRY_TIMEOUT).unwrap(), began.elapsed())
    };
    let open = || {
        std::thread::scope(|scope| {
            let mut clients = Vec::new();
            while !is_suspected.load(Ordering::SeqCst) && clients.len() < 500 {
                clients.push(scope.spawn(connect));
                std::thread::sleep(Duration::from_millis(8));
            }
            let opened = clients.into_iter().map(|client| client.join().unwrap());
            let retried = opened.filter(|(_, took)| *took > Duration::from_millis(900));
            retried.map(|(stream, _)| stream).collect::<Vec<_>>()
        })
    };
    // Without other clients, the task on `n3` would be ejected as an outlier for 30 s.
    let others = Asker::start(lab, &hosts(&["n1"]), PORT, Duration::from_millis(4));
    // The SYNs must leave between the block and the suspicion, which are under 500 ms apart.
    let mut streams = real_time::run(|| {
        std::thread::scope(|scope| {
            let clients = scope.spawn(|| lab.inside(CLIENT, open));
            cluster.must(lab.block("n3", "n2", Traffic::DataPath));
            await_log(&cluster, "n2", "node n3 does not respond on the data path");
            is_suspected.store(true, Ordering::SeqCst);
            cluster.must(clients.join().unwrap())
        })
    });
    cluster.must(others.stop());
    assert!(!streams.is_empty(), "no SYN was retransmitted");
    let mut nodes = || -> Vec<_> {
        let ask = |stream| http::parse_answer(&http::get_on(stream, "/", RETRY_TIMEOUT, true)?);
        streams.iter_mut().map(|it| ask(it).map(|it| it.node).map_err(|e| e.to_string())).collect()
    };
    let meanwhile = nodes();
    assert!(meanwhile.iter().all(Result::is_ok), "{meanwhile:?}");

    cluster.must(lab.unblock("n3", "n2"));
    await_served_by(&cluster, "n2", &["n1", "n2", "n3"]);
    assert_eq!(nodes(), meanwhile);
}

#[test]
fn a_node_whose_data_path_is_cut_gets_no_requests_and_its_only_task_is_refused() {
    needs_root!();
    let cluster = cluster("rc", 2);
    create(&cluster, "db", &["--constraint", "node.hostname==n3", "-p", "5432:80"]);
    for other in ["n1", "n2"] {
        cluster.must(cluster.lab.block(other, "n3", Traffic::DataPath));
        cluster.must(cluster.lab.block("n3", other, Traffic::DataPath));
    }
    await_served_by(&cluster, "n1", &["n1", "n2"]);
    await_served_by(&cluster, "n3", &["n3"]);
    await_refusal(&cluster, "n1", 5432);
    assert_eq!(cluster.must(state(&cluster, "n1", "n3")), "Ready");
}

#[test]
fn a_task_that_ends_or_stops_accepting_leaves_all_rings_without_quorum() {
    needs_root!();
    let cluster = cluster("rt", 3);
    let task_on = |host: &str| cluster.lab.tasks().into_iter().find(|it| it.host == host).unwrap();
    cluster.must(cluster.lab.kill("n1"));
    cluster.must(cluster.lab.kill_task(&task_on("n4")));
    for host in ["n2", "n4"] {
        await_served_by(&cluster, host, &["n1", "n2", "n3"]);
    }
    let frozen = Pid::from_raw(task_on("n3").pid);
    kill(frozen, Signal::SIGSTOP).unwrap();
    await_served_by(&cluster, "n2", &["n1", "n2"]);
    await_log(&cluster, "n3", "does not accept connections on port 80");
    kill(frozen, Signal::SIGCONT).unwrap();
    await_served_by(&cluster, "n2", &["n1", "n2", "n3"]);
}

#[test]
fn a_task_that_closes_its_port_is_avoided_and_not_restarted() {
    needs_root!();
    check_closed_port("rl", &[], |_, close| close());
}

#[test]
fn a_port_that_closes_while_the_daemon_is_down_is_noticed_afterwards() {
    needs_root!();
    check_closed_port("r7", &["-p", "8081:81"], |cluster, close| {
        cluster.wait("the open ports to be recorded", 10, || opened_ports_file(cluster));
        cluster.must(cluster.lab.kill("n2"));
        close();
        cluster.must(cluster.lab.start("n2"));
    });
}

#[test]
fn a_closed_port_is_noticed_without_a_record_from_the_last_daemon() {
    needs_root!();
    check_closed_port("r8", &[], |cluster, close| {
        let file = cluster.wait("the open ports to be recorded", 10, || opened_ports_file(cluster));
        cluster.must(cluster.lab.kill("n2"));
        std::fs::remove_file(file).unwrap();
        close();
        cluster.must(cluster.lab.start("n2"));
    });
}

/// That of the task on `n2`.
fn opened_ports_file(cluster: &Cluster) -> Result<PathBuf> {
    let mut tasks = std::fs::read_dir(cluster.lab.state_dir("n2").join("tasks"))?;
    let file = tasks.next().context("no task")??.path().join("opened-ports.json");
    ensure!(file.exists(), "there is no {}", file.display());
    Ok(file)
}

/// Each task listens on 80 and 81.
///
/// * `scenario` - gets a function that closes port 80 of the task on `n2`.
fn check_closed_port(name: &str, options: &[&str], scenario: impl FnOnce(&Cluster, &dyn Fn())) {
    let cluster = Cluster::up_with(name, 1, 1);
    let (_, binary) = cluster.must(cluster.lab.image());
    let create = ["service", "create", "-q", "--name", "web", "--replicas", "2", "-p", "8080:80"];
    let script = "\"$0\" responder --linger 0s & exec \"$0\" responder --linger 0s --port 81";
    let task =
        ["--update-monitor", "0s", cluster.lab.image_of_tools(), "sh", "-c", script, &binary];
    cluster.shoal(&[&create[..], options, &task].concat());
    await_served_by(&cluster, "n1", &["n1", "n2"]);
    let tasks = cluster.lab.tasks();
    let closing = cluster.must(tasks.iter().find(|task| task.host == "n2").context("none on n2"));
    let server = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", closing.pid));
    let server = Pid::from_raw(server.unwrap().trim().parse().unwrap());
    scenario(&cluster, &|| kill(server, Signal::SIGKILL).unwrap());
    await_served_by(&cluster, "n1", &["n1"]);
    cluster.wait("`service ps` to say so", 10, || {
        let listed = cluster.lab.shoal("n1", &["service", "ps", "--no-trunc", "web"])?;
        ensure!(listed.contains("does not accept connections on port 80/tcp"), "{listed}");
        Ok(())
    });
    assert_eq!(cluster.lab.tasks(), tasks);
}
