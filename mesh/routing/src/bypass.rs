//! Decides to which nodes bulk flows may [bypass the tunnel](shoal_datapath::bypass).
//!
//! A path is used while its last full-size probe has returned, unless most flows that try it fail.
//! Times are seconds of the programs' clock.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use shoal_datapath::abi::{PROBE_TAGS, TAG_FORWARD};
use shoal_datapath::wire::layout::tcp;
use shoal_datapath::wire::protocol::{ACK, TCP};

use crate::datagram::{IPV4_HEADER, IPV6_HEADER, checksum, octets};

/// The most probes that a node sends in a second.
pub const PROBES_PER_SECOND: usize = 8;
/// Seconds between the probes of a path.
const PROBE_INTERVAL: u32 = 10;
/// Lost probes in a row after which a path counts as blocked.
const ATTEMPTS: u32 = 3;
/// Failed flows that suspend a path, if they are more than half of those that tried it.
const FAILURES: u32 = 3;
/// Seconds for which failures are added up.
const FAILURE_WINDOW: u32 = 60;
/// Seconds of the first suspension and of the longest. Each is twice as long as the one before.
const SUSPENSION: [u32; 2] = [60, 3_600];

/// A node's tunnel bypass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BypassStatus {
    /// Whether it is in use.
    pub mode: BypassMode,
    /// The other nodes by data path address, while it is [`BypassMode::On`].
    pub peers: BTreeMap<IpAddr, PathState>,
}

/// Whether a node takes part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BypassMode {
    /// The cluster's setting is off.
    #[default]
    Off,
    /// It probes its peers.
    On,
    /// All traffic between nodes is encrypted.
    Encrypted,
    /// A service or a server of the host has the TCP port.
    PortInUse,
}

/// The state of the path to one peer. In all but [`Self::Open`], flows use VXLAN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathState {
    /// There is no result yet.
    Probing,
    /// Bulk flows are tagged.
    Open,
    /// Probes do not return.
    Blocked,
    /// Probes return, but flows have failed.
    Suspended,
}

/// The programs' [counters](shoal_datapath::abi::PathField) of a path. They wrap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlowCounts {
    /// Flows that began to use a tag.
    pub started: u32,
    /// Those that fell back.
    pub stalled: u32,
    /// Those that did so, or were bounced, at once.
    pub failed: u32,
}

/// The path to one peer.
#[derive(Clone, Debug)]
pub struct Path {
    /// Lost probes in a row; `None` before the first result.
    lost: Option<u32>,
    next_probe: u32,
    stalled: u32,
    /// The beginning of the failure window, and the counters then.
    window: (u32, FlowCounts),
    suspended_until: u32,
    next_suspension: u32,
}

impl Path {
    /// A path that is yet to be probed. With an earlier daemon's lease, it is open meanwhile.
    #[must_use]
    pub const fn new(counts: FlowCounts, has_lease: bool, now: u32) -> Self {
        Self {
            lost: if has_lease { Some(0) } else { None },
            next_probe: now,
            stalled: counts.stalled,
            window: (now, counts),
            suspended_until: 0,
            next_suspension: SUSPENSION[0],
        }
    }

    /// Its state.
    #[must_use]
    pub const fn state(&self, now: u32) -> PathState {
        match self.lost {
            Some(ATTEMPTS..) => PathState::Blocked,
            _ if now < self.suspended_until => PathState::Suspended,
            Some(0) => PathState::Open,
            _ => PathState::Probing,
        }
    }

    /// When its next probe is due.
    #[must_use]
    pub const fn next_probe(&self) -> u32 {
        self.next_probe
    }

    /// Takes the result of a probe.
    pub fn probed(&mut self, has_returned: bool, now: u32) {
        let lost = if has_returned { 0 } else { self.lost.unwrap_or(0).saturating_add(1) };
        self.lost = Some(lost);
        self.next_probe = now + if (1..ATTEMPTS).contains(&lost) { 0 } else { PROBE_INTERVAL };
        // That explains the failures, so the path is used again as soon as a probe returns.
        if lost == ATTEMPTS {
            (self.suspended_until, self.next_suspension) = (0, SUSPENSION[0]);
        }
    }

    /// Takes what the programs have seen.
    ///
    /// * `has_lease` - false after an ICMP error, too.
    pub fn observe(&mut self, counts: FlowCounts, has_lease: bool, now: u32) {
        let is_open = self.state(now) == PathState::Open;
        let has_stalled = std::mem::replace(&mut self.stalled, counts.stalled) != counts.stalled;
        if is_open && (has_stalled || !has_lease) {
            // In a large cluster, others are overdue.
            self.next_probe = 0;
        }
        let (since, before) = self.window;
        let started = counts.started.wrapping_sub(before.started);
        let failed = counts.failed.wrapping_sub(before.failed);
        if !is_open {
            self.window = (now, counts);
        } else if failed >= FAILURES && failed > started / 2 {
            self.suspended_until = now + self.next_suspension;
            self.next_suspension = (2 * self.next_suspension).min(SUSPENSION[1]);
        } else if started > 100 * FAILURES || now - since >= FAILURE_WINDOW {
            // Earlier successes must not hide new failures for long.
            self.window = (now, counts);
            if started / 2 > failed + FAILURES {
                self.next_suspension = SUSPENSION[0];
            }
        }
    }
}

/// Seconds for which a probe's result holds, so that the bypass ends while the daemon is down.
#[must_use]
pub fn lease(peers: usize) -> u32 {
    3 * PROBE_INTERVAL.max(u32::try_from(peers / PROBES_PER_SECOND).unwrap_or(0))
}

/// A probe of `size` bytes, from its IP header on. `nonce` is its sequence number, and chooses its
/// source port, so that it is a new connection to a stateful firewall, like each tag.
#[must_use]
pub fn probe(source: IpAddr, to: SocketAddr, nonce: u32, size: u16) -> Vec<u8> {
    const HOPS: u8 = 64;
    let header = if to.is_ipv4() { IPV4_HEADER } else { IPV6_HEADER };
    let size = size.max(60);
    let length = size - if to.is_ipv4() { 20 } else { 40 };
    let ([a, b], [c, d]) = (size.to_be_bytes(), length.to_be_bytes());
    let mut packet = match to {
        // The kernel fills in the ID and the checksum.
        SocketAddr::V4(_) => vec![0x45, 0, a, b, 0, 0, 0x40, 0, HOPS, TCP, 0, 0],
        SocketAddr::V6(_) => vec![0x60, 0, 0, 0, c, d, TCP, HOPS],
    };
    let addresses = packet.len();
    packet.extend([source, to.ip()].into_iter().flat_map(octets));
    let tag = PROBE_TAGS.start + (nonce >> 16) as u16 % (PROBE_TAGS.end - PROBE_TAGS.start);
    packet.extend([tag | TAG_FORWARD, to.port()].into_iter().flat_map(u16::to_be_bytes));
    packet.extend([nonce, !nonce].into_iter().flat_map(u32::to_be_bytes));
    packet.extend([5 << 4, ACK, 0xff, 0xff]);
    packet.resize(size.into(), 0);
    let sum = checksum(u32::from(length) + u32::from(TCP), &packet[addresses..]);
    packet[header + tcp::CHECKSUM..][..2].copy_from_slice(&sum.to_be_bytes());
    packet
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open() -> Path {
        let mut path = Path::new(FlowCounts::default(), false, 0);
        assert_eq!(path.state(0), PathState::Probing);
        path.probed(true, 1);
        path
    }

    const fn counts(started: u32, failed: u32) -> FlowCounts {
        FlowCounts { started, stalled: failed, failed }
    }

    #[test]
    fn one_lost_probe_closes_a_path_and_three_report_it() {
        let mut path = open();
        assert_eq!((path.state(1), path.next_probe()), (PathState::Open, 11));
        let after = [12, 13, 14].map(|now| {
            path.probed(false, now);
            (path.state(now), path.next_probe())
        });
        let expected =
            [(PathState::Probing, 12), (PathState::Probing, 13), (PathState::Blocked, 24)];
        assert_eq!(after, expected);
    }

    #[test]
    fn a_stall_or_an_icmp_error_brings_the_next_probe_forward() {
        for (counts, has_lease, due) in
            [(counts(9, 0), true, 11), (counts(9, 4), true, 0), (counts(9, 0), false, 0)]
        {
            let mut path = open();
            path.observe(counts, has_lease, 2);
            assert_eq!((path.state(2), path.next_probe()), (PathState::Open, due));
        }
    }

    #[test]
    fn a_path_whose_flows_fail_is_suspended_for_longer_each_time() {
        let (mut path, mut tried, mut opened) = (open(), 0, Vec::new());
        for now in 2..500 {
            if path.state(now) == PathState::Open {
                tried += FAILURES;
                opened.push(now);
            }
            path.observe(counts(tried, tried), true, now);
        }
        assert_eq!(opened, [2, 62, 182, 422]);
    }

    #[test]
    fn a_port_that_was_closed_is_used_again_without_a_suspension() {
        let mut path = open();
        path.observe(counts(5, 5), true, 2);
        (3..6).for_each(|now| path.probed(false, now));
        path.observe(counts(5, 5), false, 6);
        path.probed(true, 16);
        path.observe(counts(5, 5), true, 17);
        assert_eq!(path.state(17), PathState::Open);
    }
}
