//! Real containers of a real Docker Engine, and what restarts of daemon and engine make of them.

mod differential;

use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use crate::common::disk::StateDisk;
use crate::common::driver::Event;
use crate::common::eventually;
use crate::common::manager::Manager;
use crate::common::node::{Node, alive, signal, task};
use crate::{hostile, volumes};
use futures::StreamExt as _;
use nix::sys::signal::Signal;
use shoal_agent::{Agent, Config};
use shoal_api::assignment_change::Item;
use shoal_api::{
    ContainerSpec, FileReference, FileSpec, HealthConfig, LogDriver, LogOptions, LogStream, Mount,
    MountType, Obstacle, ResourceLimits, ResourceRequirements, Secret, Task, TaskState, Ulimit,
};
use shoal_runtime::Executor as _;
use shoal_runtime::Runtime;
use shoal_runtime::docker::{Docker, Options, refusal};
use shoal_runtime::host::Runtimes;
use shoal_tests::lab::engine::IMAGE;
use shoal_tests::lab::{Lab, wait_for};
use shoal_tests::{needs_root, root, unique};

/// Runs until told otherwise: `USR1` ends it with 7, `TERM` with 0.
const PATIENT: &str = "trap 'exit 7' USR1; trap 'exit 0' TERM; echo up; \
                       while :; do sleep 0.05; done";
/// Does not hear `TERM`.
const STUBBORN: &str = "trap '' TERM; echo up; while :; do sleep 0.05; done";

/// A node whose tasks are containers.
struct Host {
    lab: Lab,
    /// Of the node's state, where it has one to itself: it goes before the directory that it lies
    /// in.
    disk: Option<StateDisk>,
    node: Node,
    manager: Manager,
}

impl Host {
    async fn new(options: &[&str]) -> Self {
        let lab = Lab::owned(&root(), &unique("d"), 1).unwrap();
        lab.start_engine("n1", options).unwrap();
        lab.import_image("n1").unwrap();
        Self { lab, disk: None, node: Node::new(), manager: Manager::start().await }
    }

    fn agent(&self) -> Agent {
        self.agent_with(|_| ())
    }

    fn agent_with(&self, change: impl FnOnce(&mut Config)) -> Agent {
        let mut config = self.node.config(&[&self.manager.addr]);
        config.runtime = Runtime::Docker;
        config.docker_socket = self.lab.engine_socket("n1");
        change(&mut config);
        Agent::start(config, Box::new(self.node.kernel.clone())).unwrap()
    }

    /// Starts an agent whose engine has the image that was made to break out.
    fn with_hostile_image(&self) -> Agent {
        let archive = self.lab.host_dir("n1").join("hostile.tar");
        fs::write(&archive, hostile::image()).unwrap();
        self.docker(&["load", "--input", archive.to_str().unwrap()]);
        self.agent_with(|config| config.prefer_local_images = true)
    }

    fn docker(&self, args: &[&str]) -> String {
        self.lab.docker("n1", args).unwrap()
    }

    /// Names of all containers that the engine has, sorted.
    fn containers(&self) -> Vec<String> {
        let text = self.docker(&["ps", "--all", "--format", "{{.Names}}"]);
        let mut names: Vec<String> = text.lines().map(str::to_owned).collect();
        names.sort_unstable();
        names
    }

    /// What a task wrote, as the executor gives it.
    async fn records(&self, id: &str, options: LogOptions) -> Vec<(LogStream, String)> {
        let docker = Docker::new(Options {
            socket: self.lab.engine_socket("n1"),
            tasks_dir: self.node.dir.path().join("state/tasks"),
            state_dir: self.node.dir.path().join("state"),
            shim_exe: PathBuf::new(),
            cluster_id: String::new(),
            node_id: String::new(),
            node_name: String::new(),
            prefer_local: false,
        });
        let pieces: Vec<_> = docker.logs(id, &options).collect().await;
        let records = pieces.into_iter().flat_map(Result::unwrap);
        records.map(|it| (it.stream, String::from_utf8(it.text).unwrap())).collect()
    }

    async fn output(&self, id: &str) -> String {
        let records = self.records(id, LogOptions::default()).await;
        records.into_iter().map(|(_, text)| text + "\n").collect()
    }

    async fn is_up(&self, id: &str) -> u32 {
        let pid = self.manager.reached(id, TaskState::Running).await.pid;
        // It hears signals from here on.
        while !self.output(id).await.contains("up") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        pid
    }
}

/// Files below a directory that hold the text.
fn holding(dir: &std::path::Path, text: &str) -> String {
    let found = Command::new("grep").args(["-rlF", "--devices=skip", text]).arg(dir).output();
    String::from_utf8(found.unwrap().stdout).unwrap()
}

/// Starts Debian's registry on the lab's host, with which it ends. What it holds is named
/// `127.0.0.1:5000/…` there.
fn start_registry(lab: &Lab) {
    let dir = lab.host_dir("n1").join("registry");
    fs::create_dir_all(&dir).unwrap();
    let config = format!(
        "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: 127.0.0.1:5000}}\n",
        dir.display()
    );
    fs::write(dir.join("config.yml"), config).unwrap();
    let mut registry = Command::new("docker-registry");
    registry.arg("serve").arg(dir.join("config.yml")).env("OTEL_TRACES_EXPORTER", "none");
    registry.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut registry = lab.inside("n1", || registry.spawn()).unwrap().unwrap();
    std::thread::spawn(move || registry.wait());
    let answers = || Ok(lab.inside("n1", || TcpStream::connect("127.0.0.1:5000"))??);
    wait_for("the registry", Duration::from_secs(10), answers).unwrap();
}

fn container(id: &str, text: &str, change: impl FnOnce(&mut ContainerSpec)) -> Task {
    let mut task = task(id, IMAGE, &["/bin/sh", "-c", text]);
    change(task.spec.as_mut().unwrap().container.as_mut().unwrap());
    task
}

fn script(id: &str, text: &str) -> Task {
    container(id, text, |_| {})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_has_its_secrets_in_memory_and_nobody_else_has_them() {
    needs_root!();
    let host = Host::new(&[]).await;
    let _agent = host.agent();
    let file = |name: &str, data: &'static str| {
        let spec = FileSpec { name: name.into(), data: data.into(), ..FileSpec::default() };
        (name.to_owned(), Some(spec))
    };
    let ((id, spec), (conf, conf_spec)) = (file("key", "zebra-crossing"), file("conf", "of-all"));
    host.manager.give(Item::Secret(Secret { id, spec, ..Secret::default() }));
    host.manager.give(Item::Config(shoal_api::Config {
        id: conf,
        spec: conf_spec,
        ..shoal_api::Config::default()
    }));
    let refer = |name: &str, target: &str| {
        let (id, name, target) = (name.into(), name.into(), target.into());
        FileReference { id, name, target, ..FileReference::default() }
    };
    let probe = "trap 'exit 7' USR1; tr a-z n-za-m </run/secrets/tls/key; echo; cat /scratch/conf; echo; \
        stat -c '%u %g %a' /run/secrets/tls/key; grep -c 'ramfs ro' /proc/mounts; \
        echo x 2>&1 >/run/secrets/tls/key; echo up; while :; do sleep 0.05; done";
    // Neither a root that is closed nor a mount of the spec is in the way.
    host.manager.put(container("t1", probe, |spec| {
        spec.read_only = true;
        let tmpfs = MountType::Tmpfs.into();
        let plain = Mount { r#type: tmpfs, target: "/scratch".into(), ..Mount::default() };
        let target = "/programs".into();
        spec.mounts =
            vec![Mount { target, tmpfs_exec: true, tmpfs_uid: 9, ..plain.clone() }, plain];
        let owned = FileReference { uid: 1, gid: 2, mode: Some(0o440), ..refer("key", "tls/key") };
        spec.secrets = vec![owned];
        spec.configs = vec![refer("conf", "/scratch/conf")];
    }));
    let pid = host.is_up("t1").await;
    let output = host.output("t1").await;
    for expected in ["mroen-pebffvat\n", "of-all\n", "1 2 440\n", "2\n", "Read-only file system"] {
        assert!(output.contains(expected), "{expected}: {output}");
    }
    assert!(
        !host.docker(&["inspect", &host.containers()[0]]).contains("zebra"),
        "nor does the engine show it"
    );
    for dir in [host.node.dir.path(), &host.lab.host_dir("n1")] {
        assert_eq!(holding(dir, "zebra-crossing"), "", "nothing is on the disk");
    }
    let mounts = fs::read_to_string(format!("/proc/{pid}/mounts")).unwrap();
    let programs = mounts.lines().find(|line| line.contains(" /programs ")).unwrap();
    assert!(programs.contains("uid=9") && !programs.contains("noexec"), "{programs}");
    let path = format!("/proc/{pid}/root/run/secrets/tls/key");
    assert_eq!(fs::read_to_string(&path).unwrap(), "zebra-crossing", "root of the host is root");
    signal(pid, Signal::SIGUSR1);
    assert_eq!(host.manager.reached("t1", TaskState::Complete).await.exit_code, Some(7));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_containers_output_is_bounded_unless_its_engine_says_how() {
    needs_root!();
    let check = async |options: &[&str], expected: &str| {
        let host = Host::new(options).await;
        let _agent = host.agent();
        for id in ["t1", "t2"] {
            host.manager.put(script(id, PATIENT));
            host.manager.reached(id, TaskState::Running).await;
        }
        let format = "{{.HostConfig.LogConfig.Type}} {{.HostConfig.LogConfig.Config}}";
        for name in host.containers() {
            assert_eq!(host.docker(&["inspect", "--format", format, &name]).trim(), expected);
        }
    };
    check(&[], "json-file map[max-file:2 max-size:10485760]").await;
    check(&["--log-opt", "max-size=3m"], "json-file map[max-size:3m]").await;
    check(&["--log-driver", "local"], "local map[]").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_is_what_its_spec_says() {
    needs_root!();
    let host = Host::new(&[]).await;
    let _agent = host.agent();
    let bound = host.node.dir.path().join("bound");
    fs::write(&bound, "from the host\n").unwrap();
    let probe = "echo pid $$ as $(id -u):$(id -g) in $(pwd) on $(hostname); echo groups $(id -G); \
        echo env $GREETING $FROM_IMAGE $HOSTNAME $SHOAL_TASK_NAME $SHOAL_TASK_ID $SHOAL_NODE_ID \
        $SHOAL_NODE_NAME; cat /bound; echo x 2>/dev/null > /bound || echo bound read-only; \
        touch /x 2>/dev/null || echo root read-only; touch /scratch/x && echo scratch writable; \
        grep -w db /etc/hosts; cat /etc/resolv.conf; echo files $(ulimit -n); \
        echo $(grep CapEff /proc/self/status); cat /proc/sys/net/core/somaxconn; \
        echo ipv6 off $(cat /proc/sys/net/ipv6/conf/default/disable_ipv6); exit 3";
    let mut task = container("t0123456789abcdef", probe, |spec| {
        spec.user = "7:8".into();
        spec.groups = vec!["9".into()];
        spec.dir = "/bin".into();
        spec.read_only = true;
        spec.hosts = vec!["192.0.2.7 db".into()];
        spec.dns = Some(shoal_api::DnsConfig {
            nameservers: vec!["192.0.2.9".into()],
            ..shoal_api::DnsConfig::default()
        });
        spec.mounts = vec![
            Mount {
                source: bound.display().to_string(),
                target: "/bound".into(),
                read_only: true,
                ..Mount::default()
            },
            Mount {
                r#type: MountType::Tmpfs.into(),
                target: "/scratch".into(),
                ..Mount::default()
            },
        ];
        spec.ulimits = vec![Ulimit { name: "nofile".into(), soft: 77, hard: 78 }];
        spec.cap_drop = vec!["ALL".into()];
        spec.sysctls = [("net.core.somaxconn".to_owned(), "99".to_owned())].into();
        spec.labels = [("tier".to_owned(), "one".to_owned())].into();
        spec.init = Some(false);
    });
    let spec = task.spec.as_mut().unwrap();
    let limits = ResourceLimits { nano_cpus: 500_000_000, memory_bytes: 64 << 20, pids: 20 };
    spec.resources = Some(ResourceRequirements { limits: Some(limits), ..Default::default() });
    let options = [("max-size".to_owned(), "1m".to_owned())].into();
    spec.log_driver = Some(LogDriver { name: "json-file".into(), options });
    host.manager.put(task);
    let status = host.manager.reached("t0123456789abcdef", TaskState::Complete).await;
    let output = host.output("t0123456789abcdef").await;
    assert_eq!((status.state(), status.exit_code), (TaskState::Failed, Some(3)), "{status:?}");
    assert_eq!(status.err, "task: non-zero exit (3)");
    for line in [
        "pid 1 as 7:8 in /bin on t0123456789a",
        "groups 8 9",
        "env hello yes t0123456789a web.1 t0123456789abcdef node1 n1",
        "from the host",
        "bound read-only",
        "root read-only",
        "scratch writable",
        "192.0.2.7\tdb",
        "nameserver 192.0.2.9",
        "files 77",
        "CapEff: 0000000000000000",
        "99",
        "ipv6 off 0",
    ] {
        assert!(output.lines().any(|found| found == line), "{line:?} is not in:\n{output}");
    }
    let name = "web.1.t0123456789abcdef";
    assert_eq!(host.containers(), [name], "it stays for its output");
    let format = "{{.HostConfig.NanoCpus}} {{.HostConfig.Memory}} {{.HostConfig.PidsLimit}} \
        {{.HostConfig.LogConfig.Config}} {{index .Config.Labels \"tier\"}} \
        {{index .Config.Labels \"com.docker.swarm.task.name\"}}";
    let found = host.docker(&["inspect", "--format", format, name]);
    assert_eq!(found.trim(), format!("500000000 67108864 20 map[max-size:1m] one {name}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_network_is_there_before_the_task_and_goes_after_it() {
    needs_root!();
    let host = Host::new(&[]).await;
    let _agent = host.agent();
    let mut first = script("t1", PATIENT);
    first.desired_state = TaskState::Ready.into();
    host.manager.put(first);
    host.manager.reached("t1", TaskState::Ready).await;
    assert_eq!(host.output("t1").await, "", "a task that is only ready does not run");
    let (_, inode) = host.node.kernel.0.lock().links["t1"].clone();
    host.manager.desire("t1", TaskState::Running);
    let pid = host.is_up("t1").await;
    let netns = fs::read_link(format!("/proc/{pid}/ns/net")).unwrap();
    assert_eq!(netns.to_str(), Some(format!("net:[{inode}]").as_str()));
    signal(pid, Signal::SIGUSR1);
    assert_eq!(host.manager.reached("t1", TaskState::Complete).await.exit_code, Some(7));
    eventually("the network goes", || {
        let held = host.node.kernel.0.lock();
        (held.events.last() == Some(&Event::Detached("t1".into()))).then_some(())
    })
    .await;
    host.manager.remove("t1");
    eventually("the container goes", || host.containers().is_empty().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_runs_while_its_check_succeeds() {
    needs_root!();
    let host = Host::new(&[]).await;
    let _agent = host.agent();
    let text = "trap 'rm /tmp/ready' USR1; touch /tmp/ready; while :; do sleep 0.05; done";
    host.manager.put(container("t1", text, |spec| {
        spec.healthcheck = Some(HealthConfig {
            test: ["CMD-SHELL", "test -e /tmp/ready || { echo no; exit 3; }"]
                .map(Into::into)
                .into(),
            interval_ns: 200_000_000,
            retries: 1,
            // A busy host may check before the script has made its file. It ends with a success.
            start_period_ns: 10_000_000_000,
            ..HealthConfig::default()
        });
        spec.stop_grace_period_ns = Some(0);
    }));
    let pid = host.manager.reached("t1", TaskState::Running).await.pid;
    signal(pid, Signal::SIGUSR1);
    let failed = host.manager.reached("t1", TaskState::Failed).await;
    assert_eq!(failed.err, "unhealthy container: health check exited with code 3: no");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_is_stopped_with_its_signal_and_killed_after_its_grace_period() {
    needs_root!();
    let host = Host::new(&[]).await;
    let _agent = host.agent();
    for (id, text, signal, code) in
        [("polite", PATIENT, "", 0), ("own", PATIENT, "USR1", 7), ("stubborn", STUBBORN, "", 137)]
    {
        host.manager.put(container(id, text, |spec| spec.stop_signal = signal.into()));
        host.is_up(id).await;
        host.manager.desire(id, TaskState::Shutdown);
        let status = host.manager.reached(id, TaskState::Complete).await;
        assert_eq!((status.state(), status.exit_code), (TaskState::Shutdown, Some(code)), "{id}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_daemon_adopts_its_tasks_and_removes_those_that_it_has_no_more() {
    needs_root!();
    let host = Host::new(&[]).await;
    let agent = host.agent();
    for id in ["t1", "t2"] {
        host.manager.put(script(id, PATIENT));
    }
    let (kept, lost) = (host.is_up("t1").await, host.is_up("t2").await);
    host.docker(&["run", "--detach", "--name", "another", "--network=none", IMAGE, "sleep", "99"]);
    agent.shutdown().await;
    assert!(alive(kept));
    fs::remove_dir_all(host.node.task_dir("t2")).unwrap();
    host.manager.state.lock().tasks.remove("t2");
    host.node.kernel.0.lock().links.clear();

    let _agent = host.agent();
    let link = eventually("the task is attached again", || {
        host.node.kernel.0.lock().links.get("t1").cloned()
    })
    .await;
    let netns = fs::read_link(format!("/proc/{kept}/ns/net")).unwrap();
    assert_eq!(netns.to_str(), Some(format!("net:[{}]", link.1).as_str()));
    let all = ["another", "web.1.t1"];
    eventually("the lost task goes", || (host.containers() == all).then_some(())).await;
    assert!(!alive(lost));
    signal(kept, Signal::SIGUSR1);
    let status = host.manager.reached("t1", TaskState::Complete).await;
    assert_eq!((status.state(), status.exit_code), (TaskState::Failed, Some(7)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_live_through_an_engine_with_live_restore() {
    needs_root!();
    let host = Host::new(&["--live-restore"]).await;
    let _agent = host.agent();
    host.manager.put(script("t1", PATIENT));
    let pid = host.is_up("t1").await;
    for end in [Signal::SIGKILL, Signal::SIGTERM] {
        host.lab.end_engine("n1", end).unwrap();
        assert!(alive(pid));
        host.lab.start_engine("n1", &["--live-restore"]).unwrap();
        assert!(alive(pid));
    }
    assert_eq!(host.manager.last_status("t1").unwrap().state(), TaskState::Running);
    // It ends while nobody can tell.
    host.lab.end_engine("n1", Signal::SIGKILL).unwrap();
    signal(pid, Signal::SIGUSR1);
    eventually("it ends", || (!alive(pid)).then_some(())).await;
    assert_eq!(host.manager.last_status("t1").unwrap().state(), TaskState::Running);
    host.lab.start_engine("n1", &["--live-restore"]).unwrap();
    let status = host.manager.reached("t1", TaskState::Complete).await;
    assert_eq!((status.state(), status.exit_code), (TaskState::Failed, Some(7)), "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_an_engine_ended_is_reported_when_it_is_back_and_new_tasks_wait_for_it() {
    needs_root!();
    let host = Host::new(&[]).await;
    let _agent = host.agent();
    host.manager.put(script("t1", "trap 'exit 5' TERM; echo up; while :; do sleep 0.05; done"));
    let pid = host.is_up("t1").await;
    host.lab.end_engine("n1", Signal::SIGKILL).unwrap();
    assert!(alive(pid), "nobody has told it to stop");
    host.manager.put(script("t2", PATIENT));
    host.manager.reached("t2", TaskState::Preparing).await;
    host.lab.start_engine("n1", &[]).unwrap();
    let status = host.manager.reached("t1", TaskState::Complete).await;
    assert_eq!((status.state(), status.exit_code), (TaskState::Failed, Some(5)), "{status:?}");
    host.is_up("t2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_cannot_run_says_why_in_dockers_words() {
    needs_root!();
    let host = Host::new(&[]).await;
    let _agent = host.agent();
    let bind = |spec: &mut ContainerSpec| {
        let (source, target) = ("/no/such".into(), "/x".into());
        spec.mounts = vec![Mount { source, target, ..Mount::default() }];
    };
    let state = host.node.dir.path().join("state");
    let own = |spec: &mut ContainerSpec| {
        let (source, target) = (state.display().to_string(), "/x".into());
        spec.mounts = vec![Mount { source, target, ..Mount::default() }];
    };
    let cases = [
        (task("a", "localhost:1/no/such:1", &["x"]), "No such image: localhost:1/no/such:1: "),
        (
            container("c", "", bind),
            "invalid mount config for type \"bind\": bind source path does not exist: /no/such",
        ),
        (container("d", "", own), "invalid mount config for type \"bind\": bind source path is in"),
        (task("e", IMAGE, &[]), "No command specified"),
    ];
    for (task, expected) in cases {
        let id = task.id.clone();
        host.manager.put(task);
        let status = host.manager.reached(&id, TaskState::Complete).await;
        assert_eq!(status.state(), TaskState::Rejected, "{status:?}");
        assert!(status.err.starts_with(expected), "{}", status.err);
    }
    host.manager.put(task("f", IMAGE, &["no-such-command"]));
    let status = host.manager.reached("f", TaskState::Complete).await;
    assert_eq!(status.state(), TaskState::Failed);
    assert!(status.err.starts_with("starting container failed: "), "{}", status.err);
    assert!(status.err.contains("exec: \"no-such-command\": executable file not found in $PATH"));
    eventually("nothing is left", || host.containers().is_empty().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_is_asked_for_at_each_start_and_means_what_the_registry_says() {
    needs_root!();
    let host = Host::new(&[]).await;
    start_registry(&host.lab);
    let agent = host.agent();
    let image = "127.0.0.1:5000/team/app:1";
    let archive = host.lab.dir().join("image.tar").display().to_string();
    for version in ["one", "two"] {
        let change = format!("ENV VERSION={version}");
        host.docker(&["import", "--change", &change, &archive, image]);
        host.docker(&["push", "--quiet", image]);
        // What the engine has by this name is another one, or none.
        host.docker(&["rmi", "--force", image]);
        if version == "two" {
            host.docker(&["tag", IMAGE, image]);
        }
        host.manager.put(task(version, image, &["sh", "-c", "echo version $VERSION"]));
        let status = host.manager.reached(version, TaskState::Complete).await;
        assert_eq!(status.state(), TaskState::Complete, "{status:?}");
        assert_eq!(host.output(version).await, format!("version {version}\n"));
    }

    // Unless the node prefers what it has.
    agent.shutdown().await;
    let _agent = host.agent_with(|config| config.prefer_local_images = true);
    host.docker(&["import", "--change", "ENV VERSION=here", &archive, image]);
    host.manager.put(task("here", image, &["sh", "-c", "echo version $VERSION"]));
    host.manager.reached("here", TaskState::Complete).await;
    assert_eq!(host.output("here").await, "version here\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn output_is_read_by_stream_from_its_end_and_as_it_comes() {
    needs_root!();
    let host = Arc::new(Host::new(&["--live-restore"]).await);
    let _agent = host.agent();
    // The engine reads the streams one beside the other.
    let text = "trap 'echo last; exit 0' USR1; echo one; echo two >&2; sleep 0.3; echo up; \
                while :; do sleep 0.05; done";
    host.manager.put(script("t1", text));
    let pid = host.is_up("t1").await;
    let line = |stream, text: &str| (stream, text.to_owned());
    let errors = LogOptions { streams: vec![LogStream::Stderr.into()], ..LogOptions::default() };
    assert_eq!(host.records("t1", errors).await, [line(LogStream::Stderr, "two")]);
    let tail = LogOptions { tail: Some(1), ..LogOptions::default() };
    assert_eq!(host.records("t1", tail).await, [line(LogStream::Stdout, "up")]);
    let follow = LogOptions { follow: true, ..LogOptions::default() };
    let (reader, (sender, began)) = (Arc::clone(&host), tokio::sync::oneshot::channel());
    let following = tokio::spawn(async move {
        sender.send(()).unwrap();
        reader.records("t1", follow).await
    });
    began.await.unwrap();
    host.lab.end_engine("n1", Signal::SIGKILL).unwrap();
    host.lab.start_engine("n1", &["--live-restore"]).unwrap();
    signal(pid, Signal::SIGUSR1);
    let mut all = following.await.unwrap();
    all.sort_by_key(|(stream, _)| *stream as i32);
    let texts: Vec<&str> = all.iter().map(|(_, text)| text.as_str()).collect();
    assert_eq!(texts, ["one", "up", "last", "two"], "each line once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_leaves_stops_its_containers_and_leaves_nothing() {
    needs_root!();
    let host = Host::new(&[]).await;
    for agent_runs in [true, false] {
        let agent = host.agent();
        host.manager.put(script("t1", PATIENT));
        let pid = host.is_up("t1").await;
        if agent_runs {
            agent.remove_all().await;
        } else {
            agent.shutdown().await;
            let (state, cgroup) = (host.node.dir.path().join("state"), host.node.cgroup.clone());
            let socket = host.lab.engine_socket("n1");
            let images = host.node.images.clone();
            shoal_agent::remove_tasks(&state, cgroup, images, socket).await.unwrap();
        }
        assert!(!alive(pid));
        assert_eq!(host.containers(), [""; 0]);
        host.manager.state.lock().statuses.clear();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_made_to_break_out_harms_neither_its_host_nor_its_neighbours() {
    needs_root!();
    let host = Host::new(&[]).await;
    let _agent = host.with_hostile_image();
    let checked = tokio::time::timeout(hostile::TIME, hostile::check(&host.node, &host.manager));
    checked.await.expect("nothing takes long");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_that_fills_its_managers_disk_goes_and_the_others_run_on() {
    needs_root!();
    let node = Node::new();
    let disk = StateDisk::mount(&node, "size=256m,nr_inodes=20000");
    let lab = Lab::owned(&root(), &unique("d"), 1).unwrap();
    let data = disk.0.join("engine");
    lab.start_engine("n1", &["--data-root", data.to_str().unwrap()]).unwrap();
    let host = Host { lab, disk: Some(disk), node, manager: Manager::start().await };
    let _agent = host.with_hostile_image();
    let filled = tokio::time::timeout(
        hostile::TIME,
        hostile::fill(host.disk.as_ref().unwrap(), &host.manager),
    );
    filled.await.expect("nothing takes long");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_gets_no_tasks_while_the_disk_of_its_engines_data_is_full() {
    needs_root!();
    let node = Node::new();
    let disk = StateDisk::mount(&node, "size=256m");
    let lab = Lab::owned(&root(), &unique("d"), 1).unwrap();
    lab.start_engine("n1", &["--data-root", disk.0.to_str().unwrap()]).unwrap();
    let own = node.dir.path().join("own");
    let host = Host { lab, disk: Some(disk), node, manager: Manager::start().await };
    let _agent = host.agent_with(|config| config.state_dir = own);
    host.manager.held(1).await;
    host.disk.as_ref().unwrap().fill();
    let full = i32::from(Obstacle::DiskFull);
    let told = || (host.manager.state.lock().obstacle == full).then_some(());
    eventually("the node to say that its disk is full", told).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_an_images_volume_outlives_its_container() {
    needs_root!();
    let host = Host::new(&["--live-restore"]).await;
    let archive = host.lab.host_dir("n1").join("db.tar");
    fs::write(&archive, volumes::image()).unwrap();
    host.docker(&["load", "--input", archive.to_str().unwrap()]);
    let state_dir = host.node.dir.path().join("state");
    let runtimes = Runtimes::new(&state_dir, Runtime::Docker, host.lab.engine_socket("n1"), None);
    let start = || host.agent_with(|config| config.prefer_local_images = true);
    volumes::check(&host.node, &host.manager, &runtimes, start).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_engine_that_cannot_see_the_state_directory_fails_the_probe() {
    needs_root!();
    let host = Host::new(&[]).await;
    let (socket, state) = (host.lab.engine_socket("n1"), host.node.dir.path().join("state"));
    fs::create_dir(&state).unwrap();
    let images = host.docker(&["images", "--all", "--quiet"]);
    assert_eq!(refusal(&socket, &state).await, None);

    // This is what a snap's private view of /var/lib amounts to.
    let engine = host.lab.engine_pids("n1").unwrap()[0].to_string();
    let hide = format!("mount --make-rslave / && mount -t tmpfs -o ro none {}", state.display());
    let hidden =
        Command::new("nsenter").args(["--target", &engine, "--mount", "sh", "-c", &hide]).status();
    assert!(hidden.unwrap().success());
    let why = refusal(&socket, &state).await.unwrap();
    assert!(why.contains("bind source path does not exist"), "{why}");

    assert_eq!((host.containers().len(), fs::read_dir(&state).unwrap().count()), (0, 0));
    assert_eq!(host.docker(&["images", "--all", "--quiet"]), images);
}
