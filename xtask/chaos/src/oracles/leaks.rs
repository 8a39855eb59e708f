//! When all services are removed, each host holds what it held before the first was created.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum as _;
use shoal_tests::lab::{CLIENT, Lab, daemon, sweep, wait_for};

use crate::plan::{Host, Service, join};

/// The metrics of maps may be a minute old.
const DEADLINE: Duration = Duration::from_secs(90);
/// A leader has more connections than a follower, and some files are opened on first use.
const SPARE_DESCRIPTORS: usize = 24;
/// The kinds of things that a host must not lose. The others are Shoal's own.
const KEPT: [&str; 3] = ["interface ", "address ", "route "];

/// What a host holds.
pub struct Inventory {
    host: Host,
    things: BTreeSet<String>,
    /// The daemon's open files, without one for each pinned program.
    descriptors: usize,
    processes: usize,
}

impl Inventory {
    pub fn of(lab: &Lab, host: Host) -> Result<Self> {
        let name = host.name();
        let cgroup = lab.cgroup(name).context("needs cgroups of version 2")?;
        // Pins of links are named by interface indexes, which change at a reboot. Link-local routes
        // come and go with a link's carrier. Maps that are created on first use are never freed,
        // and their number is bounded. Optional programs are pinned on first use too, in the
        // directory of their build.
        let script = format!(
            "ip -brief link | sed 's/[@ ].*//; s/^/interface /'
             ip -oneline address show scope global | awk '{{ print \"address\", $4 }}'
             for family in -4 -6; do ip $family route; done |
                 awk '!/^fe80:/ {{ print \"route\", $1, $2, $3 }}'
             cd '{}'; find bpf -type f ! -name 'BACKENDS_[0-9]*' ! -name PINS_0 ! -name TAGS_0 \
                 ! -name 'BINDING*_0' ! -name SPLICES_0 ! -name ACCOUNTS_0 ! -name ENDED_FLOWS_0 \
                 ! -name 'COOKIES_[0-9]*' |
                 sed -E 's|^(bpf/programs/[^/]+)/.*|\\1|' | awk '!/^bpf.programs/ || !seen[$0]++' |
                 sed 's/-[0-9]*$//' | sort | uniq -c | sed 's/^ */pins: /'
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
        let count = format!("find '{}/bpf/programs' -type f", lab.host_dir(name).display());
        let programs = lab.sh(name, &count)?.lines().count();
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))?.count().saturating_sub(programs);
        Ok(Self { host, things, descriptors, processes })
    }

    /// Waits until the host holds this again, and its maps have nothing of any service.
    pub fn is_restored(&self, lab: &Lab) -> Result<()> {
        wait_for(&format!("{} to clean up", self.host), DEADLINE, || {
            let now = Self::of(lab, self.host)?;
            let mut faults = differences(&self.things, &now.things);
            faults.extend(published_ports(lab, self.host)?);
            faults.extend(endpoints(lab, self.host)?);
            ensure!(faults.is_empty(), "{}", join(faults, "; "));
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

fn differences(before: &BTreeSet<String>, now: &BTreeSet<String>) -> Vec<String> {
    let new = now.difference(before).map(|it| format!("it has {it}"));
    let lost = before.difference(now).filter(|it| KEPT.iter().any(|kind| it.starts_with(kind)));
    new.chain(lost.map(|it| format!("it lost {it}"))).collect()
}

/// Names the services' ports that still have a frontend. `trace --explain` reads the pinned maps,
/// and sends no packet.
fn published_ports(lab: &Lab, host: Host) -> Result<Vec<String>> {
    let (client, address) = (format!("{}:40000", lab.addr(CLIENT)), lab.addr(host.name()));
    let mut found = Vec::new();
    for service in Service::value_variants() {
        for protocol in ["tcp", "udp"] {
            let port = format!("{}/{protocol}", service.port());
            let to = format!("{address}:{port}");
            let output = lab.shoal_output(host.name(), &["trace", "--explain", &client, &to])?;
            let error = String::from_utf8_lossy(&output.stderr);
            if !error.contains("no service publishes") {
                let verdict = if output.status.success() { "it is served" } else { error.trim() };
                found.push(format!("port {port} is not free ({verdict})"));
            }
        }
    }
    Ok(found)
}

/// Names the number of local tasks in the map `ENDPOINTS`, unless it is empty.
fn endpoints(lab: &Lab, host: Host) -> Result<Option<String>> {
    let metrics = lab.shoal(host.name(), &["metrics"])?;
    let count = endpoint_count(&metrics).context("its metrics do not count endpoints")?;
    Ok((count > 0).then(|| format!("its map of endpoints has {count} entries")))
}

fn endpoint_count(metrics: &str) -> Option<u64> {
    let series = r#"shoal_map_entries{map="endpoints"} "#;
    metrics.lines().find_map(|line| line.strip_prefix(series))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_must_gain_nothing_and_keep_its_interfaces_addresses_and_routes() {
        let before = BTreeSet::from(["interface eth0", "route ::/0", "mount /a"].map(String::from));
        let now = BTreeSet::from(["interface eth0", "mount /b"].map(String::from));
        assert_eq!(differences(&before, &now), ["it has mount /b", "it lost route ::/0"]);
        assert!(differences(&before, &before).is_empty());
    }

    #[test]
    fn endpoints_are_counted_by_their_own_series() {
        let metrics = "shoal_map_capacity{map=\"endpoints\"} 4096\n\
            shoal_map_entries{map=\"flows\"} 7\n\
            shoal_map_entries{map=\"endpoints\"} 2\n";
        assert_eq!(endpoint_count(metrics), Some(2));
        assert_eq!(endpoint_count("shoal_node_healthy 1\n"), None);
    }
}
