//! Secrets and configs on a cluster: the nodes of a service's tasks have them, no other node ever
//! did, and nobody is shown a secret.

use std::fs::{self, File};
use std::io::BufRead as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

/// What must not be found, and what a task prints to show that it has it.
const DATA: &str = "zebra-crossing-at-dawn";
const TURNED: &str = "mroen-pebffvat-ng-qnja";

/// Prints what it has, in a form in which the logs may hold it.
const SCRIPT: &str = "tr a-z n-za-m </run/secrets/key; echo; cat /etc/app.conf; \
    while :; do sleep 0.1; done";

const PAGE: u64 = 4_096;

fn holds(bytes: &[u8]) -> bool {
    memchr::memmem::find(bytes, DATA.as_bytes()).is_some()
}

/// Every file below a directory that holds the data.
fn files_with_data(dir: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let (path, kind) = (entry.path(), entry.file_type().unwrap());
        if kind.is_dir() {
            found.extend(files_with_data(&path));
        } else if kind.is_file() && fs::read(&path).is_ok_and(|bytes| holds(&bytes)) {
            found.push(path.display().to_string());
        }
    }
    found
}

/// Whether a process has the data anywhere in its own memory.
fn has_in_memory(pid: i32) -> Result<bool> {
    let maps = File::open(format!("/proc/{pid}/maps")).context("the process runs")?;
    let memory = File::open(format!("/proc/{pid}/mem"))?;
    let pages = File::open(format!("/proc/{pid}/pagemap"))?;
    for line in std::io::BufReader::new(maps).lines() {
        let line = line?;
        let mut words = line.split(' ');
        let (range, rights) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        let (start, end) = range.split_once('-').context("a range of addresses")?;
        let (start, end) = (u64::from_str_radix(start, 16)?, u64::from_str_radix(end, 16)?);
        if !rights.starts_with("rw") {
            continue;
        }
        // Most of what an allocator has reserved was never used.
        let mut used = Vec::new();
        for page in start / PAGE..end / PAGE {
            let mut entry = [0; 8];
            pages.read_exact_at(&mut entry, page * 8)?;
            if u64::from_le_bytes(entry) >> 62 != 0 {
                let at = used.len();
                used.resize(at + 4_096, 0);
                // It may have been given back since.
                let _ = memory.read_exact_at(&mut used[at..], page * PAGE);
            }
        }
        if holds(&used) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn refused(cluster: &Cluster, args: &[&str], expected: &str) {
    let output = cluster.must(cluster.lab.shoal_output("n1", args));
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!((output.status.code(), stderr.trim_end()), (Some(1), expected), "{args:?}");
}

fn logged(cluster: &Cluster, text: &str, times: usize) {
    cluster.wait(&format!("{times} tasks to say {text}"), 20, || {
        let output = cluster.lab.shoal("n1", &["service", "logs", "--raw", "web"])?;
        let lines = output.lines().filter(|line| *line == text).count();
        ensure!(lines == times, "{output}");
        Ok(())
    });
}

#[test]
fn tasks_read_their_secrets_on_every_host_and_no_other_host_has_them() {
    needs_root!();
    let cluster = Cluster::up_with("fi", 1, 3);
    let with_input = |args: &[&str], input: &str| {
        cluster.must(cluster.lab.shoal_with_input("n1", args, input)).trim().to_owned()
    };
    let secret = with_input(&["secret", "create", "-l", "tier=db", "key", "-"], DATA);
    let template = ["config", "create", "--template-driver", "golang", "conf", "-"];
    with_input(&template, "host={{.Node.Hostname}}\n");
    let create = ["service", "create", "-q", "--name", "web", "--replicas", "3"];
    let files = ["--secret", "key", "--config", "source=conf,target=/etc/app.conf"];
    let places = ["--replicas-max-per-node", "1", "--constraint", "node.hostname!=n4"];
    let task = ["--update-monitor", "0s", cluster.lab.image_of_tools(), "/bin/sh", "-c", SCRIPT];
    cluster.shoal(&[&create[..], &files, &places, &task].concat());
    logged(&cluster, TURNED, 3);
    for host in ["n1", "n2", "n3"] {
        logged(&cluster, &format!("host={host}"), 1);
    }

    // n2 shows that the search finds what is there.
    let daemon = |host: &str| cluster.lab.daemon_pid(host).unwrap();
    assert!(cluster.must(has_in_memory(daemon("n2"))), "the node of a task has its secret");
    assert!(!cluster.must(has_in_memory(daemon("n4"))), "a node without a task never had it");
    for host in cluster.lab.nodes() {
        let found = files_with_data(&cluster.lab.host_dir(&host));
        assert_eq!(found, [""; 0], "{host}: no disk has it, a manager's neither");
    }

    for args in [
        &["secret", "inspect", "key"][..],
        &["secret", "inspect", "--pretty", "key"],
        &["secret", "ls", "--format", "json"],
        &["service", "inspect", "web"],
        &["events", "--since", "1h", "--until", "0s", "--format", "json"],
    ] {
        let shown = cluster.shoal(args);
        // As it is, or in base64.
        assert!(shown.contains("key") && !shown.contains(DATA), "{args:?}: {shown}");
        assert!(!shown.contains("emVicmEtY3Jvc3Npbmc"), "{args:?}: {shown}");
    }
    let shown = cluster.shoal(&["config", "inspect", "--pretty", "conf"]);
    assert!(shown.ends_with("Data:\nhost={{.Node.Hostname}}\n\n"), "{shown}");
    // Only the user's own template acts on the terminal.
    with_input(&["config", "create", "--label", "a=\u{1b}c", "banner", "-"], "\u{1b}[2J");
    let shown = cluster.shoal(&["config", "inspect", "--pretty", "banner"]);
    assert!(shown.ends_with("Data:\n\\u{1b}[2J\n"), "{shown:?}");
    let bold = cluster.shoal(&["config", "inspect", "-f", "\u{1b}[1m{{.Spec.Labels.a}}", "banner"]);
    assert_eq!(bold, "\u{1b}[1m\\u{1b}c\n");
    cluster.shoal(&["config", "rm", "banner"]);

    let used = "Error response from daemon: secret 'key' is in use by the following service: web";
    refused(&cluster, &["secret", "rm", "key"], used);
    with_input(&["secret", "create", "newer", "-"], "other-words");
    let update = ["service", "update", "-q", "--update-parallelism", "0", "--update-monitor", "0s"];
    let exchange = ["--secret-rm", "key", "--secret-add", "source=newer,target=key", "web"];
    cluster.shoal(&[&update[..], &exchange].concat());
    logged(&cluster, "bgure-jbeqf", 3);
    assert_eq!(cluster.shoal(&["secret", "rm", &secret]), format!("{secret}\n"));
    refused(
        &cluster,
        &["service", "rollback", "-q", "web"],
        "Error response from daemon: secret not found: key",
    );

    cluster.shoal(&["service", "rm", "web"]);
    cluster.shoal(&["secret", "rm", "newer"]);
    cluster.shoal(&["config", "rm", "conf"]);
    cluster.wait("all tasks to be gone from their hosts", 20, || {
        for host in cluster.lab.nodes() {
            let tasks = cluster.lab.host_dir(&host).join("state/tasks");
            let left = fs::read_dir(&tasks).with_context(|| tasks.display().to_string())?.count();
            ensure!(left == 0, "{host} has {left} tasks");
        }
        Ok(())
    });
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
    assert!(!mounts.contains("/run/secrets") && !mounts.contains("ramfs"), "{mounts}");
}

#[test]
fn a_daemon_that_finds_swap_locks_its_memory_and_its_tasks_do_not_inherit_that() {
    needs_root!();
    let cluster = Cluster::up("fs", 1);
    let lab = &cluster.lab;
    let kibibytes = |pid: i32, file: &str, key: &str| -> u64 {
        let text = fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
        let value = text.lines().find_map(|line| line.strip_prefix(key)).unwrap();
        value.trim_end_matches("kB").trim().parse().unwrap()
    };
    // Swap belongs to the whole machine, so only this daemon is told that there is some.
    let swaps = lab.dir().join("swaps");
    fs::write(&swaps, "Filename Type Size Used Priority\n/swap file 8 0 -2\n").unwrap();
    cluster.must(lab.kill("n1"));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let none = None::<&str>;
            unshare(CloneFlags::CLONE_NEWNS).unwrap();
            mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none).unwrap();
            mount(Some(&swaps), "/proc/swaps", none, MsFlags::MS_BIND, none).unwrap();
            cluster.must(lab.start("n1"));
        });
    });
    cluster.script("n1", &[], &format!("echo {DATA} >key; soon shoal secret create key key"));
    let task = cluster.shells("web", &["--secret", "key"]).remove(0);
    let daemon = lab.daemon_pid("n1").unwrap();
    let [locked, used] = ["Locked:", "Anonymous:"].map(|it| kibibytes(daemon, "smaps_rollup", it));
    assert!(locked >= used, "{locked} of {used} KiB are locked");
    assert_eq!(kibibytes(task.pid, "status", "VmLck:"), 0);
}
