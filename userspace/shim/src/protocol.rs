//! Protocol between daemon and shim, and the files of a task's directory.
//!
//! The daemon writes `config.json`, starts the shim and talks to it over `shim.sock`: one JSON
//! object per line, a request gets one reply in order. `{"op":"status"}` tells where the task
//! stands, `{"op":"start"}` runs the command and answers when it runs or cannot,
//! `{"op":"signal","number":15}` sends a signal to the task's first process, and `{"op":"wait"}`
//! is answered when the task has ended. How it ended is in `exit.json` too, which appears whole or
//! not at all; after that the shim goes. While it lives it holds a record lock on `shim.lock`.
//!
//! What no disk may hold comes over the shim's standard input, in the order of `config.json`'s
//! `files`: for each its length in eight bytes, the lowest first, and its data.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::logs;

/// What to run; written by the daemon before the shim starts.
pub const CONFIG: &str = "config.json";
/// This file exists on a host with SELinux.
pub const SELINUX_ENABLED: &str = "/sys/fs/selinux/enforce";
/// Every container of an engine may use a file with this label, as with Docker's `:z`.
pub const SELINUX_SHARED: &str = "system_u:object_r:container_file_t:s0";
/// The name of the AppArmor profile that keeps those of the host away from tasks.
pub const APPARMOR_PROFILE: &str = "shoal-task";
/// Where the shim listens.
pub const SOCKET: &str = "shim.sock";
/// Locked by the living shim.
pub const LOCK: &str = "shim.lock";
/// How the task ended: an [`Exit`].
pub const EXIT: &str = "exit.json";
/// What the shim itself has to complain about.
pub const COMPLAINTS: &str = "shim.log";
/// Where the task's root is put together, in its own mount namespace; empty for all others.
pub const ROOT: &str = "root";
/// Where the image is in that namespace, read-only.
pub const IMAGE: &str = "image";
/// Where the task's secrets and configs are in that namespace, in memory.
pub const FILES: &str = "files";
/// Where the memory is that takes the task's writes, in that namespace.
pub const MEMORY: &str = "memory";
/// What the task wrote to its root.
pub const LAYER: &str = "layer";
/// Anonymous volumes, which stay until the task is forgotten.
pub const VOLUMES: &str = "volumes";
/// Where a container that an engine made waits for its start. It is there as long as the task has
/// not begun.
pub const STARTER_SOCKET: &str = "starter.sock";
/// The same socket as the container has it.
pub const STARTER_SOCKET_INSIDE: &str = "/dev/shoal/socket";
/// Size of the tmpfs that keeps an engine from creating an anonymous volume. It tells that tmpfs
/// from others, and is a multiple of every page size.
pub const PLACEHOLDER_BYTES: u32 = 3 << 16;

/// One task, as the shim needs to know it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// Host name inside.
    pub hostname: String,
    /// Directory on the host that the task's root is made of; it is never written to. Empty where
    /// there are layers.
    pub root: PathBuf,
    /// Directories of an image's layers in its place, the uppermost first.
    #[serde(default)]
    pub layers: Vec<PathBuf>,
    /// What the task writes to its root goes to disk; to memory where the disk's file system is the
    /// image's own and cannot hold it.
    #[serde(default)]
    pub layer_on_disk: bool,
    /// The task cannot write to its root.
    #[serde(default)]
    pub read_only: bool,
    /// Command and arguments.
    pub argv: Vec<String>,
    /// `NAME=value`, complete but for a `HOME` that the spec does not say.
    pub env: Vec<String>,
    /// Working directory inside, made if it is missing; empty means `/`.
    pub dir: String,
    /// `USER[:GROUP]` as the image names them; empty means root.
    #[serde(default)]
    pub user: String,
    /// Number of the signal that asks the task to stop; 0 in what an earlier release wrote.
    #[serde(default)]
    pub stop_signal: i32,
    /// Further groups.
    #[serde(default)]
    pub groups: Vec<String>,
    /// The task's cgroups, made by the daemon: several in trees of version 1.
    pub cgroups: Vec<PathBuf>,
    /// Where the shim itself belongs, so that it outlives the daemon's unit.
    pub shim_cgroup: Option<PathBuf>,
    /// Directories inside the root that the task must not see: the daemon's own.
    pub hide: Vec<PathBuf>,
    /// Where the output goes, and how much of it is kept.
    #[serde(default)]
    pub log: logs::Config,
    /// In the order in which they are mounted.
    #[serde(default)]
    pub mounts: Vec<Mount>,
    /// The image's `VOLUME`s that lie inside these mounts, outer ones first. Each is filled from
    /// the image if it is empty.
    #[serde(default)]
    pub image_volumes: Vec<PathBuf>,
    /// Devices besides the standard ones.
    #[serde(default)]
    pub devices: Vec<Device>,
    /// Files whose data comes over standard input.
    #[serde(default)]
    pub files: Vec<File>,
    /// Files of the task's directory that cover those of the same name in `/etc`.
    #[serde(default)]
    pub etc: Vec<String>,
    /// Its standard streams are a terminal of its own.
    #[serde(default)]
    pub tty: bool,
    /// Without a terminal, reading its standard input blocks instead of ending.
    #[serde(default)]
    pub open_stdin: bool,
    /// A process of ours is number 1 and reaps orphans.
    #[serde(default)]
    pub init: bool,
    /// Resource limits.
    #[serde(default)]
    pub rlimits: Vec<Rlimit>,
    /// Capabilities of the task, one bit each: those of them that the daemon has.
    #[serde(default)]
    pub capabilities: u64,
    /// Capabilities that it must have.
    #[serde(default)]
    pub capabilities_needed: u64,
    /// Set-user-ID bits and file capabilities have no effect.
    #[serde(default)]
    pub no_new_privileges: bool,
    /// No seccomp filter is installed.
    #[serde(default)]
    pub seccomp_unconfined: bool,
    /// The command runs under [`APPARMOR_PROFILE`].
    #[serde(default)]
    pub apparmor: bool,
    /// Kernel parameters of the task's namespaces: name, value.
    #[serde(default)]
    pub sysctls: Vec<(String, String)>,
    /// It has the network of its host, and none of its own.
    #[serde(default)]
    pub host_network: bool,
    /// The kernel's readiness to kill the task when memory runs out.
    #[serde(default)]
    pub oom_score_adj: i32,
    /// The container's labels, for whoever looks into the directory.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
}

/// The placeholders in a container of an engine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uncover {
    /// The image's `VOLUME`s that have one, outer ones first.
    pub volumes: Vec<PathBuf>,
    /// The targets of the container's other mounts.
    pub others: Vec<PathBuf>,
}

/// A secret or a config, without its data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// Absolute path inside.
    pub target: PathBuf,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Permission bits.
    pub mode: u32,
}

/// A device node in the task's tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// Absolute path inside.
    pub target: PathBuf,
    /// File type and permission bits, as stat(2) has them.
    pub mode: u32,
    /// Major and minor number, as stat(2) has them.
    pub number: u64,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
}

/// Something of the host, or of its own, in the task's tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// Absolute path inside; made if it is missing.
    pub target: PathBuf,
    /// The task cannot write to it.
    pub read_only: bool,
    /// What is there.
    pub source: Source,
}

/// What is mounted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Source {
    /// A directory or file of the host.
    Bind {
        /// Where it is.
        path: PathBuf,
        /// With what is mounted below it.
        recursive: bool,
        /// What becomes of later mounts below it.
        propagation: Propagation,
    },
    /// A volume.
    Volume {
        /// Its directory.
        path: PathBuf,
        /// Directory inside it; empty means all of it.
        subpath: PathBuf,
        /// An empty one takes over what the image has at the target.
        copy: bool,
        /// With what is mounted below it.
        #[serde(default)]
        recursive: bool,
    },
    /// Memory of the task's own.
    Tmpfs {
        /// 0 means no limit of its own.
        size_bytes: u64,
        /// Permission bits.
        mode: u32,
        /// Whether programs on it may run.
        #[serde(default)]
        exec: bool,
        /// The user and the group of its root directory.
        #[serde(default)]
        owner: (u32, u32),
    },
}

/// What becomes of mounts that are made later, on either side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Propagation {
    /// Neither side sees the other's.
    Private,
    /// The task sees the host's.
    Slave,
    /// Both sides see the other's.
    Shared,
}

/// A resource limit, as setrlimit(2) takes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rlimit {
    /// Its number.
    pub resource: u32,
    /// The kernel's largest number means no limit, here and below.
    pub soft: u64,
    /// As far as the task may raise it.
    pub hard: u64,
}

/// What the daemon asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum Request {
    /// Where does the task stand?
    Status,
    /// Run the command.
    Start,
    /// Send a signal to the task's first process.
    Signal {
        /// Its number.
        number: i32,
    },
    /// Answer when the task has ended.
    Wait,
}

/// Where the task stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// Namespaces and root are made, the command does not run.
    Created,
    /// The command runs.
    Running,
    /// The first process has ended, and with it all others.
    Exited,
}

/// What the shim answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// Where the task stands now.
    pub stage: Stage,
    /// The task's first process, as the host numbers it.
    pub pid: i32,
    /// Why the request could not be done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// How it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<Exit>,
}

/// How a task ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// Exit code; 128 and the signal's number after a signal, as shells and Docker say it.
    pub code: i32,
    /// The signal that ended it.
    pub signal: Option<i32>,
    /// Why the command could not even run.
    pub error: Option<String>,
    /// When, in nanoseconds since the epoch.
    pub at_ns: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(request: Request, line: &str) {
        assert_eq!(serde_json::to_string(&request).unwrap(), line);
        assert_eq!(serde_json::from_str::<Request>(line).unwrap(), request);
    }

    #[test]
    fn requests_are_the_lines_that_the_header_promises() {
        check(Request::Status, r#"{"op":"status"}"#);
        check(Request::Start, r#"{"op":"start"}"#);
        check(Request::Signal { number: 15 }, r#"{"op":"signal","number":15}"#);
        check(Request::Wait, r#"{"op":"wait"}"#);
    }
}
