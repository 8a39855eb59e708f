//! Reads one task's counters: from the data plane, its network namespace and its cgroup.

use std::fs::File;
use std::io::Read as _;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use ipnetwork::IpNetwork;
use shoal_api::{Predefined, Task};
use shoal_routing::keys::address_bytes;
use shoal_routing::meter::{Forwarded, Meter, TaskKey};

use super::totals::{Total, Totals};
use crate::host::sock_diag::SockDiag;

/// The headers of IPv4 and TCP.
const SEGMENT_BYTES_MIN: u64 = 40;

/// Where cgroup v2 is mounted.
static CGROUPS: LazyLock<Option<PathBuf>> = LazyLock::new(|| {
    let mounts = read("/proc/self/mounts")?;
    let mut mounts = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    Some(mounts.find(|fields| fields.get(2) == Some(&"cgroup2"))?[1].into())
});

/// Where a running task's counters are.
#[derive(Debug)]
pub(super) struct Source {
    /// One for each of its networks.
    pub(super) keys: Vec<TaskKey>,
    /// All its addresses, of both families.
    addresses: Vec<IpAddr>,
    /// Programs inside it may lead a flow to any of those.
    pub(super) is_steered: AtomicBool,
    /// Its first process's directory in `/proc`.
    process: PathBuf,
    /// On the host's network, the counters of its namespace are not its own.
    has_network: bool,
    /// It has neither a process nor a namespace.
    is_forwarder: bool,
    cgroup: Option<PathBuf>,
}

/// What was read at one time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    pub(super) totals: Totals,
    /// Established TCP sockets, incoming and outgoing.
    pub(super) established: Option<u64>,
    pub(super) memory_bytes: u64,
}

impl Source {
    pub(super) fn new(task: &Task, pid: u32) -> Self {
        let keys = task.attachments.iter().filter_map(|attachment| {
            let address = attachment.address.parse::<IpNetwork>().ok()?.ip();
            Some(TaskKey::new(attachment.vni, &address_bytes(address)))
        });
        let addresses = task.attachments.iter().flat_map(|it| [&it.address, &it.address6]);
        let addresses = addresses.filter_map(|it| Some(it.parse::<IpNetwork>().ok()?.ip()));
        let process = PathBuf::from(format!("/proc/{pid}"));
        // Without cgroups, a task stays in the daemon's.
        let cgroup =
            cgroup_of(&process).filter(|it| Some(it) != cgroup_of("/proc/self".as_ref()).as_ref());
        let has_network = task.predefined_network() != Some(Predefined::Host);
        Self {
            keys: keys.collect(),
            addresses: addresses.collect(),
            is_steered: AtomicBool::new(false),
            process,
            has_network,
            is_forwarder: task.is_forwarder(),
            cgroup,
        }
    }

    /// Everything, from a task whose process is there.
    pub(super) fn read(&self, meter: Option<&dyn Meter>) -> Reading {
        let mut reading = Reading { totals: self.lasting(meter), ..Reading::default() };
        if self.is_forwarder {
            let vanished = self.forwarded(meter).map(|it| it.vanished).sum();
            let unended = reading.totals.unended().max(0).cast_unsigned();
            return Reading { established: Some(unended.saturating_sub(vanished)), ..reading };
        }
        if self.has_network {
            let snmp = read(self.process.join("net/snmp")).unwrap_or_default();
            let [established, segments, retransmits] =
                tcp(&snmp, ["CurrEstab", "OutSegs", "RetransSegs"]);
            reading.established = established;
            reading.totals[Total::Segments] = segments.unwrap_or(0);
            reading.totals[Total::Retransmits] = retransmits.unwrap_or(0);
            let devices = read(self.process.join("net/dev")).unwrap_or_default();
            [reading.totals[Total::ReceivedBytes], reading.totals[Total::SentBytes]] =
                bytes(&devices);
        }
        reading.memory_bytes = self.working_set().or_else(|| self.resident()).unwrap_or(0);
        reading
    }

    /// The data plane's counters.
    pub(super) fn connections(&self, meter: Option<&dyn Meter>) -> Totals {
        let mut totals = Totals::default();
        for connections in self.keys.iter().filter_map(|key| meter?.connections(*key)) {
            totals.count(&connections);
        }
        for Forwarded { bytes: [received, sent], .. } in self.forwarded(meter) {
            totals[Total::ReceivedBytes] += received;
            totals[Total::SentBytes] += sent;
        }
        totals
    }

    /// The TCP segments that it has sent, SYN-ACKs included. For a forwarder, an upper bound.
    pub(super) fn segments(&self, meter: Option<&dyn Meter>) -> Option<u64> {
        if self.is_forwarder {
            let sent = self.forwarded(meter).map(|it| it.bytes[1]).reduce(u64::wrapping_add);
            return sent.map(|bytes| bytes / SEGMENT_BYTES_MIN);
        }
        tcp(&read(self.process.join("net/snmp"))?, ["OutSegs"])[0]
    }

    /// The addresses at which a flow's socket may be, besides the one that the flow names.
    pub(super) fn steered_to(&self) -> Vec<IpAddr> {
        if self.is_steered.load(Ordering::Relaxed) { self.addresses.clone() } else { Vec::new() }
    }

    /// Its TCP sockets, unless it may translate addresses, as a nested container engine does.
    pub(super) fn sockets(&self) -> Option<SockDiag> {
        // The file is missing without the kernel module. Each row begins with the entries' number.
        let conntrack = read(self.process.join("net/stat/nf_conntrack")).unwrap_or_default();
        let translates = conntrack.lines().nth(1).is_some_and(|row| !row.starts_with("00000000"));
        if self.is_forwarder || !self.has_network || translates {
            return None;
        }
        SockDiag::open(&self.netns().ok()?).ok()
    }

    pub(super) fn netns(&self) -> std::io::Result<OwnedFd> {
        File::open(self.process.join("ns/net")).map(OwnedFd::from)
    }

    fn forwarded(&self, meter: Option<&dyn Meter>) -> impl Iterator<Item = Forwarded> {
        let meter = meter.filter(|_| self.is_forwarder);
        self.keys.iter().filter_map(move |key| meter?.forwarded(*key))
    }

    /// The counters that outlast the task's process.
    pub(super) fn lasting(&self, meter: Option<&dyn Meter>) -> Totals {
        let mut totals = self.connections(meter);
        let cpu = self.of_cgroup("cpu.stat").unwrap_or_default();
        totals[Total::CpuMicros] = field(&cpu, "usage_usec").unwrap_or(0);
        totals[Total::ThrottledMicros] = field(&cpu, "throttled_usec").unwrap_or(0);
        totals
    }

    /// As `docker stats` shows it: without the page cache that the kernel can have back.
    fn working_set(&self) -> Option<u64> {
        let all: u64 = self.of_cgroup("memory.current")?.trim().parse().ok()?;
        Some(all.saturating_sub(field(&self.of_cgroup("memory.stat")?, "inactive_file")?))
    }

    /// Where the kernel has no memory controller, as on many Raspberry Pis: what the processes say.
    fn resident(&self) -> Option<u64> {
        let of = |process: &Path| field(&read(process.join("status"))?, "VmRSS:");
        let kib = match self.of_cgroup("cgroup.procs") {
            Some(pids) => pids.lines().filter_map(|pid| of(&Path::new("/proc").join(pid))).sum(),
            None => of(&self.process)?,
        };
        Some(kib << 10)
    }

    fn of_cgroup(&self, file: &str) -> Option<String> {
        read(self.cgroup.as_ref()?.join(file))
    }
}

fn cgroup_of(process: &Path) -> Option<PathBuf> {
    let groups = read(process.join("cgroup"))?;
    Some(CGROUPS.as_ref()?.join(groups.lines().find_map(|line| line.strip_prefix("0::/"))?))
}

/// A file of the kernel. It states no size, so the standard function would read it in small pieces.
pub(super) fn read(path: impl AsRef<Path>) -> Option<String> {
    let mut text = String::with_capacity(4 << 10);
    File::open(path).ok()?.take(1 << 20).read_to_string(&mut text).ok()?;
    Some(text)
}

/// The number after a name in lines such as `NAME 12`.
pub(super) fn field(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix([' ', '\t']))?;
    rest.split_ascii_whitespace().next()?.parse().ok()
}

/// Columns of the two `Tcp:` lines in `/proc/net/snmp`.
fn tcp<const N: usize>(snmp: &str, names: [&str; N]) -> [Option<u64>; N] {
    let mut lines = snmp.lines().filter_map(|line| line.strip_prefix("Tcp: "));
    let (header, values) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    let mut found = [None; N];
    for (column, value) in header.split(' ').zip(values.split(' ')) {
        if let Some(at) = names.iter().position(|name| *name == column) {
            found[at] = value.parse().ok();
        }
    }
    found
}

/// Bytes received and sent by the `ethN` interfaces in `/proc/net/dev`. What a task's own tunnels
/// and bridges carry is among them.
fn bytes(devices: &str) -> [u64; 2] {
    let interfaces =
        devices.lines().filter_map(|line| line.trim_start().strip_prefix("eth")?.split_once(':'));
    interfaces.fold([0, 0], |[received, sent], (_, counters)| {
        let mut counters = counters.split_ascii_whitespace();
        let mut nth =
            |skipped| counters.nth(skipped).and_then(|it| it.parse::<u64>().ok()).unwrap_or(0);
        [received + nth(0), sent + nth(7)]
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_tables_are_read_by_name() {
        let snmp = "Ip: Forwarding\nIp: 2\nTcp: MaxConn CurrEstab OutSegs\nTcp: -1 3 90\nUdp: A\n";
        assert_eq!(tcp(snmp, ["OutSegs", "CurrEstab", "RetransSegs"]), [Some(90), Some(3), None]);
        let devices = "Inter-| Receive\n face |bytes\n    lo: 7 1 0 0 0 0 0 0 7 1\n  \
                       eth0: 100 1 0 0 0 0 0 0 2000 2\n  eth1:12345678 1 0 0 0 0 0 0 30 1\n";
        assert_eq!(bytes(devices), [12_345_778, 2_030]);
        assert_eq!(field("inactive_file_x 1\ninactive_file 2\n", "inactive_file"), Some(2));
        assert_eq!(field("VmRSS:\t  44 kB\n", "VmRSS:"), Some(44));
    }
}
