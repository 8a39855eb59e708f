//! A further command in a running task: `shoal task exec`, and what health checks are made of.
//!
//! Started as `shoal shim --exec TASK_DIR`, with the command as [`Exec`] in its environment, before
//! any thread exists in the process. It enters the task's cgroups and namespaces, becomes who the
//! task is, and runs the command there; its exit code is the command's. Nothing of it is written
//! down, and it goes with whoever started it.

use std::convert::Infallible;
use std::env;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sched::{CloneFlags, setns};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, chdir};
use serde::{Deserialize, Serialize};

pub use super::blocking::Blocking;
use super::error::{ShimError, step};
use super::protocol::{CONFIG, Config, Reply, Request, SOCKET, Stage};
use super::relay::{self, Relay};
pub use super::relay::{Raw, Streams};
use super::task_dir::join;
use super::{init, sys};

/// Variable with the command, in JSON. Every user of the host can read a process's arguments, but
/// only root the environment of root's.
const COMMAND: &str = "SHOAL_EXEC";
/// Exit code when the command cannot run, as Docker's.
const CANNOT_RUN: i32 = 126;

/// A further command of a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exec {
    /// Command and arguments.
    pub argv: Vec<String>,
    /// `NAME=value`, beside what the task has.
    pub env: Vec<String>,
    /// Working directory; empty means the task's.
    pub dir: String,
    /// `USER[:GROUP]`; empty means the task's.
    pub user: String,
    /// What it hears and where it speaks.
    pub streams: Streams,
}

impl Exec {
    /// The process that runs it: of `shim_exe`, in the task that has this directory.
    #[must_use]
    pub fn command(&self, shim_exe: &Path, task_dir: &Path) -> Command {
        let mut command = Command::new(shim_exe);
        let json = serde_json::to_string(self).expect("plain fields have a JSON form");
        command.args(["shim", "--exec"]).arg(task_dir).env_clear().env(COMMAND, json);
        command
    }
}

/// The task's namespaces, the one that decides about paths last: all that comes after it is the
/// task's.
const NAMESPACES: [(&str, CloneFlags); 6] = [
    ("pid", CloneFlags::CLONE_NEWPID),
    ("cgroup", CloneFlags::CLONE_NEWCGROUP),
    ("ipc", CloneFlags::CLONE_NEWIPC),
    ("uts", CloneFlags::CLONE_NEWUTS),
    ("net", CloneFlags::CLONE_NEWNET),
    ("mnt", CloneFlags::CLONE_NEWNS),
];

/// Runs the command to its end and gives its exit code; 128 and the signal's number after a signal.
pub(super) fn run(mut args: impl Iterator<Item = OsString>) -> Result<i32, ShimError> {
    let (Some(dir), None) = (args.next(), args.next()) else { return Err(ShimError::Usage) };
    let exec = env::var(COMMAND).ok().and_then(|json| serde_json::from_str(&json).ok());
    let exec: Exec = exec.ok_or(ShimError::Usage)?;
    // The task could look into this process as soon as it is in its namespaces.
    prctl::set_dumpable(false)
        .map_err(|errno| step("make the process non-dumpable", errno.into()))?;
    let config = changed(read_config(dir.as_ref())?, &exec);
    enter(&NAMESPACES, &config.cgroups)?;
    let relay =
        Relay::new(exec.streams).map_err(|source| step("create its standard streams", source))?;
    // The next process to be forked is the first that is in the task's process namespace.
    match sys::fork().map_err(|errno| step("fork", errno.into()))? {
        Some(command) => {
            relay::serve(relay, command).map_err(|source| step("relay the command's I/O", source))
        }
        None => {
            let Err(error) = become_command(&config, relay);
            let _ = writeln!(io::stderr(), "{error}");
            std::process::exit(CANNOT_RUN)
        }
    }
}

/// Changes to a task's directory, and reads its configuration.
pub(super) fn read_config(dir: &Path) -> Result<Config, ShimError> {
    chdir(dir).map_err(|errno| step("change to the task directory", errno.into()))?;
    let config = fs::read(CONFIG).and_then(|json| Ok(serde_json::from_slice(&json)?));
    config.map_err(|source| step("read config.json", source))
}

/// How the command runs: as the task does, but for what is asked.
fn changed(mut config: Config, exec: &Exec) -> Config {
    let or = |own: &mut String, asked: &String| {
        if !asked.is_empty() {
            own.clone_from(asked);
        }
    };
    or(&mut config.dir, &exec.dir);
    or(&mut config.user, &exec.user);
    config.env.extend(exec.env.iter().cloned());
    // An init is for process 1.
    Config { argv: exec.argv.clone(), init: false, ..config }
}

/// Enters the task's cgroups and namespaces.
pub(super) fn enter(kinds: &[(&str, CloneFlags)], cgroups: &[PathBuf]) -> Result<(), ShimError> {
    let running = || match status() {
        Ok(Reply { stage: Stage::Running, pid, .. }) => Ok(pid),
        Ok(_) => Err(ShimError::Task("the task is not running".into())),
        Err(source) => Err(step("query the task's shim", source)),
    };
    let task = running()?;
    let mut namespaces = Vec::new();
    for &(name, kind) in kinds {
        let namespace = File::open(format!("/proc/{task}/ns/{name}"));
        namespaces.push((namespace.map_err(|source| step("find the task", source))?, kind));
    }
    // The process had not been waited for a moment later, so the number was still its own.
    running()?;
    for cgroup in cgroups {
        join(cgroup, Pid::this()).map_err(|source| step("enter the task's cgroup", source))?;
    }
    for (namespace, kind) in namespaces {
        setns(namespace, kind).map_err(|errno| step("enter a namespace", errno.into()))?;
    }
    Ok(())
}

/// Where the task stands, by its shim; the current directory is the task's.
fn status() -> io::Result<Reply> {
    let mut shim = UnixStream::connect(SOCKET)?;
    let mut line = serde_json::to_vec(&Request::Status).expect("a request has a JSON form");
    line.push(b'\n');
    shim.write_all(&line)?;
    let mut answer = String::new();
    BufReader::new(shim).read_line(&mut answer)?;
    serde_json::from_str(&answer).map_err(io::Error::other)
}

/// Runs the command in this process; returns why it could not.
fn become_command(config: &Config, relay: Relay) -> Result<Infallible, String> {
    // Whoever waits for it may be told to stop waiting.
    prctl::set_pdeathsig(Signal::SIGKILL)
        .map_err(|errno| format!("set the parent-death signal: {}", errno.desc()))?;
    relay.take().map_err(|error| format!("set standard streams: {error}"))?;
    init::become_command(config, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commands_environment_is_not_among_the_arguments_that_everybody_sees() {
        let exec = Exec { env: vec!["PASSWORD=hidden".into()], ..Exec::default() };
        let command = exec.command(Path::new("/shoal"), Path::new("/tasks/t"));
        let arguments: Vec<_> = command.get_args().collect();
        assert_eq!(arguments, ["shim", "--exec", "/tasks/t"]);
        let variables: Vec<_> = command.get_envs().collect();
        assert_eq!(variables.len(), 1);
    }
}
