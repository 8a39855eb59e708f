//! One node: a state directory, a cgroup and a kernel that outlive its agents.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_agent::{Agent, Config};
use shoal_api::{
    Attachment, ContainerSpec, NodeDescription, NodeRole, Task, TaskSpec, TaskState, TaskStatus,
};
use shoal_images::Images;
use shoal_runtime::Runtime;

use super::driver::Memory;
use super::pki;

/// Where the machine has its version 2 tree.
fn cgroup2() -> Option<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
    let mut fields = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    fields.find(|fields| fields[2] == "cgroup2").map(|fields| PathBuf::from(fields[1]))
}

/// Where the machine has a controller in a version 1 tree.
fn cgroup1(controller: &str) -> Option<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
    let mut fields = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    fields
        .find(|fields| fields[2] == "cgroup" && fields[3].split(',').any(|one| one == controller))
        .map(|fields| PathBuf::from(fields[1]))
}

/// Removes all that its agents started.
pub struct Node {
    pub dir: tempfile::TempDir,
    pub cgroup: Option<PathBuf>,
    pub images: Images,
    pub kernel: Memory,
}

impl Node {
    pub fn new() -> Self {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let name = format!("shoal-agent-test-{}-{number}", std::process::id());
        let dir = tempfile::tempdir().unwrap();
        let images = shoal_images::Options {
            dir: dir.path().join("images"),
            insecure_registries: Vec::new(),
            registry_mirrors: Vec::new(),
            registry_certificates: "/nonexistent".into(),
            size_max: 1 << 30,
            prefer_local: false,
        };
        Self {
            images: Images::open(images).unwrap(),
            dir,
            cgroup: cgroup2().map(|tree| tree.join(name)),
            kernel: Memory::default(),
        }
    }

    /// Starts an agent, the first one or the next.
    pub fn agent(&self, managers: &[&str]) -> Agent {
        Agent::start(self.config(managers), Box::new(self.kernel.clone())).unwrap()
    }

    pub fn config(&self, managers: &[&str]) -> Config {
        Config {
            node_id: "node1".into(),
            state_dir: self.dir.path().join("state"),
            managers: managers.iter().map(|&addr| addr.to_owned()).collect(),
            description: NodeDescription { hostname: "n1".into(), ..NodeDescription::default() },
            credentials: pki::credentials("node1", NodeRole::Worker),
            addr: "192.0.2.1:2377".into(),
            instance: "i1".into(),
            data_path_addr: "192.0.2.1".into(),
            private_addr: None,
            data_path_port: 4789,
            cgroup_root: self.cgroup.clone(),
            images: self.images.clone(),
            shim_exe: env!("CARGO_BIN_EXE_shoal-shim").into(),
            runtime: Runtime::Native,
            docker_socket: self.dir.path().join("no-docker.sock"),
            prefer_local_images: false,
            tests_engine: false,
            volumes: tokio::sync::watch::channel(None).1,
            answer: shoal_agent::TunnelHandler::new(|_| Box::pin(std::future::ready(()))),
        }
    }

    pub fn task_dir(&self, id: &str) -> PathBuf {
        self.dir.path().join("state/tasks").join(id)
    }

    /// What the task wrote, both streams together, line by line.
    pub fn output(&self, id: &str) -> String {
        output_in(&self.task_dir(id))
    }

    /// Where the task's cgroup with a controller is: there, or in a tree of version 1.
    pub fn controller(&self, controller: &str, id: &str) -> Option<PathBuf> {
        let root = self.cgroup.as_ref()?;
        let listed = fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
        if listed.split_whitespace().any(|one| one == controller) {
            return Some(root.join(id));
        }
        let old = cgroup1(controller)?;
        Some(old.join(root.file_name().unwrap()).join(id))
    }

    pub fn task_cgroup(&self, id: &str) -> Option<PathBuf> {
        self.cgroup.as_ref().map(|root| root.join(id))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // All shims and tasks of this node, and nothing else, are in here.
        let Some(root) = self.cgroup.clone().filter(|root| root.exists()) else { return };
        let _ = fs::write(root.join("cgroup.kill"), "1");
        let deadline = Instant::now() + Duration::from_secs(5);
        while remove_tree(&root).is_err() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        for old in ["cpu", "memory", "pids"].into_iter().filter_map(cgroup1) {
            let _ = remove_tree(&old.join(root.file_name().unwrap()));
        }
    }
}

fn remove_tree(cgroup: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(cgroup)? {
        let path = entry?.path();
        if path.is_dir() {
            remove_tree(&path)?;
        }
    }
    fs::remove_dir(cgroup)
}

/// A task of the host's own root that runs a shell script.
pub fn script(id: &str, script: &str) -> Task {
    task(id, "rootfs:/", &["/bin/sh", "-c", script])
}

/// A script whose container is changed before.
pub fn container(id: &str, text: &str, change: impl FnOnce(&mut ContainerSpec)) -> Task {
    let mut task = script(id, text);
    change(task.spec.as_mut().unwrap().container.as_mut().unwrap());
    task
}

pub fn task(id: &str, image: &str, argv: &[&str]) -> Task {
    let container = ContainerSpec {
        image: image.into(),
        command: argv.iter().map(|&arg| arg.to_owned()).collect(),
        env: vec!["GREETING=hello".into()],
        stop_grace_period_ns: Some(300_000_000),
        ..ContainerSpec::default()
    };
    Task {
        id: id.into(),
        spec: Some(TaskSpec { container: Some(container), ..TaskSpec::default() }.into()),
        service_name: "web".into(),
        slot: 1,
        node_id: "node1".into(),
        status: Some(TaskStatus { state: TaskState::Assigned.into(), ..TaskStatus::default() }),
        desired_state: TaskState::Running.into(),
        attachments: vec![Attachment {
            network_id: "net".into(),
            address: "10.0.0.5/24".into(),
            mac: "02:42:0a:00:00:05".into(),
            backend: 5,
            ..Attachment::default()
        }],
        ..Task::default()
    }
}

/// Signals a process that a test started.
pub fn signal(pid: u32, signal: Signal) {
    // 0, which a task has that never ran, would be the test's own group.
    assert!(pid > 1, "{pid} is no task's process");
    kill(Pid::from_raw(i32::try_from(pid).unwrap()), signal).unwrap();
}

pub fn alive(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // A zombie has ended, though nobody has waited for it yet.
    !stat.is_empty() && !stat.contains(") Z ")
}

/// What the task of that directory wrote.
pub fn output_in(task_dir: &Path) -> String {
    let mut reader = shoal_shim::logs::reader::Reader::open(task_dir, None, 0).unwrap();
    let mut text = String::new();
    loop {
        let records = reader.read().unwrap();
        if records.is_empty() {
            return text;
        }
        for record in records {
            text.push_str(&String::from_utf8_lossy(&record.text));
            text.push('\n');
        }
    }
}
