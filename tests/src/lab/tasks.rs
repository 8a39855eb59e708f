//! Finds the tasks that run on a lab's hosts, and what their kernel counted.
//!
//! A task is recognised from outside, by the environment that the agent gives it and the cgroup
//! it runs in: tests must not have to believe the daemon they test.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{Lab, daemon, netns};

/// One running task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    /// `web.1`, from the task's environment.
    pub name: String,
    /// The task's id, from the same place.
    pub id: String,
    /// The host it runs on.
    pub host: String,
    /// Its first process.
    pub pid: i32,
}

impl Task {
    /// Works on a thread of its own in the task's network namespace.
    ///
    /// # Errors
    /// The task is gone, or what the work fails with.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        netns::inside(&self.netns(), work)?
    }

    /// The file that stands for its network namespace.
    pub fn netns(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}/ns/net", self.pid))
    }
}

impl Lab {
    /// The tasks that run now, by host and name.
    pub fn tasks(&self) -> Vec<Task> {
        let mut first: BTreeMap<(String, String, String), i32> = BTreeMap::new();
        for host in self.nodes() {
            let Some(cgroup) = self.cgroup(&host) else { continue };
            for pid in daemon::processes(&cgroup) {
                let Some(name) = environment(pid, "SHOAL_TASK_NAME") else { continue };
                let id = environment(pid, "SHOAL_TASK_ID").unwrap_or_default();
                // A task's children carry its environment too: the oldest stands for it.
                let oldest = first.entry((host.clone(), name, id)).or_insert(pid);
                *oldest = pid.min(*oldest);
            }
        }
        first.into_iter().map(|((host, name, id), pid)| Task { name, id, host, pid }).collect()
    }

    /// Kills a task's first process, and with it the task.
    ///
    /// # Errors
    /// It is gone already.
    pub fn kill_task(&self, task: &Task) -> Result<()> {
        kill(Pid::from_raw(task.pid), Signal::SIGKILL)
            .with_context(|| format!("cannot kill {} (process {})", task.name, task.pid))
    }

    /// Runs a command of the task's image inside the task, as its users would, and gives what it
    /// wrote.
    ///
    /// # Errors
    /// It cannot be started or fails.
    pub fn run_in(&self, task: &Task, argv: &[&str]) -> Result<String> {
        let pid = task.pid.to_string();
        let enter = ["--target", &pid, "--mount", "--uts", "--net", "--"];
        let output = Command::new("nsenter").args(enter).args(argv).output();
        let output = output.context("cannot run nsenter")?;
        super::checked(&format!("{} (in {})", argv.join(" "), task.name), &output)
    }

    /// Fails if any host or task counted a packet with a bad checksum since it was made.
    ///
    /// # Errors
    /// It did; the text names where and which counter.
    pub fn check_checksums(&self) -> Result<()> {
        let mut places: Vec<(String, PathBuf)> =
            self.hosts().into_iter().map(|host| (host.clone(), self.netns(&host))).collect();
        for task in self.tasks() {
            places.push((task.name.clone(), task.netns()));
        }
        for (place, netns) in places {
            if !netns.exists() {
                continue; // A task that ended meanwhile.
            }
            let bad = match netns::inside(&netns, checksum_errors) {
                Err(_) if !netns.exists() => continue,
                counted => counted??,
            };
            if !bad.is_empty() {
                bail!("{place} saw packets with a bad checksum: {}", bad.join(", "));
            }
        }
        Ok(())
    }
}

/// `InCsumErrors` counters that are not zero, in the calling thread's namespace.
fn checksum_errors() -> Result<Vec<String>> {
    // `/proc/net` shows the namespace of the process, `thread-self` that of this thread.
    let snmp = fs::read_to_string("/proc/thread-self/net/snmp").context("cannot read snmp")?;
    let snmp6 = fs::read_to_string("/proc/thread-self/net/snmp6").unwrap_or_default();
    Ok(nonzero_checksum_errors(&snmp, &snmp6))
}

fn nonzero_checksum_errors(snmp: &str, snmp6: &str) -> Vec<String> {
    let mut bad = Vec::new();
    let lines: Vec<&str> = snmp.lines().collect();
    for pair in lines.as_chunks::<2>().0 {
        let mut fields = pair[0].split_whitespace().zip(pair[1].split_whitespace());
        let protocol = fields.next().map_or("", |(name, _)| name.trim_end_matches(':'));
        for (name, value) in fields {
            if name == "InCsumErrors" && value != "0" {
                bad.push(format!("{protocol}{name} {value}"));
            }
        }
    }
    for line in snmp6.lines() {
        let mut words = line.split_whitespace();
        if let (Some(name), Some(value)) = (words.next(), words.next())
            && name.ends_with("InCsumErrors")
            && value != "0"
        {
            bad.push(format!("{name} {value}"));
        }
    }
    bad
}

/// A variable of a process's environment.
fn environment(pid: i32, key: &str) -> Option<String> {
    let bytes = fs::read(format!("/proc/{pid}/environ")).ok()?;
    bytes.split(|byte| *byte == 0).find_map(|pair| {
        let text = String::from_utf8_lossy(pair);
        text.strip_prefix(key)?.strip_prefix('=').map(str::to_owned)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checksum_error_is_seen_in_every_protocol() {
        let snmp = "Tcp: InSegs InCsumErrors\nTcp: 5 2\nUdp: InCsumErrors\nUdp: 0\n";
        let snmp6 = "Udp6InCsumErrors 3\nIp6InReceives 9\n";
        assert_eq!(
            nonzero_checksum_errors(snmp, snmp6),
            ["TcpInCsumErrors 2", "Udp6InCsumErrors 3"]
        );
    }

    #[test]
    fn no_error_means_an_empty_list() {
        let snmp = "Tcp: InSegs InCsumErrors\nTcp: 5 0\n";
        assert!(nonzero_checksum_errors(snmp, "Udp6InCsumErrors 0\n").is_empty());
    }

    #[test]
    fn the_own_process_is_found_by_its_environment() {
        let pid = i32::try_from(std::process::id()).unwrap();
        assert_eq!(environment(pid, "PATH"), std::env::var("PATH").ok());
    }
}
