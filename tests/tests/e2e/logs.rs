//! Tasks' output through any host: all of it, the last lines, what comes while tasks come and go;
//! a reader that does not read holds up nobody. Log drivers, and what log shippers see.

use std::collections::BTreeSet;
use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

/// Says its number twice a stream, then a line each tenth of a second.
const TALKATIVE: &str = "echo one; echo two >&2; echo three; n=0; \
    while :; do n=$((n+1)); echo tick $n; sleep 0.1; done";

fn create(cluster: &Cluster, name: &str, replicas: &str, script: &str) {
    let create = ["service", "create", "--quiet", "--name", name, "--replicas", replicas];
    let monitor = ["--update-monitor", "0s"];
    cluster.shoal(
        &[create.as_slice(), &monitor, &[cluster.lab.image_of_tools(), "/bin/sh", "-c", script]]
            .concat(),
    );
}

/// The lines that a command printed to stdout and to stderr.
fn lines(cluster: &Cluster, host: &str, args: &[&str]) -> Result<(Vec<String>, Vec<String>)> {
    let output = cluster.lab.shoal_output(host, args)?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = |bytes: &[u8]| {
        String::from_utf8_lossy(bytes).lines().map(str::to_owned).collect::<Vec<_>>()
    };
    Ok((lines(&output.stdout), lines(&output.stderr)))
}

fn with<'a>(lines: &'a [String], text: &str) -> Vec<&'a String> {
    lines.iter().filter(|line| line.ends_with(text)).collect()
}

#[test]
fn every_host_shows_the_output_of_all_tasks_and_of_which_task_it_is() {
    needs_root!();
    let cluster = Cluster::up("lg", 3);
    create(&cluster, "web", "3", TALKATIVE);
    for host in cluster.lab.nodes() {
        cluster.wait("three tasks' lines", 10, || {
            let (out, err) = lines(&cluster, &host, &["service", "logs", "web"])?;
            let (ones, twos) = (with(&out, "| one"), with(&err, "| two"));
            ensure!(ones.len() == 3 && twos.len() == 3, "through {host}: {out:?} {err:?}");
            let sources: BTreeSet<_> =
                ones.iter().filter_map(|line| line.split('.').nth(1)).collect();
            ensure!(sources == ["1", "2", "3"].into(), "{ones:?}");
            let hosts: BTreeSet<_> =
                ones.iter().filter_map(|line| line.split(['@', ' ']).nth(1)).collect();
            ensure!(hosts == ["n1", "n2", "n3"].into(), "{ones:?}");
            Ok(())
        });
    }

    // The last line of each; one task alone; nothing but the lines.
    let (out, err) = cluster.must(lines(&cluster, "n2", &["service", "logs", "-n", "1", "web"]));
    assert_eq!((out.len() + err.len(), err.len()), (3, 0), "{out:?} {err:?}");
    let tasks = cluster.lab.tasks();
    let id = &tasks[0].id;
    let (out, _) = cluster.must(lines(&cluster, "n3", &["task", "logs", "--raw", id]));
    assert_eq!((out[0].as_str(), out[1].as_str()), ("one", "three"), "{out:?}");
    let (out, _) = cluster.must(lines(&cluster, "n1", &["service", "logs", "--since", "1h", id]));
    assert!(!with(&out, "| one").is_empty(), "{out:?}");
    let (out, _) =
        cluster.must(lines(&cluster, "n1", &["service", "logs", "--since", "100", "web"]));
    assert_eq!(with(&out, "| one").len(), 3, "{out:?}");
    let future = ["service", "logs", "--since", "2100-01-01T00:00:00Z", "web"];
    assert_eq!(cluster.must(lines(&cluster, "n1", &future)).0, Vec::<String>::new());

    let missing = cluster.must(cluster.lab.shoal_output("n1", &["service", "logs", "nothing"]));
    let text = String::from_utf8_lossy(&missing.stderr).into_owned();
    assert_eq!(missing.status.code(), Some(1), "{text}");
    assert!(text.contains("no such task or service: nothing"), "{text}");
}

/// A `shoal service logs` in the background, whose output goes to a file.
struct Following {
    child: std::process::Child,
    file: std::path::PathBuf,
}

impl Following {
    fn start(cluster: &Cluster, host: &str, args: &[&str]) -> Self {
        let file = cluster.lab.host_dir(host).join(format!("followed-{}", args.len()));
        let output = std::fs::File::create(&file).unwrap();
        let socket = cluster.lab.host_dir(host).join("shoal.sock");
        let child = Command::new(cluster.lab.binary())
            .arg("--socket")
            .arg(socket)
            .args(args)
            .stdout(output)
            .stderr(Stdio::inherit())
            .spawn()
            .unwrap();
        Self { child, file }
    }

    fn lines(&self) -> Vec<String> {
        let text = std::fs::read_to_string(&self.file).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().try_into().unwrap())
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_followed_service_shows_tasks_that_come_and_survives_its_leader() {
    needs_root!();
    let cluster = Cluster::up("lf", 3);
    create(&cluster, "web", "1", TALKATIVE);
    let following = Following::start(&cluster, "n2", &["service", "logs", "-f", "web"]);
    cluster.wait("the first task's lines", 10, || {
        ensure!(!with(&following.lines(), "| tick 3").is_empty(), "{:?}", following.lines());
        Ok(())
    });
    cluster.shoal(&["service", "scale", "--detach", "web=3"]);
    cluster.wait("the other tasks' lines, from their beginning", 20, || {
        let lines = following.lines();
        ensure!(with(&lines, "| one").len() == 3, "{lines:?}");
        Ok(())
    });

    // The leader's daemon dies: its task goes on, and so do the lines.
    let leader = cluster.must(cluster.leader("n2"));
    if leader != "n2" {
        cluster.must(cluster.lab.kill(&leader));
        cluster.must(cluster.lab.start(&leader));
    }
    let before = following.lines().len();
    cluster.wait("lines of all tasks after the leader's death", 30, || {
        let lines = following.lines();
        let sources: BTreeSet<_> =
            lines[before..].iter().filter_map(|line| line.split('.').nth(1)).collect();
        ensure!(sources.len() == 3, "{sources:?}");
        Ok(())
    });
    // No line came twice or was left out.
    let lines = following.lines();
    for slot in ["1", "2", "3"] {
        let ticks = lines.iter().filter(|line| line.starts_with(&format!("web.{slot}.")));
        let ticks = ticks.filter_map(|line| line.split("| tick ").nth(1)?.parse::<u64>().ok());
        let ticks: Vec<u64> = ticks.collect();
        let expected: Vec<u64> = (1..=u64::try_from(ticks.len()).unwrap()).collect();
        assert_eq!(ticks, expected, "slot {slot}");
    }
}

#[test]
fn a_reader_that_does_not_read_holds_up_no_task_and_no_other_reader() {
    needs_root!();
    let cluster = Cluster::up("lr", 1);
    // As fast as it can, so that every buffer on the way is full.
    let script = "n=0; while :; do n=$((n+1)); echo line number $n of a very talkative task; done";
    create(&cluster, "loud", "1", script);
    create(&cluster, "web", "1", TALKATIVE);
    let stuck = Following::start(&cluster, "n1", &["service", "logs", "-f", "loud"]);
    cluster.wait("the stuck reader's first lines", 10, || {
        ensure!(!stuck.lines().is_empty(), "nothing yet");
        Ok(())
    });
    kill(stuck.pid(), Signal::SIGSTOP).unwrap();
    let newest = || {
        let (out, _) = lines(&cluster, "n1", &["service", "logs", "-n", "1", "loud"])?;
        let number =
            out.first().and_then(|line| line.split_whitespace().nth(4)?.parse::<u64>().ok());
        number.ok_or_else(|| anyhow::anyhow!("no line: {out:?}"))
    };
    let first = cluster.must(newest());
    cluster.wait("the loud task to go on", 60, || {
        let now = newest()?;
        ensure!(now > first + 200_000, "{first} then, {now} now");
        Ok(())
    });
    let (out, _) = cluster.must(lines(&cluster, "n1", &["service", "logs", "web"]));
    assert!(!with(&out, "| one").is_empty(), "{out:?}");
    kill(stuck.pid(), Signal::SIGCONT).unwrap();
    let held = stuck.lines().len();
    cluster.wait("the stuck reader to go on", 10, || {
        std::thread::sleep(Duration::from_millis(10));
        ensure!(stuck.lines().len() > held, "it stands still");
        Ok(())
    });
}

#[test]
fn drivers_reach_shippers_and_a_late_syslog_and_service_logs_still_reads() {
    needs_root!();
    let cluster = Cluster::up("ld", 1);
    let create = |name: &str, flags: &[&str]| {
        let create = ["service", "create", "--quiet", "--update-monitor", "0s", "--name", name];
        let command = [cluster.lab.image_of_tools(), "/bin/sh", "-c", TALKATIVE];
        cluster.shoal(&[&create, flags, &command].concat());
        cluster.wait("its lines", 10, || {
            let (out, err) = lines(&cluster, "n1", &["service", "logs", "--raw", name])?;
            ensure!(out.starts_with(&["one".into(), "three".into()]), "{out:?}");
            ensure!(err == ["two"], "{err:?}");
            Ok(())
        });
    };
    let socket = cluster.lab.host_dir("n1").join("syslog");
    let address = format!("syslog-address=unixgram://{}", socket.display());
    let listen = || UnixDatagram::bind(&socket).unwrap();
    // An engine starts no container without its receiver.
    let early = cluster.lab.has_engines().then(listen);
    let options = ["--log-opt", &address, "--log-opt", "tag=loud", "--log-opt=mode=non-blocking"];
    create("loud", &[["--log-driver", "syslog"].as_slice(), &options].concat());
    let syslog = early.unwrap_or_else(listen);
    syslog.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let mut missing = vec![("<30>", "]: one\n"), ("<27>", "]: two\n"), ("<30>", "]: tick 3\n")];
    for _ in 0..6 {
        let mut buffer = [0; 256];
        let length = syslog.recv(&mut buffer).unwrap();
        let message = String::from_utf8_lossy(&buffer[..length]);
        assert!(message.contains(" loud["), "{message}");
        missing.retain(|(head, end)| !(message.starts_with(head) && message.ends_with(end)));
    }
    assert_eq!(missing, []);
    drop(syslog);

    let mount = "type=bind,source=/var/lib/docker/containers,target=/shipped,readonly";
    // The lab's engines have their files elsewhere.
    let mount: &[&str] = if cluster.lab.has_engines() { &[] } else { &["--mount", mount] };
    create("web", &[mount, &["--env", "KEY=hidden", "--log-opt", "tag={{.Name}}"]].concat());
    if cluster.lab.has_engines() {
        return;
    }
    let shipped = |script| cluster.shoal(&["task", "exec", "web.1", "/bin/sh", "-c", script]);
    let id = shipped("echo $SHOAL_TASK_ID").trim().to_owned();
    let file = shipped("cat /shipped/*/$SHOAL_TASK_ID-json.log");
    let line = format!(r#"{{"log":"one\n","stream":"stdout","attrs":{{"tag":"web.1.{id}"}},"#);
    assert!(file.lines().any(|found| found.starts_with(&line)), "{file}");
    let described = shipped("cat /shipped/*/config.v2.json");
    assert!(described.contains(&format!(r#""Name":"/web.1.{id}""#)), "{described}");
    assert!(described.contains("/loud.1.") && !described.contains("hidden"), "{described}");

    cluster.shoal(&["service", "rm", "web", "loud"]);
    cluster.wait("the shippers' files to go", 30, || {
        let left = std::fs::read_dir(cluster.lab.state_dir("n1").join("containers"))?.count();
        ensure!(left == 0, "{left} are left");
        Ok(())
    });
}
