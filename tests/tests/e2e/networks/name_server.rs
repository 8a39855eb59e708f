//! The name server outlives daemons, is replaced without a lost query, and ends with its tasks.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, TryRecvError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::tasks::Task;
use shoal_tests::needs_root;

use super::tasks;

const SERVER: &str = "127.0.0.11:53";
/// After this long, the C library asks again.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Asks for a name's address by UDP and by TCP, once each: a retry would hide a lost query.
fn resolve(name: &str) -> Result<()> {
    let header = [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, u8::try_from(name.len())?];
    let query = [&header, name.as_bytes(), &[0, 0, 1, 0, 1]].concat();
    let (mut by_udp, mut by_tcp) = ([0; 512], [0; 14]);
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect(SERVER)?;
    socket.send(&query)?;
    socket.recv(&mut by_udp).context("by UDP")?;
    let mut stream = TcpStream::connect(SERVER).context("by TCP")?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(&[&u16::try_from(query.len())?.to_be_bytes(), &query[..]].concat())?;
    stream.read_exact(&mut by_tcp).context("by TCP")?;
    for header in [&by_udp[..12], &by_tcp[2..]] {
        let (code, answers) = (header[3] & 0xf, header[7]);
        ensure!((code, answers) == (0, 1), "{name}: code {code} with {answers} answers");
    }
    Ok(())
}

/// Does the work while the task asks for `web` without a pause, and fails if a query does. The work
/// gets a function that waits for more answers.
fn while_asking(cluster: &Cluster, task: &Task, work: impl FnOnce(&dyn Fn())) {
    let answered = &AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let (working, is_over) = mpsc::channel::<()>();
        let asking = scope.spawn(move || {
            task.inside(move || {
                while is_over.try_recv() == Err(TryRecvError::Empty) {
                    resolve("web")?;
                    answered.fetch_add(1, Ordering::Relaxed);
                }
                Ok(())
            })
        });
        work(&|| {
            let enough = answered.load(Ordering::Relaxed) + 50;
            cluster.wait("more answers", 20, || {
                ensure!(answered.load(Ordering::Relaxed) >= enough || asking.is_finished(), "few");
                Ok(())
            });
        });
        drop(working);
        cluster.must(asking.join().unwrap());
    });
}

/// Waits until the host has one name server, and not the former one.
fn next_server(cluster: &Cluster, host: &str, former: i32) -> i32 {
    cluster.wait("a new name server alone", 30, || {
        let servers = cluster.lab.name_servers(host);
        ensure!(servers.len() == 1 && servers[0] != former, "{servers:?} run");
        Ok(servers[0])
    })
}

fn no_server(cluster: &Cluster, host: &str) {
    cluster.wait("the name server to exit", 20, || {
        let servers = cluster.lab.name_servers(host);
        ensure!(servers.is_empty(), "{servers:?} run");
        Ok(())
    });
}

/// Creates a service without tasks, and waits until the task finds it.
fn learns(cluster: &Cluster, task: &Task, name: &str) {
    let create = ["service", "create", "--detach", "--replicas", "0", "--network", "back"];
    cluster.shoal(&[&create[..], &["--name", name, "rootfs:/", "true"]].concat());
    cluster.wait("a new name to resolve", 30, || task.inside(|| resolve(name)));
}

/// * `cluster` - of one node.
pub fn check(cluster: &Cluster, image: &str, binary: &str) {
    let lab = &cluster.lab;
    cluster.shoal(&["network", "create", "back"]);
    let create = ["service", "create", "--quiet", "--name", "web", "--update-monitor", "0s"];
    cluster.shoal(&[&create[..], &["--network", "back", image, binary, "responder"]].concat());
    let task = tasks(cluster, "web").remove(0);
    let mut server = next_server(cluster, "n1", 0);
    while_asking(cluster, &task, |answers| {
        for signal in [Signal::SIGTERM, Signal::SIGKILL] {
            cluster.must(lab.stop("n1", signal));
            answers();
            cluster.must(lab.start("n1"));
            server = next_server(cluster, "n1", server);
            answers();
        }
        cluster.wait("a leader", 30, || lab.shoal("n1", &["update", "--autolock=true"]));
        let key = cluster.shoal(&["unlock-key", "-q"]);
        // It seals its keys when it hears of the change.
        cluster.wait("the manager to come back locked", 60, || {
            lab.stop("n1", Signal::SIGTERM)?;
            lab.start("n1")?;
            let info = lab.shoal_json("n1", &["info", "--format", "json"])?;
            ensure!(info[0]["Swarm"]["LocalNodeState"] == "locked", "it is not locked");
            Ok(())
        });
        answers();
        cluster.must(lab.shoal_with_input("n1", &["unlock"], key.trim()));
        cluster.wait("a leader", 30, || lab.shoal("n1", &["node", "ls"]));
        learns(cluster, &task, "late");
        next_server(cluster, "n1", server);
        answers();
    });
    assert_eq!(lab.tasks(), [task], "the same task runs");
    cluster.shoal(&["service", "rm", "web"]);
    no_server(cluster, "n1");
}

#[test]
fn no_query_fails_while_the_daemon_is_restarted_killed_or_locked() {
    needs_root!();
    let cluster = Cluster::up("nu", 1);
    let (image, binary) = cluster.must(cluster.lab.image());
    check(&cluster, &image, &binary);
}

#[test]
fn a_daemon_that_knows_no_names_leaves_its_tasks_to_the_former_server() {
    needs_root!();
    let cluster = Cluster::up_with("nf", 1, 1);
    let lab = &cluster.lab;
    cluster.shoal(&["network", "create", "back"]);
    let flags = ["--network", "back", "--constraint", "node.hostname==n2"];
    let task = cluster.shells("web", &flags).remove(0);
    let former = next_server(&cluster, "n2", 0);
    while_asking(&cluster, &task, |answers| {
        cluster.must(lab.stop("n1", Signal::SIGTERM));
        cluster.must(lab.stop("n2", Signal::SIGTERM));
        // As after an upgrade that begins with empty maps.
        fs::remove_file(lab.state_dir("n2").join("routes.pb")).unwrap();
        cluster.must(lab.start("n2"));
        cluster.wait("a second name server", 30, || {
            ensure!(lab.name_servers("n2").len() == 2, "there is none");
            Ok(())
        });
        answers();
        cluster.must(lab.start("n1"));
        next_server(&cluster, "n2", former);
        answers();
    });
}

#[test]
fn a_downgrade_to_a_former_release_ends_the_name_server_and_no_query_fails() {
    needs_root!();
    let Some(release) = crate::update::former_release() else { return };
    let mut cluster = Cluster::up_with("nd", 1, 1);
    cluster.shoal(&["network", "create", "back"]);
    let flags = ["--network", "back", "--constraint", "node.hostname==n2"];
    let task = cluster.shells("web", &flags).remove(0);
    let server = next_server(&cluster, "n2", 0);
    cluster.lab.run_binary(release);
    while_asking(&cluster, &task, |answers| {
        cluster.must(cluster.lab.stop("n2", Signal::SIGTERM));
        cluster.must(cluster.lab.start("n2"));
        next_server(&cluster, "n2", server);
        answers();
        learns(&cluster, &task, "late");
    });
}

#[test]
fn a_name_server_that_crashes_is_replaced_and_none_outlives_its_tasks() {
    needs_root!();
    let cluster = Cluster::up("nx", 1);
    let lab = &cluster.lab;
    cluster.shoal(&["network", "create", "back"]);
    let flags = ["--network", "back", "--restart-delay", "1s", "--stop-grace-period", "1s"];
    let task = cluster.shells("web", &flags).remove(0);
    cluster.must(task.inside(|| resolve("web")));
    let first = next_server(&cluster, "n1", 0);
    let status = fs::read_to_string(format!("/proc/{first}/status")).unwrap();
    for line in ["Uid:\t65534\t65534\t65534\t65534", "CapPrm:\t0000000000000000"] {
        assert!(status.contains(line), "{status}");
    }
    kill(Pid::from_raw(first), Signal::SIGKILL).unwrap();
    cluster.must(task.inside(|| resolve("web")));
    let second = next_server(&cluster, "n1", first);

    // A task without a name server is also what releases before 0.3.0 leave.
    cluster.must(lab.kill("n1"));
    kill(Pid::from_raw(second), Signal::SIGKILL).unwrap();
    no_server(&cluster, "n1");
    cluster.must(lab.start("n1"));
    cluster.wait("the task to be answered again", 30, || task.inside(|| resolve("web")));

    // The task that the daemon has adopted, then one that it has started.
    for _ in 0..2 {
        cluster.must(lab.kill("n1"));
        cluster.must(lab.kill_task(&tasks(&cluster, "web")[0]));
        no_server(&cluster, "n1");
        cluster.must(lab.start("n1"));
        cluster.wait("a new task to be answered", 30, || {
            // A container that has not been released yet would exit with its daemon.
            let task = lab.tasks().pop().context("none runs")?;
            let state = ["task", "inspect", "--format", "{{.Status.State}}", &task.id];
            ensure!(lab.shoal("n1", &state)?.trim() == "running");
            task.inside(|| resolve("web"))
        });
    }
    cluster.shoal(&["leave", "--force"]);
    no_server(&cluster, "n1");
}

#[test]
fn a_restart_replaces_the_server_of_a_starting_task_even_if_it_hangs() {
    needs_root!();
    let cluster = Cluster::up("nhg", 1);
    let lab = &cluster.lab;
    cluster.shoal(&["network", "create", "back"]);
    let create = "service create --detach --name web --network back --health-cmd false \
                  --health-start-period 1h --stop-grace-period 1s";
    let create: Vec<_> = create.split_whitespace().collect();
    cluster.shoal(&[&create[..], &[lab.image_of_tools(), "sleep", "1d"]].concat());
    let task = cluster.wait("the task to start", 30, || {
        let listed = lab.shoal("n1", &["service", "ps", "web"])?;
        ensure!(listed.to_lowercase().contains("starting"), "{listed}");
        lab.tasks().pop().context("none runs")
    });
    let mut server = next_server(&cluster, "n1", 0);
    for (name, hangs) in [("late", false), ("later", true)] {
        cluster.must(lab.stop("n1", Signal::SIGTERM));
        if hangs {
            kill(Pid::from_raw(server), Signal::SIGSTOP).unwrap();
        }
        cluster.must(lab.start("n1"));
        server = next_server(&cluster, "n1", server);
        cluster.wait("a leader", 30, || lab.shoal("n1", &["node", "ls"]));
        learns(&cluster, &task, name);
    }
}

#[test]
fn a_server_that_hangs_is_replaced_and_one_whose_daemon_hangs_is_not() {
    needs_root!();
    let cluster = Cluster::up("nwd", 1);
    let lab = &cluster.lab;
    cluster.shoal(&["network", "create", "back"]);
    let task = cluster.shells("web", &["--network", "back"]).remove(0);
    cluster.must(task.inside(|| resolve("web")));
    let first = next_server(&cluster, "n1", 0);
    kill(Pid::from_raw(first), Signal::SIGSTOP).unwrap();
    let second = next_server(&cluster, "n1", first);
    learns(&cluster, &task, "late");

    // A daemon that dies with unread heartbeats resets the channel instead of closing it.
    let answers_for = |seconds| {
        let until = Instant::now() + Duration::from_secs(seconds);
        while Instant::now() < until {
            cluster.must(task.inside(|| resolve("web")));
        }
        assert_eq!(lab.name_servers("n1"), [second]);
    };
    let daemon = Pid::from_raw(lab.daemon_pid("n1").unwrap());
    kill(daemon, Signal::SIGSTOP).unwrap();
    answers_for(6);
    kill(daemon, Signal::SIGCONT).unwrap();
    answers_for(2);
    kill(daemon, Signal::SIGSTOP).unwrap();
    answers_for(2);
    cluster.must(lab.kill("n1"));
    answers_for(2);
}

#[test]
fn a_dns_server_that_is_a_service_resolves_external_names() {
    needs_root!();
    let cluster = Cluster::up_with("nd", 1, 1);
    cluster.shoal(&["network", "create", "back"]);
    let server = cluster.shells("dns", &["--network", "back"]).remove(0);
    let socket = cluster.must(server.inside(|| Ok(UdpSocket::bind("0.0.0.0:53")?)));
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((_, client)) = socket.recv_from(&mut query) {
            let header = [0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0];
            let question = &query[12..12 + 1 + usize::from(query[12]) + 5];
            let record = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4, 192, 0, 2, 1];
            let _ = socket.send_to(&[&query[..2], &header, question, &record].concat(), client);
        }
    });
    // The gateway has the network's first address, and the service's virtual IP the second.
    let client = cluster.shells("app", &["--network", "back", "--dns", "10.0.1.2"]).remove(0);
    cluster.must(client.inside(|| resolve("outside")));
    let before = next_server(&cluster, "n1", 0);
    cluster.must(cluster.lab.stop("n1", Signal::SIGKILL).and_then(|()| cluster.lab.start("n1")));
    next_server(&cluster, "n1", before);
    cluster.must(client.inside(|| resolve("outside")));
}
