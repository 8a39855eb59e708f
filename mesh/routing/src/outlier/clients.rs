//! Which clients a task's fault affects, so that one of them alone cannot get it ejected.
//!
//! Counters do not tell clients apart. The events of single connections do, but cost more, so they
//! are watched only while the task is suspected.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use super::fault::Fault;
use super::history::{History, WINDOWS};
use crate::meter::ConnectionEvent;

/// Clients are watched for so long after the last suspicion.
const WATCH: Duration = Duration::from_secs(10);
/// A client counts as the task's only one if no other appears within this time.
const ALONE: Duration = Duration::from_millis(1_500);
const CLIENTS_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Clients {
    /// Since and until when.
    watched: Option<(Duration, Duration)>,
    seen: BTreeMap<IpAddr, Client>,
}

#[derive(Debug, Default)]
struct Client {
    seen_at: Duration,
    /// When the task last refused or reset one of its connections.
    failed_at: Option<Duration>,
    /// Its last handshake is complete.
    is_connected: bool,
}

impl Clients {
    pub(super) fn are_watched(&self) -> bool {
        self.watched.is_some()
    }

    pub(super) fn watch(&mut self, now: Duration) {
        self.watched = Some((self.watched.map_or(now, |(since, _)| since), now + WATCH));
    }

    pub(super) fn forget(&mut self, now: Duration) {
        if self.watched.is_some_and(|(_, until)| now > until) {
            *self = Self::default();
        }
        self.seen.retain(|_, client| now <= client.seen_at + WINDOWS[1]);
    }

    pub(super) fn note(&mut self, address: IpAddr, event: ConnectionEvent, now: Duration) {
        // One host may use all addresses of its /64.
        let address = match address {
            IpAddr::V4(_) => address,
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        };
        if !self.are_watched()
            || self.seen.len() == CLIENTS_MAX && !self.seen.contains_key(&address)
        {
            return;
        }
        let client = self.seen.entry(address).or_default();
        client.seen_at = now;
        match event {
            ConnectionEvent::Attempted => client.is_connected = false,
            ConnectionEvent::Accepted => client.is_connected = true,
            ConnectionEvent::Refused | ConnectionEvent::TaskReset => client.failed_at = Some(now),
            _ => {}
        }
    }

    /// Whether the fault remains if any one client is left out.
    ///
    /// Behind a proxy, all connections come from one address. If the ring spreads those and the
    /// siblings serve them, the fault is the task's. With affinity, nothing shows that.
    ///
    /// * `is_relapse` - the task has just returned, so other clients are not waited for.
    pub(super) fn confirm(
        &self,
        fault: Fault,
        history: &History,
        is_sticky: bool,
        is_relapse: bool,
    ) -> bool {
        let window = match fault {
            Fault::PacketLoss(_) => return true,
            // Every client waits in the same queue.
            Fault::Backlog(..) => return !is_sticky || self.seen.len() >= 2,
            Fault::Failures(_, window) => WINDOWS[window],
        };
        let drops = history.dropped(window) > 0;
        let (mut failing, mut served) = (0, 0);
        for client in self.seen.values() {
            let has_failed = client.failed_at.is_some_and(|at| at + WINDOWS[0] >= client.seen_at);
            if has_failed || drops && !client.is_connected {
                failing += 1;
            } else if client.is_connected {
                served += 1;
            }
        }
        if failing >= 2 {
            return (failing - 1) * 3 >= served;
        }
        let now = history.latest().at;
        let has_waited = is_relapse || self.watched.is_some_and(|(since, _)| now >= since + ALONE);
        served == 0 && !is_sticky && has_waited
    }
}
