//! Resource leaks: after many updates, a host holds what it held after the first ones.
//!
//! Eight updates by default; `SHOAL_UPDATES=24` is a day of hourly ones.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use aya::maps::{Array, HashMap, Map, MapData};
use shoal_datapath::abi::{Backend, Endpoint, EndpointKey, Peer, PeerKey, maps};
use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

/// After so many, caches are warm and each slot has all of its history: five ended tasks.
const SETTLED: usize = 6;

/// What grows in a host that forgets something.
#[derive(Debug, PartialEq, Eq)]
struct Held {
    /// Of the daemon, without those of other labs, which come and go.
    mounts: usize,
    interfaces: usize,
    /// Programs and their attachments in the kernel.
    pins: usize,
    /// One for each task that its managers have not forgotten.
    task_directories: usize,
    /// Of the kernel's tables that a plan fills: local tasks, backends, and addresses on networks.
    entries: [usize; 3],
}

/// Figures that move a little by themselves.
#[derive(Debug)]
struct Moving {
    descriptors: usize,
    memory_kib: u64,
    /// Of the daemon's directory but the Raft log, which has its own limits.
    disk_kib: u64,
}

/// Entries of the daemon's tables, as any program of the host could read them.
fn entries(pins: &Path) -> Result<[usize; 3]> {
    let open = |name: &str| {
        Ok::<_, anyhow::Error>(Map::from_map_data(MapData::from_pin(pins.join(name))?)?)
    };
    let endpoints: HashMap<_, EndpointKey, Endpoint> = open(maps::ENDPOINTS)?.try_into()?;
    let (mut used, mut addresses) = (0, 0);
    for pin in fs::read_dir(pins)? {
        let name = pin?.file_name().to_string_lossy().into_owned();
        match name.split_once('_') {
            Some((maps::BACKENDS, _)) => {
                let page: Array<_, Backend> = open(&name)?.try_into()?;
                used += page.iter().flatten().filter(|backend| backend.node != 0).count();
            }
            Some((maps::PEERS, _)) => {
                addresses += HashMap::<_, PeerKey, Peer>::try_from(open(&name)?)?.keys().count();
            }
            _ => {}
        }
    }
    Ok([endpoints.keys().count(), used, addresses])
}

/// KiB of all files below a directory but those of the Raft log.
fn disk_kib(directory: &Path) -> Result<u64> {
    let mut kib = 0;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        kib += entry.metadata()?.blocks() / 2;
        if entry.file_type()?.is_dir() && entry.file_name() != "raft" {
            // What goes meanwhile holds nothing.
            kib += disk_kib(&entry.path()).unwrap_or_default();
        }
    }
    Ok(kib)
}

/// Counts a process's mounts that are in a host's directory, or that the machine does not have.
fn own_mounts(process: &Path, host_dir: &Path) -> Result<usize> {
    let points = |process: &Path| -> Result<Vec<PathBuf>> {
        let table = fs::read_to_string(process.join("mountinfo"))?;
        Ok(table.lines().filter_map(|line| Some(line.split(' ').nth(4)?.into())).collect())
    };
    let machine = Path::new("/proc/self");
    let (before, all, after) = (points(machine)?, points(process)?, points(machine)?);
    let is_machines = |point| before.contains(point) || after.contains(point);
    Ok(all.iter().filter(|point| point.starts_with(host_dir) || !is_machines(point)).count())
}

fn look(cluster: &Cluster, host: &str) -> Result<(Held, Moving)> {
    let count = |path: &Path| fs::read_dir(path).map(Iterator::count);
    let daemon = cluster.lab.daemon_pid(host).context("the daemon runs")?;
    let process = Path::new("/proc").join(daemon.to_string());
    let status = fs::read_to_string(process.join("status"))?;
    let memory = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let memory = memory.and_then(|text| text.split_whitespace().next()).context("no memory")?;
    let pins = cluster.lab.host_dir(host).join("bpf").to_string_lossy().into_owned();
    let state = cluster.lab.host_dir(host).join("state");
    let maps = process.join("root").join(&pins[1..]).join("maps");
    let held = Held {
        mounts: own_mounts(&process, &cluster.lab.host_dir(host))?,
        interfaces: cluster.lab.run(host, &["ip", "-oneline", "link"])?.lines().count(),
        pins: cluster.lab.run(host, &["find", &pins, "-type", "f"])?.lines().count(),
        task_directories: count(&state.join("tasks"))?,
        entries: entries(&maps).with_context(|| format!("{}", maps.display()))?,
    };
    let descriptors = count(&process.join("fd"))?;
    let disk_kib = disk_kib(&state)?;
    Ok((held, Moving { descriptors, memory_kib: memory.parse()?, disk_kib }))
}

#[test]
fn updates_leave_no_host_with_more_than_it_had() {
    needs_root!();
    let updates = std::env::var("SHOAL_UPDATES").map_or(SETTLED + 2, |text| text.parse().unwrap());
    let cluster = Cluster::up("ll", 2);
    cluster.create("web", 4, "8080:80", &[]);
    let update = |number: usize| {
        let variable = format!("VERSION={number}");
        let quick = ["--update-parallelism", "2", "--update-monitor", "0s"];
        cluster.shoal(
            &[&["service", "update", "--env-add", &variable], &quick[..], &["web"]].concat(),
        );
    };
    (0..SETTLED).for_each(update);
    let hosts = cluster.lab.nodes();
    let settled = hosts.iter().map(|host| cluster.must(look(&cluster, host)));
    let settled: Vec<_> = settled.collect();
    (SETTLED..updates).for_each(update);
    for (host, (held, before)) in hosts.iter().zip(settled) {
        // What ended last is being cleaned up.
        cluster.wait(&format!("{host} to hold what it held"), 30, || {
            let (now, moving) = look(&cluster, host)?;
            println!("{host}: {now:?}, {moving:?}");
            anyhow::ensure!(now == held, "{now:?}, and not {held:?}");
            let are_flat = moving.descriptors <= before.descriptors + 8
                && moving.memory_kib <= before.memory_kib + before.memory_kib / 4
                && moving.disk_kib <= before.disk_kib + 512;
            anyhow::ensure!(are_flat, "{moving:?} grew from {before:?}");
            Ok(())
        });
    }
}
