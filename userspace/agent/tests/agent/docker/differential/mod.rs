//! Runs the same image under the native runtime and with `docker run`, and compares what the task
//! sees. Every difference is a fault, or is in [`KNOWN`] with its reason.

mod images;
mod programs;

use std::collections::BTreeSet;
use std::fs;
use std::process::{Command, Stdio};

use shoal_api::{ContainerSpec, Device, Mount, MountType, TaskState, Ulimit};
use shoal_runtime::Runtime;
use shoal_tests::images::saved;
use shoal_tests::needs_root;

use self::images::Image;
use super::Host;
use crate::common::node::task;

const OBSERVE: &str = include_str!("observe.sh");

/// The beginnings of the lines that may differ.
const KNOWN: [&str; 6] = [
    // A native task cannot run programs from `/dev`.
    "mount: /dev nosuid",
    // Older Docker Engines do not mask these.
    "mount: /proc/interrupts is masked",
    "mount: /sys/devices/system/cpu/",
    // The native runtime shows only cgroup v2, also on a host with both versions.
    "mount: /sys/fs/cgroup",
    // Docker replaces an image's link with one that leads to the same file.
    "file: '/etc/mtab' -> ",
    // If a layer omits a parent directory, that keeps the mode from the layer below, as it does in
    // containerd. Docker's overlay2 driver resets it.
    "file: /var directory",
];
/// These lines may differ only with a read-only root. Both of Shoal's runtimes then keep `hosts`,
/// `hostname` and `resolv.conf` writable, because services may rely on that.
const WRITABLE_ETC: &str = "mount: /etc/";
/// The end of a device's line. Only a native task gets its devices as mounts, because all that it
/// can write to refuses device nodes.
const DEVICE: &str = " ro nosuid size=64k";

/// What both runtimes are told: the flags of `docker run`, and the same as a spec.
type Settings<'a> = (&'a str, &'a dyn Fn(&mut ContainerSpec));

const DEFAULTS: Settings<'static> = ("", &|_| ());

struct Runtimes {
    host: Host,
    _agent: shoal_agent::Agent,
    runs: u32,
}

impl Runtimes {
    /// Gives both runtimes the image.
    async fn with((config, layers): Image) -> Self {
        let host = Host::new(&[]).await;
        let (archive, file) = (saved(IMAGE, &config, &layers), host.lab.dir().join("compared.tar"));
        fs::write(&file, &archive).unwrap();
        host.docker(&["load", "--input", file.to_str().unwrap()]);
        let upload = host.node.images.upload().unwrap();
        let upload = upload.write(archive.clone().into()).await.unwrap();
        upload.load().await.unwrap();
        let _agent = host.agent_with(|config| config.runtime = Runtime::Native);
        Self { host, _agent, runs: 0 }
    }

    /// Runs a script in both. Returns Docker's lines, and those that only one runtime has printed.
    async fn compare(
        &mut self,
        script: &str,
        (flags, change): Settings<'_>,
    ) -> (String, Vec<String>) {
        let command = ["/bin/busybox", "sh", "-c", script];
        let socket = format!("unix://{}", self.host.lab.engine_socket("n1").display());
        let mut docker = Command::new("docker");
        docker.args(["--host", &socket, "run", "--rm", "--network=none", "--hostname=compared"]);
        docker.args(flags.split_whitespace()).arg(IMAGE).args(command).stdin(Stdio::null());
        let ran = docker.output().unwrap();
        let output = String::from_utf8([ran.stdout, ran.stderr].concat()).unwrap();
        let expected = format!("{output}exit: {}", ran.status.code().unwrap());

        self.runs += 1;
        let id = format!("t{}", self.runs);
        let mut task = task(&id, IMAGE, &command);
        let container = task.spec.as_mut().unwrap().container.as_mut().unwrap();
        (container.env, container.hostname) = (Vec::new(), "compared".into());
        change(container);
        self.host.manager.put(task);
        let status = self.host.manager.reached(&id, TaskState::Complete).await;
        assert!(status.exit_code.is_some(), "{status:?}");
        let found = format!("{}exit: {}", self.host.node.output(&id), status.exit_code());

        let [docker, native] = [&expected, &found].map(|text| BTreeSet::from_iter(text.lines()));
        let differences = docker.symmetric_difference(&native);
        let of_root = flags.contains("--read-only").then_some(WRITABLE_ETC);
        let is_known = |line: &str| KNOWN.into_iter().chain(of_root).any(|it| line.starts_with(it));
        let unknown = differences.filter(|line| !is_known(line) && !line.ends_with(DEVICE));
        let only_in = |line| if docker.contains(line) { "Docker" } else { "native" };
        let differences = unknown.map(|line| format!("{line} (only {})", only_in(line))).collect();
        (expected, differences)
    }

    /// Returns what both have printed, and the exit status.
    async fn agree(&mut self, script: &str, settings: Settings<'_>) -> String {
        let (output, differences) = self.compare(script, settings).await;
        assert!(differences.is_empty(), "with {:?}:\n{}", settings.0, differences.join("\n"));
        output
    }

    async fn see_the_same(&mut self, settings: Settings<'_>) {
        let output = self.agree(OBSERVE, settings).await;
        assert!(output.ends_with("exit: 0") && output.lines().count() > 60, "{output}");
    }
}

/// No registry is asked for a name at this address.
const IMAGE: &str = "localhost:1/compared:1";

fn words(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
}

fn tmpfs(target: &str) -> Mount {
    Mount { r#type: MountType::Tmpfs.into(), target: target.into(), ..Mount::default() }
}

fn fuse() -> Device {
    let path = "/dev/fuse".to_owned();
    Device { source: path.clone(), target: path, ..Device::default() }
}

fn nofile(soft: i64) -> Vec<Ulimit> {
    vec![Ulimit { name: "nofile".into(), soft, hard: 2_000 }]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_of_buildkit_looks_the_same_with_each_setting() {
    needs_root!();
    let mut runtimes = Runtimes::with(images::buildkit()).await;
    let all: [Settings<'_>; 6] = [
        DEFAULTS,
        ("--user root", &|it| it.user = "root".into()),
        ("--user 7:audio --group-add wheel --workdir /tmp -e A=b -e EMPTY", &|it| {
            (it.user, it.groups, it.dir) = ("7:audio".into(), words("wheel"), "/tmp".into());
            it.env = words("A=b EMPTY");
        }),
        ("--user 0 --cap-drop ALL --cap-add NET_ADMIN --security-opt no-new-privileges", &|it| {
            (it.user, it.cap_drop, it.cap_add) = ("0".into(), words("ALL"), words("NET_ADMIN"));
            it.privileges.get_or_insert_default().no_new_privileges = true;
        }),
        ("--read-only --tmpfs /tmp:exec,uid=9,size=1m,mode=1777 --shm-size 8m", &|it| {
            let tmp = Mount { tmpfs_exec: true, tmpfs_uid: 9, ..tmpfs("/tmp") };
            let sized = [(tmp, 1 << 20), (tmpfs("/dev/shm"), 8 << 20)];
            it.mounts = sized.map(|(it, tmpfs_size_bytes)| Mount { tmpfs_size_bytes, ..it }).into();
            it.read_only = true;
        }),
        ("--ulimit nofile=1000:2000 --device /dev/fuse --oom-score-adj 500", &|it| {
            (it.ulimits, it.devices, it.oom_score_adj) = (nofile(1_000), vec![fuse()], 500);
        }),
    ];
    for settings in all {
        runtimes.see_the_same(settings).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_of_buildah_looks_the_same() {
    needs_root!();
    Runtimes::with(images::buildah()).await.see_the_same(DEFAULTS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_of_nix_looks_the_same() {
    needs_root!();
    Runtimes::with(images::nix()).await.see_the_same(DEFAULTS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_of_ko_looks_the_same() {
    needs_root!();
    Runtimes::with(images::ko()).await.see_the_same(DEFAULTS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signals_and_exit_statuses_are_the_same() {
    needs_root!();
    let mut runtimes = Runtimes::with(images::buildkit()).await;
    let init: Settings<'_> = ("--init", &|it| it.init = Some(true));
    for (script, settings, expected) in [
        ("exit 42", DEFAULTS, "exit: 42"),
        ("kill -TERM $$; echo ignored", DEFAULTS, "ignored\nexit: 0"),
        ("kill -TERM $$; echo ignored", init, "exit: 143"),
        ("yes | head -n 1; echo to > /dev/stderr", DEFAULTS, "y\nto\nexit: 0"),
    ] {
        assert_eq!(runtimes.agree(script, settings).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_kind_of_difference_is_noticed() {
    needs_root!();
    let mut runtimes = Runtimes::with(images::buildkit()).await;
    // Only Docker gets these settings.
    let flags = "--user 7 --workdir /other -e A=b --cap-drop CHOWN --ulimit nofile=1000:2000 \
                 --device /dev/fuse --tmpfs /tmp --sysctl net.ipv4.ip_unprivileged_port_start=9";
    let script = format!("[ $A ] && trap '' USR1 && exec 7< /dev/null\n{OBSERVE} [ $A ]");
    let (_, differences) = runtimes.compare(&script, (flags, DEFAULTS.1)).await;
    let kinds = BTreeSet::from_iter(differences.iter().filter_map(|it| it.split(':').next()));
    let expected = "attribute capability descriptor device environment exit file identity limit \
                    mount process signal sysctl";
    assert_eq!(Vec::from_iter(kinds), words(expected), "{differences:#?}");
}
