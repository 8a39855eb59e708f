//! The source ports that the host leaves to SNAT, those that it keeps, and shortages.
//!
//! Linux takes the ports from 32768 to 60999 for its own connections. Tasks have those above, and
//! as spare ones those below. Both limits are settings of the host, so ports that would overlap
//! are [reserved](crate::host::reserved_ports).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use aya::maps::{Array, MapData};
use shoal_datapath::abi::{Mark, SNAT_PORT_MIN, maps};
use shoal_datapath::wire::protocol::Protocol;

use crate::bpf::sys;
use crate::bpf_maps::maps::{failed, fd, io_failed};
use crate::error::Error;
use crate::host::servers::servers;

/// Where spare ports may lie: above the privileged ones, and below those that managers publish.
const SPARE: RangeInclusive<u16> = 1_024..=29_999;
/// Azure's virtual networks drop datagrams from these ports.
const RESERVED_UDP: [u16; 2] = [4_791, 65_330];
/// For how long a shortage is reported after its last refusal.
const REPORTED_FOR: Duration = Duration::from_mins(10);

/// Watches a count of packets that were lost, such as those that found no port.
#[derive(Debug, Default)]
pub(crate) struct Shortage {
    /// At the last look. What a former daemon counted is not news.
    count: Option<u64>,
    last: Option<Instant>,
}

impl Shortage {
    /// Whether the count has risen within the last ten minutes.
    pub(crate) fn is_recent(&mut self, count: u64, now: Instant) -> bool {
        if self.count.replace(count).is_some_and(|before| count > before) {
            self.last = Some(now);
        }
        self.last.is_some_and(|last| now - last < REPORTED_FOR)
    }

    /// What users should know of a shortage of ports, if there is one.
    pub(crate) fn trouble(&mut self, count: u64, now: Instant) -> Option<String> {
        self.is_recent(count, now).then(|| {
            "its tasks ran out of SNAT ports for a destination within the last ten minutes, and \
             were refused: `shoal trace --drops` there shows which (task_no_port, \
             external_no_port)"
                .to_owned()
        })
    }
}

/// The marks that keep SNAT off the ports of the host's servers.
pub(crate) struct HostPorts {
    map: Array<MapData, [u8; 8]>,
    /// The entries that are not zero. `None` at first, when a former daemon's may be there, and
    /// after a failure.
    held: Option<BTreeMap<u32, [u8; 8]>>,
}

impl HostPorts {
    pub(crate) fn new(map: Array<MapData, [u8; 8]>) -> Self {
        Self { map, held: None }
    }

    /// This takes milliseconds, because the kernel walks its table of all TCP connections.
    pub(crate) fn refresh(&mut self) -> Result<(), Error> {
        let mut wanted = BTreeMap::<u32, [u8; 8]>::new();
        let servers = servers().into_iter().filter(|it| !it.1.is_loopback());
        let servers = servers.map(|(protocol, _, port)| (protocol, port));
        for (protocol, port) in servers.chain(RESERVED_UDP.map(|port| (Protocol::Udp, port))) {
            let mark = if protocol == Protocol::Tcp { Mark::HostTcp } else { Mark::HostUdp };
            let (entry, byte) = mark.place(port);
            wanted.entry(entry).or_default()[byte] = 1;
        }
        let held = self.held.take().map_or_else(|| self.read(), Ok)?;
        let all = held.keys().chain(wanted.keys()).copied();
        let changed: BTreeSet<u32> =
            all.filter(|entry| held.get(entry) != wanted.get(entry)).collect();
        for entry in changed {
            let marks = wanted.get(&entry).copied().unwrap_or_default();
            self.map.set(entry, &marks, 0).map_err(failed(maps::PORT_MARKS))?;
        }
        self.held = Some(wanted);
        Ok(())
    }

    /// Reads the host's entries that are not zero. The map has marks of other kinds, too.
    fn read(&self) -> Result<BTreeMap<u32, [u8; 8]>, Error> {
        let (first, last) = (Mark::HostTcp.place(0).0, Mark::HostUdp.place(u16::MAX).0);
        let used = sys::read_used(fd(&self.map), last + 1).map_err(io_failed(maps::PORT_MARKS))?;
        Ok(used.into_iter().filter(|(entry, _)| *entry >= first).collect())
    }
}

/// The host's range of ephemeral ports and its reserved ones, as the kernel writes them.
pub(crate) fn settings() -> [String; 2] {
    let read = |name| std::fs::read_to_string(format!("/proc/sys/net/ipv4/{name}"));
    ["ip_local_port_range", "ip_local_reserved_ports"].map(|name| read(name).unwrap_or_default())
}

/// See [`Config::spare_ports`](shoal_datapath::abi::Config::spare_ports).
pub(crate) fn spare() -> [u16; 2] {
    let [range, reserved] = settings();
    longest_unused(&range, &reserved)
}

/// See [`Config::device_ports`](shoal_datapath::abi::Config::device_ports).
pub(crate) fn ephemeral() -> [u16; 2] {
    let [range, _] = settings();
    let range = parse(&range, "").map_or(32_768..=60_999, |(range, _)| range);
    [*range.start(), range.end().saturating_sub(*range.start())]
}

/// First and number of the longest row of ports that the host's connections never get.
fn longest_unused(range: &str, reserved: &str) -> [u16; 2] {
    let mut best = [SNAT_PORT_MIN, u16::MAX - SNAT_PORT_MIN + 1];
    let Some((ephemeral, reserved)) = parse(range, reserved) else { return best };
    let below = 0..=ephemeral.start().saturating_sub(1);
    let above = ephemeral.end().saturating_add(1)..=u16::MAX;
    for unused in reserved.into_iter().chain([below, above]) {
        let first = *unused.start().max(SPARE.start());
        let count = (unused.end().min(SPARE.end()) + 1).saturating_sub(first);
        if count > best[1] {
            best = [first, count];
        }
    }
    best
}

/// * `range` - of the host's connections, as the kernel writes it: two numbers.
/// * `reserved` - of which these are left out: `8080,61000-65535`.
pub(crate) fn parse(
    range: &str,
    reserved: &str,
) -> Option<(RangeInclusive<u16>, Vec<RangeInclusive<u16>>)> {
    let (first, last) = range.trim().split_once(char::is_whitespace)?;
    let kept = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse::<u16>().ok()?..=last.parse::<u16>().ok()?)
    };
    let kept = reserved.trim().split(',').filter_map(kept).collect();
    Some((first.parse().ok()?..=last.trim().parse().ok()?, kept))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_ports_are_none_that_the_hosts_connections_get() {
        assert_eq!(longest_unused("32768\t60999\n", "\n"), [1_024, 28_976]);
        assert_eq!(longest_unused("10000\t60999\n", "8080\n"), [1_024, 8_976]);
        assert_eq!(longest_unused("1024\t65535\n", "\n"), [61_000, 4_536]);
        assert_eq!(longest_unused("1024\t65535\n", "80,10000-32767\n"), [10_000, 20_000]);
    }

    #[test]
    fn a_shortage_is_reported_for_ten_minutes_after_its_last_refusal() {
        let (mut shortage, start) = (Shortage::default(), Instant::now());
        let mut at = |seconds, count| shortage.trouble(count, start + Duration::from_secs(seconds));
        let told = [at(0, 7), at(2, 8), at(601, 8), at(602, 8)].map(|it| it.is_some());
        assert_eq!(told, [false, true, true, false]);
    }
}
