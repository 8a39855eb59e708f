//! When all services are removed, each host holds what it held before the first was created.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use shoal_tests::lab::{Lab, daemon, sweep, wait_for};

use crate::plan::{Host, join};

const DEADLINE: Duration = Duration::from_secs(30);
/// A leader has more connections than a follower, and some files are opened on first use.
const SPARE_DESCRIPTORS: usize = 24;

/// What a host holds.
pub struct Inventory {
    host: Host,
    things: BTreeSet<String>,
    descriptors: usize,
    processes: usize,
}

impl Inventory {
    pub fn of(lab: &Lab, host: Host) -> Result<Self> {
        let name = host.name();
        let cgroup = lab.cgroup(name).context("needs cgroups of version 2")?;
        // Pins of links are named by interface indexes, which change at a reboot.
        let script = format!(
            "ip -brief link | sed 's/[@ ].*//; s/^/interface /'
             ip -oneline address show scope global | awk '{{ print \"address\", $4 }}'
             cd '{}'; echo $(find bpf -type f | wc -l) pins
             find state/tasks -mindepth 1 -maxdepth 1 || true
             find '{}' -mindepth 2 -type d",
            lab.host_dir(name).display(),
            cgroup.display()
        );
        let mut things: BTreeSet<_> = lab.sh(name, &script)?.lines().map(str::to_owned).collect();
        let mounts = sweep::mounts_below(&lab.host_dir(name))?;
        things.extend(mounts.iter().map(|it| format!("mount {}", it.display())));
        let processes = daemon::processes(&cgroup).len();
        let pid =
            lab.daemon_pid(name).with_context(|| format!("the daemon of {host} has exited"))?;
        Ok(Self {
            host,
            things,
            processes,
            descriptors: fs::read_dir(format!("/proc/{pid}/fd"))?.count(),
        })
    }

    /// Waits until the host holds no more than this.
    pub fn is_restored(&self, lab: &Lab) -> Result<()> {
        wait_for(&format!("{} to clean up", self.host), DEADLINE, || {
            let now = Self::of(lab, self.host)?;
            let [new, old] = [&now.things - &self.things, &self.things - &now.things];
            ensure!(new.is_empty(), "it has {}; gone are: {}", join(new, ", "), join(old, ", "));
            // The launcher of shims starts with the first task, and stays.
            ensure!(now.processes <= self.processes + 1, "it has {} processes", now.processes);
            let (before, after) = (self.descriptors, now.descriptors);
            ensure!(
                after <= before + SPARE_DESCRIPTORS,
                "its daemon had {before} descriptors, and has {after}"
            );
            Ok(())
        })
    }
}
