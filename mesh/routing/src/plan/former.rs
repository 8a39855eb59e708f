//! The addresses of tasks that have ended, which proxies and DNS caches still know.
//!
//! For a minute, new connections to one go to its service's other tasks. Those connections may last
//! much longer, so the address is kept for a day, or until a new task gets it. Each node remembers
//! what it has seen by itself; managers give addresses out in turn, so reuse comes late.
//!
//! The address of a task with an identity refuses connections instead.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::time::Duration;

use shoal_api::{BackendNames, RouteBackend, RouteVirtualIp};
use shoal_datapath::abi::{Peer, PeerKey};

use super::tables::{Plan, peer_key};

/// For how long new connections are led to the service.
const LED_FOR: Duration = Duration::from_mins(1);
/// For how long open ones are.
const KEPT_FOR: Duration = Duration::from_hours(24);
/// Beyond so many addresses, the oldest are forgotten: each costs every plan time.
const KEPT_MAX: usize = 4_096;

/// The ring whose tasks may answer at a backend's address, given that of its service; 0 for none.
/// It is 0 while the task runs, too: a daemon that starts takes ended tasks' rings from the kernel.
pub(super) fn stand_in(backend: &RouteBackend, ring: u16) -> u16 {
    if backend.has_identity { 0 } else { ring }
}

#[derive(Debug, Default)]
pub(super) struct Former(BTreeMap<PeerKey, Ended>);

#[derive(Debug)]
struct Ended {
    ring: u16,
    /// Name of the service, since ring numbers are reused. `None` until the first plan after a
    /// restart.
    service: Option<String>,
    /// When [`Former::age`] first saw it.
    since: Option<Duration>,
    /// [`Peer::ENDED`] or [`Peer::EXPIRED`].
    state: u16,
}

impl Former {
    /// Notes that a backend has gone, unless the new one with its number has its address.
    pub(super) fn replace(&mut self, old: &RouteBackend, new: Option<&RouteBackend>) {
        if new.is_some_and(|new| (new.vni, &new.address) == (old.vni, &old.address)) {
            return;
        }
        let Some(key) = peer_key(old) else { return };
        let service = old.names.as_ref().and_then(|names| names.service.first());
        let ended = Ended {
            ring: stand_in(old, u16::try_from(old.service).unwrap_or_default()),
            service: Some(service.cloned().unwrap_or_default()),
            since: None,
            state: Peer::ENDED,
        };
        self.0.insert(key, ended);
    }

    /// Each address as a backend from which [`Self::replace`] makes it again.
    pub(super) fn backends(&self) -> impl Iterator<Item = RouteBackend> {
        self.0.iter().map(|(key, ended)| RouteBackend {
            vni: key.vni,
            address: Ipv6Addr::from(key.address).to_canonical().to_string(),
            service: ended.ring.into(),
            names: Some(BackendNames {
                service: ended.service.iter().cloned().collect(),
                ..BackendNames::default()
            }),
            ..RouteBackend::default()
        })
    }

    /// Takes over what the last daemon has left in the kernel.
    pub(super) fn recall(&mut self, peers: &BTreeMap<PeerKey, Peer>) {
        // Also live tasks: they may have ended meanwhile, and the next plan drops those that have
        // not.
        for (key, peer) in peers.iter().filter(|(_, peer)| peer.backend != 0 || peer.state != 0) {
            let state = peer.state.max(Peer::ENDED);
            self.0.entry(*key).or_insert(Ended {
                ring: peer.ring,
                service: None,
                since: None,
                state,
            });
        }
    }

    /// Returns whether any has expired or was forgotten.
    pub(super) fn age(&mut self, now: Duration) -> bool {
        let (before, mut has_expired) = (self.0.len(), false);
        self.0.retain(|_, ended| {
            let age = now.saturating_sub(*ended.since.get_or_insert(now));
            if age >= LED_FOR && ended.state == Peer::ENDED {
                (ended.state, has_expired) = (Peer::EXPIRED, true);
            }
            age < KEPT_FOR
        });
        has_expired || self.0.len() < before
    }

    /// Adds them to a plan that has all live addresses, and forgets those that are in use again.
    pub(super) fn plan(&mut self, plan: &mut Plan, virtual_ips: &BTreeMap<u32, RouteVirtualIp>) {
        self.0.retain(|key, _| !plan.peers.contains_key(key));
        if let Some(surplus) = self.0.len().checked_sub(KEPT_MAX).filter(|surplus| *surplus > 0) {
            let by_age = self.0.iter().map(|(key, it)| (it.since.unwrap_or(Duration::MAX), *key));
            let mut by_age: Vec<_> = by_age.collect();
            by_age.sort_unstable();
            for (_, key) in &by_age[..surplus] {
                self.0.remove(key);
            }
        }
        for (key, ended) in &mut self.0 {
            let now = virtual_ips.get(&ended.ring.into()).filter(|it| it.vni == key.vni);
            let now = now.map(|virtual_ip| &virtual_ip.name);
            let service = ended.service.get_or_insert_with(|| now.cloned().unwrap_or_default());
            let has_ring = now == Some(service) && plan.rings.contains_key(&ended.ring.into());
            let ring = if has_ring { ended.ring } else { 0 };
            plan.peers.insert(*key, Peer { backend: 0, ring, state: ended.state });
        }
    }
}
