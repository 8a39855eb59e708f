//! Kernel settings of a task that is about to run: parameters of its namespaces, resource limits,
//! and how readily it is killed when memory runs out.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::OwnedFd;

use nix::fcntl::{OFlag, open, openat};
use nix::sys::stat::Mode;

use super::protocol::Config;
use super::sys;

/// What Docker sets in every network namespace of its own: users other than root may use low ports
/// and send echo requests. A kernel without them does as it does.
const DEFAULTS: [(&str, &str); 2] =
    [("net.ipv4.ip_unprivileged_port_start", "0"), ("net.ipv4.ping_group_range", "0 2147483647")];

/// A way to `/proc/sys` as it was before it was made read-only.
pub(super) fn open_parameters() -> nix::Result<OwnedFd> {
    let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    open("/proc/sys", flags, Mode::empty())
}

/// Sets the parameters, in the namespaces of this process, and closes the way to them.
pub(super) fn set_parameters(parameters: OwnedFd, config: &Config) -> Result<(), String> {
    for (name, value) in DEFAULTS.into_iter().filter(|_| !config.host_network) {
        if config.sysctls.iter().all(|(own, _)| own != name) {
            let _ = set(&parameters, name, value);
        }
    }
    for (name, value) in &config.sysctls {
        set(&parameters, name, value)
            .map_err(|error| format!("write sysctl key {name}: {error}"))?;
    }
    Ok(())
}

fn set(parameters: &OwnedFd, name: &str, value: &str) -> io::Result<()> {
    let path = name.replace('.', "/");
    let flags = OFlag::O_WRONLY | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW;
    File::from(openat(parameters, path.as_str(), flags, Mode::empty())?).write_all(value.as_bytes())
}

/// Sets resource limits and the readiness to be killed; needs the privileges that are given up
/// next.
pub(super) fn set_limits(config: &Config) -> Result<(), String> {
    let adjusted = fs::write("/proc/self/oom_score_adj", config.oom_score_adj.to_string());
    // Without a wish, what the daemon has is good enough.
    if let (Err(error), true) = (adjusted, config.oom_score_adj != 0) {
        return Err(format!("set oom_score_adj to {}: {error}", config.oom_score_adj));
    }
    for limit in &config.rlimits {
        let name = shoal_api::linux::rlimit_name(limit.resource).unwrap_or_default();
        sys::set_limit(limit.resource, limit.soft, limit.hard)
            .map_err(|error| format!("set ulimit {name}: {error}"))?;
    }
    Ok(())
}
