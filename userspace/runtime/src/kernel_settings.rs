//! Dry run of a task's sysctls and ulimits. The kernel decides on them, whatever the runtime.

use std::fs::{self, OpenOptions};
use std::io::ErrorKind;

use nix::sched::{CloneFlags, unshare};
use shoal_api::{Predefined, Subject, TaskSpec, Ulimit, linux};

use crate::ExecutorError;
use crate::findings::Findings;

/// Notes the settings that the kernel would refuse when the task starts.
pub(crate) fn check(task: &TaskSpec, findings: &mut Findings) {
    let Some(container) = &task.container else { return };
    let on_host = task.predefined_network() == Some(Predefined::Host);
    let is_networks =
        |name: &&String| name.starts_with("net.") && linux::is_namespaced_sysctl(name);
    for (name, why) in refused(container.sysctls.keys().filter(is_networks).collect(), on_host) {
        let error = ExecutorError(format!("sysctl {name} {why}"));
        findings.add::<()>(Subject::Container, "sysctls", Err(error));
    }
    let most =
        fs::read_to_string("/proc/sys/fs/nr_open").ok().and_then(|it| it.trim().parse().ok());
    for (limit, most) in container.ulimits.iter().filter_map(|limit| Some((limit, most?))) {
        findings.add(Subject::Container, "ulimits", open_files(limit, most));
    }
}

/// Those of the network's parameters that a task cannot set, each with cause and remedy.
fn refused(names: Vec<&String>, on_host: bool) -> Vec<(&String, &'static str)> {
    if on_host || names.is_empty() {
        let why = "cannot be set on the host network: set it on the node";
        return names.into_iter().map(|name| (name, why)).collect();
    }
    // A new namespace shows what a task's has, except for its interfaces. Nothing is written.
    let probe = || {
        unshare(CloneFlags::CLONE_NEWNET).ok()?;
        let refusal = |name: &str| {
            let path = format!("/proc/sys/{}", name.replace('.', "/"));
            let kind = OpenOptions::new().write(true).open(path).err()?.kind();
            matches!(kind, ErrorKind::NotFound | ErrorKind::PermissionDenied)
                .then_some("is unknown to this kernel, or is not namespaced: set it on the node")
        };
        let names = names.into_iter().filter(|name| !is_of_an_interface(name));
        Some(names.filter_map(|name| Some((name, refusal(name)?))).collect())
    };
    std::thread::scope(|scope| scope.spawn(probe).join().ok().flatten()).unwrap_or_default()
}

/// Such as `net.ipv4.conf.eth0.rp_filter`.
fn is_of_an_interface(name: &str) -> bool {
    let parts: Vec<&str> = name.split('.').collect();
    matches!(parts[..], [_, _, "conf" | "neigh", of, ..] if !matches!(of, "all" | "default"))
}

/// Not even root may exceed `fs.nr_open`, so `nofile` cannot be unlimited either.
fn open_files(limit: &Ulimit, most: i64) -> Result<(), ExecutorError> {
    if limit.name != "nofile" || (0..=most).contains(&limit.hard) {
        return Ok(());
    }
    let text = format!("ulimit nofile exceeds fs.nr_open of the node: use at most {most}");
    Err(ExecutorError(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parameter_that_a_network_namespace_lacks_is_refused() {
        let names = [
            "net.core.somaxconn",
            "net.ipv4.conf.eth7.rp_filter",
            "net.core.netdev_max_backlog",
            "net.ipv4.conf.all.colour",
        ]
        .map(str::to_owned);
        let refused = |on_host| {
            let refused = refused(names.iter().collect(), on_host);
            refused.into_iter().map(|(name, _)| name.clone()).collect::<Vec<_>>()
        };
        assert_eq!(refused(false), names[2..]);
        assert_eq!(refused(true), names);
    }

    #[test]
    fn open_files_have_a_maximum_and_other_limits_have_none() {
        let fits = |name: &str, hard| open_files(&Ulimit { name: name.into(), soft: 1, hard }, 9);
        assert!(fits("nofile", 9).is_ok() && fits("memlock", -1).is_ok());
        assert!(fits("nofile", 10).is_err() && fits("nofile", -1).is_err());
    }
}
