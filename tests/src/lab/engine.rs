//! A Docker Engine on a host of the lab.
//!
//! It is Debian's, and makes no bridge and no firewall rule. Its files lie in the host's directory,
//! it and its containers in the host's cgroup, and its mounts in a mount namespace of its own:
//! whoever takes the lab away takes it along. No registry is needed: its image is one that
//! [`super::roots`] makes.

use std::fs::{self, OpenOptions};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::hosts::DOCKER0;
use super::{Lab, checked, daemon::processes, sweep::is_alive, wait_for};

/// What the image is called that every engine of a lab has. Its registry refuses every connection:
/// an engine asks there, hears no at once and takes what it has.
pub const IMAGE: &str = "localhost:1/busybox:latest";

/// As stock Docker starts, which a lab's engine does not: tasks have its bridge and reach the
/// outside, and Swarm mode works.
pub const STOCK: [&str; 3] = ["--bridge=", "--iptables=true", "--live-restore=false"];

/// Where the engine keeps the number of its containerd, which ends with it.
const CONTAINERD: &str = "exec/containerd/containerd.pid";
/// How long an engine may take to start or to stop its containers and itself.
const DEADLINE: Duration = Duration::from_secs(30);

/// Enters cgroup `$1`, gives containerd's global directory a place in `$2`, calls the host `$3`,
/// and becomes the rest. A file `subids` in `$2` has the ranges for `--userns-remap`.
const BEGIN: &str = "[ -z \"$1\" ] || echo $$ >\"$1\"; \
    for name in containerd docker; do \
    mkdir -p \"$2/run/$name\" \"/run/$name\" && mount --bind \"$2/run/$name\" \"/run/$name\"; \
    done; [ ! -e \"$2/subids\" ] || for name in subuid subgid; do \
    mount --bind \"$2/subids\" /etc/$name; done; hostname \"$3\"; shift 3; exec setsid \"$@\"";

impl Lab {
    /// Whether each host has an engine that runs its tasks, as `SHOAL_RUNTIME=docker` has the lab
    /// do: the scenarios are the same, whoever runs the tasks.
    pub fn has_engines(&self) -> bool {
        std::env::var("SHOAL_RUNTIME").is_ok_and(|runtime| runtime == "docker")
    }

    /// Starts a host's engine if none answers, with [`IMAGE`].
    ///
    /// # Errors
    /// It does not start, or takes no image.
    pub fn provide_engine(&self, host: &str) -> Result<()> {
        if UnixStream::connect(self.engine_socket(host)).is_ok() {
            return Ok(());
        }
        let is_first = !self.host_dir(host).join("docker").exists();
        // A registry in the lab speaks plain HTTP.
        let options = ["--live-restore", "--insecure-registry", "10.88.0.0/24"];
        self.start_engine(host, &options)?;
        if is_first { self.import_image(host) } else { Ok(()) }
    }

    /// The socket of a host's engine.
    pub fn engine_socket(&self, host: &str) -> PathBuf {
        self.host_dir(host).join("docker.sock")
    }

    /// Starts a host's engine, the first one or the next, and waits until it answers.
    ///
    /// * `options` - of `dockerd`, as `--live-restore`.
    ///
    /// # Errors
    /// It does not start; the text names its log.
    pub fn start_engine(&self, host: &str, options: &[&str]) -> Result<()> {
        let dir = self.host_dir(host).join("docker");
        fs::create_dir_all(&dir)?;
        let log = dir.join("log");
        let file = OpenOptions::new().create(true).append(true).open(&log)?;
        // Killed ones leave them, and their numbers may be others' by now.
        for file in ["pid", CONTAINERD] {
            let _ = fs::remove_file(dir.join(file));
        }
        let ports = self.sh(host, "ip -brief link show master docker0 2>/dev/null || true")?;
        let mut command = self.enter_mounts(host);
        command.args(["sh", "-c", BEGIN, "sh"]);
        if let Some(cgroup) = self.engine_cgroup(host) {
            fs::create_dir_all(&cgroup)?;
            command.arg(cgroup.join("cgroup.procs"));
        } else {
            command.arg("");
        }
        command.arg(&dir).arg(host).arg("dockerd");
        command.arg("--data-root").arg(dir.join("data"));
        command.arg("--exec-root").arg(dir.join("exec"));
        command.arg("--pidfile").arg(dir.join("pid"));
        command.arg("--host").arg(format!("unix://{}", self.engine_socket(host).display()));
        command.arg("--cgroup-parent").arg(format!("/{}/docker", self.netns_name(host)));
        command.args(["--bridge=none", "--iptables=false", "--ip6tables=false"]).args(options);
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let mut child = self.inside(host, || command.spawn())?.context("cannot run unshare")?;
        std::thread::spawn(move || child.wait());
        wait_for(&format!("the engine of {host}"), DEADLINE, || {
            self.docker(host, &["version"]).map(drop)
        })
        .map_err(|error| error.context(super::daemon::tail(&log)))?;
        // An engine without a bridge deletes that one.
        self.sh(host, DOCKER0)?;
        for port in ports.lines().filter_map(|line| line.split(['@', ' ']).next()) {
            self.sh(host, &format!("ip link set {port} master docker0"))?;
        }
        Ok(())
    }

    /// Ends a host's engine and waits until it is gone. What becomes of its containers is its own
    /// choice: `SIGTERM` lets it make one, `SIGKILL` does not.
    ///
    /// # Errors
    /// None runs, or it does not end.
    pub fn end_engine(&self, host: &str, signal: Signal) -> Result<()> {
        let pids = self.engine_pids(host)?;
        kill(Pid::from_raw(pids[0]), signal)?;
        wait_for("the engine to end", DEADLINE, || {
            ensure!(!pids.iter().any(|pid| is_alive(*pid)), "one of {pids:?} still runs");
            Ok(())
        })
    }

    /// The processes of a host's engine and its containerd.
    ///
    /// # Errors
    /// None runs.
    pub fn engine_pids(&self, host: &str) -> Result<[i32; 2]> {
        let pid = |file: &str| -> Result<i32> {
            let text = fs::read_to_string(self.host_dir(host).join("docker").join(file));
            Ok(text.with_context(|| format!("no engine on {host}"))?.trim().parse()?)
        };
        Ok([pid("pid")?, pid(CONTAINERD)?])
    }

    /// Runs Docker's own command line against a host's engine.
    ///
    /// # Errors
    /// The command fails; the text holds its stderr.
    pub fn docker(&self, host: &str, args: &[&str]) -> Result<String> {
        let mut command = Command::new("docker");
        command.arg("--host").arg(format!("unix://{}", self.engine_socket(host).display()));
        let output =
            command.args(args).stdin(Stdio::null()).output().context("cannot run docker")?;
        checked(&format!("docker {} (on {host})", args.join(" ")), &output)
    }

    /// Gives a host's engine [`IMAGE`], which has a shell, some tools and the lab's `shoal`.
    ///
    /// # Errors
    /// The image cannot be made, or the engine does not take it.
    pub fn import_image(&self, host: &str) -> Result<()> {
        let archive = self.archive()?;
        let archive = archive.to_string_lossy();
        self.docker(host, &["import", "--change", "ENV FROM_IMAGE=yes", &archive, IMAGE]).map(drop)
    }

    /// A command that runs what follows among the mounts of the host's engine, on a host of its own
    /// name. Containers that outlived the last one hold them.
    fn enter_mounts(&self, host: &str) -> Command {
        let engine = self.engine_cgroup(host).map(|cgroup| processes(&cgroup)).unwrap_or_default();
        // What else the last one started may end any moment.
        let shim = engine.into_iter().find(|pid| {
            let name = fs::read_to_string(format!("/proc/{pid}/comm"));
            name.is_ok_and(|name| name.starts_with("containerd-shim"))
        });
        let (program, args) = match shim {
            Some(shim) => (
                "nsenter",
                vec![format!("--target={shim}"), "--mount".to_owned(), "--uts".to_owned()],
            ),
            None => {
                ("unshare", ["--mount", "--uts", "--propagation=slave"].map(str::to_owned).to_vec())
            }
        };
        let mut command = Command::new(program);
        command.args(args).arg("--");
        command
    }

    /// Where the engine is, and the shims of its containers.
    fn engine_cgroup(&self, host: &str) -> Option<PathBuf> {
        self.cgroup(host).map(|cgroup| cgroup.join("engine"))
    }
}
