//! A service whose tasks fail on a signal, and what its clients then see.

use std::time::{Duration, Instant};

use anyhow::ensure;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::Asker;

use super::{PORT, await_served_by, hosts, tasks_stay};

pub(super) const ALL: [&str; 3] = ["n1", "n2", "n3"];

pub(super) const WELL: Signal = Signal::SIGCONT;
pub(super) const STOPPED: Signal = Signal::SIGSTOP;
pub(super) const RESETTING: Signal = Signal::SIGUSR1;
/// It accepts two connections a second.
pub(super) const SLOW: Signal = Signal::SIGUSR2;
pub(super) const HANGING: Signal = Signal::SIGHUP;
/// It responds with status 500.
pub(super) const FAILING: Signal = Signal::SIGINT;
/// Only to `/healthz`.
pub(super) const FAILING_CHECKS: Signal = Signal::SIGALRM;

/// Each request takes `WORK` seconds. `MODE` names the signal that it begins with.
const SERVER: &str = r#"
import json, os, signal, socket, struct, time
mode, held, work = os.getenv("MODE"), [], float(os.getenv("WORK", 0))
for name in "SIGCONT", "SIGUSR1", "SIGUSR2", "SIGHUP", "SIGINT", "SIGALRM":
    signal.signal(signal.Signals[name], lambda *_, name=name: globals().update(mode=name))
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
body = json.dumps({"task": "", "node": os.environ["SHOAL_NODE_NAME"], "client": "0.0.0.0:0"})
server = socket.create_server(("::", 80), backlog=16, family=socket.AF_INET6, dualstack_ipv6=True)
while True:
    try:
        with server.accept()[0] as client:
            client.settimeout(1)
            is_check = b"/healthz" in client.recv(999)
            time.sleep(0.5 if mode == "SIGUSR2" else work)
            status = 500 if mode == "SIGINT" or mode == "SIGALRM" and is_check else 200
            if mode == "SIGHUP":
                held = held[-500:] + [client.dup()]
            elif mode == "SIGUSR1":
                client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            else:
                client.sendall(f"HTTP/1.1 {status} OK\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
    except OSError:
        pass
"#;

/// Three nodes, each with a task of `web`.
pub(super) fn cluster(letter: &str, flags: &str) -> Cluster {
    let cluster = Cluster::up_with(letter, 1, 2);
    let create = "service create --quiet --name web -p 8080:80 --replicas 3 --update-monitor 0s";
    let words = create.split_whitespace().chain(flags.split_whitespace());
    cluster.shoal(&Vec::from_iter(words.chain(["rootfs:/", "python3", "-c", SERVER])));
    await_served_by(&cluster, "n2", &ALL);
    cluster
}

pub(super) fn shoal(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    cluster.lab.shoal("n1", &Vec::from_iter(line.split_whitespace()))
}

/// Sets how the tasks on a host behave.
pub(super) fn make(cluster: &Cluster, host: &str, mode: Signal) {
    for task in cluster.lab.tasks().iter().filter(|task| task.host == host) {
        kill(Pid::from_raw(task.pid), mode).unwrap();
    }
}

/// Gives the task on `n3` a fault. From 5 s on, under 1 % of requests may fail.
pub(super) fn is_avoided(cluster: &Cluster, fault: Signal) {
    let asker = Asker::patient(&cluster.lab, &hosts(&ALL[1..]), PORT, Duration::from_millis(30));
    let tasks = cluster.lab.tasks();
    make(cluster, "n3", fault);
    let began = Instant::now();
    tasks_stay(cluster, &tasks, Duration::from_secs(11));
    let asks = cluster.must(asker.stop());
    let last = asks.iter().filter(|ask| ask.outcome.is_err()).map(|ask| ask.sent - began).max();
    println!("{fault}: the last failed request began after {last:?}");
    let late = asks.iter().filter(|ask| ask.sent >= began + Duration::from_secs(5));
    let (failed, all) = (late.clone().filter(|ask| ask.outcome.is_err()).count(), late.count());
    let is_avoided = last.is_some() && all > 100 && failed * 100 < all;
    cluster.must(is_avoided.ok_or_else(|| anyhow::anyhow!("{fault}: {failed} of {all} fail")));
}

/// Waits until `service ps` has a text so many times.
pub(super) fn await_listed(cluster: &Cluster, text: &str, times: usize) {
    cluster.wait(&format!("`service ps` to show {text:?} {times} times"), 60, || {
        let listed = shoal(cluster, "service ps --no-trunc web")?;
        ensure!(listed.matches(text).count() == times, "{listed}");
        Ok(())
    });
}

/// The events of one action until now.
pub(super) fn events(cluster: &Cluster, action: &str) -> String {
    cluster.must(shoal(cluster, &format!("events --since 1h --until 0s --filter event={action}")))
}
