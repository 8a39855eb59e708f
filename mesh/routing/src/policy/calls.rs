//! A node's records of who has called its tasks, and of what the rules have refused.
//!
//! The kernel counts by address. The records are by service, so they outlast the tasks. They are
//! bounded: those that do not fit are added to a record for other ports, so no count is lost.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use shoal_api::policy::{RECORDS_MAX, RecordKey};
use shoal_api::time::Timestamp;
use shoal_api::{CallRecord, CallReport, PeerKind, RouteBackend};
use shoal_datapath::abi::{CallEvent, CallKey, TaskKey};

use super::guards::Policies;
use crate::keys::address_bytes;

/// A service's records of ports on which nothing was accepted. A port scan makes thousands.
const REFUSED_MAX: usize = 128;
/// Its other records that name a port.
const ACCEPTED_MAX: usize = 1_024;
/// How long, and for how many services, records are kept after the last task has left the node.
const FORMER_TIME: Duration = Duration::from_hours(7 * 24);
const FORMER_MAX: usize = 512;

/// The records. Each change has a version, by which a reader gets only what it has not seen.
#[derive(Debug, Default)]
pub struct CallLog {
    /// Each with the version of its last change.
    records: BTreeMap<RecordKey, (CallRecord, u64)>,
    /// By service, when its first task came to the node, and when it last had one.
    services: BTreeMap<String, [Timestamp; 2]>,
    version: u64,
    /// The last version that has removed a record, or has changed the services.
    reshaped: u64,
}

impl CallLog {
    /// Goes on from a complete report that an earlier daemon has saved.
    #[must_use]
    pub fn restored(saved: CallReport, now: Timestamp) -> Self {
        let services = saved.since_ns.into_iter().map(|(name, ns)| (name, [Timestamp(ns), now]));
        let records = saved.records.into_iter().map(|it| (it.key(), (it, 0)));
        Self { records: records.collect(), services: services.collect(), ..Self::default() }
    }

    /// The version of the last change.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// What has changed after a version, or everything for a reader that has seen none.
    #[must_use]
    pub fn report(&self, seen: Option<u64>) -> CallReport {
        let seen = seen.filter(|version| *version >= self.reshaped);
        let changed = self.records.values().filter(|(_, version)| Some(*version) > seen);
        let since = self.services.iter().filter(|_| seen.is_none());
        CallReport {
            is_complete: seen.is_none(),
            records: changed.map(|(record, _)| record.clone()).collect(),
            since_ns: since.map(|(name, [since, _])| (name.clone(), since.nanos())).collect(),
        }
    }

    /// Adds what the kernel has counted, while its addresses still stand for the same tasks.
    /// Returns whether there are new records or services.
    pub fn add<'b>(
        &mut self,
        counts: &[(CallKey, u64)],
        (policies, backends): (&Policies, impl Iterator<Item = &'b RouteBackend>),
        now: Timestamp,
    ) -> bool {
        let (version, before) = (self.version + 1, self.records.len());
        let own = HashMap::<_, _>::from_iter(policies.interfaces());
        let has_other_services = self.follow_services(own.values().copied().collect(), now);
        let peers = peers_of(counts, backends);
        for (key, count) in counts {
            let Some(service) = own.get(&key.interface) else { continue };
            let address = Ipv6Addr::from(key.remote).to_canonical();
            let (kind, peer) = match peer_key(key) {
                None if address.is_unspecified() => (PeerKind::External, String::new()),
                None => (PeerKind::External, address.to_string()),
                // A container has no policy, and the leader cannot tell whose it is.
                Some(_) if service.is_empty() => continue,
                Some(peer) => match peers.get(&peer) {
                    Some((kind, name)) => (*kind, (*name).to_owned()),
                    None => (PeerKind::Unknown, address.to_string()),
                },
            };
            let (protocol, port) = key.port.split();
            let id = ((*service).to_owned(), kind.into(), peer, protocol.into(), port.into());
            let [accepted, denied, logged] =
                CallEvent::ALL.map(|event| if event as u32 == key.event { *count } else { 0 });
            let counted =
                CallRecord { accepted, denied, logged, last_ns: now.nanos(), ..<_>::default() };
            self.add_to(id, &counted, version);
        }
        let has_more = self.records.len() > before;
        if has_more && self.trim(version) || has_other_services {
            self.reshaped = version;
        }
        if has_other_services || !counts.is_empty() {
            self.version = version;
        }
        has_more || has_other_services
    }

    fn add_to(&mut self, id: RecordKey, counted: &CallRecord, version: u64) {
        let entry = self.records.entry(id);
        let (record, changed) = entry.or_insert_with_key(|id| (CallRecord::of_key(id.clone()), 0));
        record.add(counted);
        *changed = version;
    }

    /// Returns whether a service was added or forgotten.
    fn follow_services(&mut self, present: BTreeSet<&str>, now: Timestamp) -> bool {
        let mut has_changed = false;
        for name in present.into_iter().filter(|name| !name.is_empty()) {
            if let Some([_, last]) = self.services.get_mut(name) {
                *last = now;
            } else {
                self.services.insert(name.to_owned(), [now; 2]);
                has_changed = true;
            }
        }
        let former = self.services.iter().filter(|(_, [_, last])| *last != now);
        let mut former = Vec::from_iter(former.map(|(name, [_, last])| (now.since(*last), name)));
        former.sort();
        let kept = former.iter().take(FORMER_MAX).take_while(|(age, _)| *age < FORMER_TIME).count();
        let gone = BTreeSet::from_iter(former[kept..].iter().map(|(_, name)| (*name).clone()));
        if !gone.is_empty() {
            self.services.retain(|name, _| !gone.contains(name));
            self.records.retain(|(service, ..), _| !gone.contains(service));
        }
        has_changed || !gone.is_empty()
    }

    /// Adds the records beyond the limits to less detailed ones. Returns whether there were any.
    fn trim(&mut self, version: u64) -> bool {
        let mut ranked = Vec::from_iter(self.records.values().map(|(record, _)| record));
        // An accepted call is needed for a suggestion, and a recent denial to find a missing rule.
        ranked.sort_by_key(|it| Reverse((it.accepted, it.last_ns)));
        let (mut taken, mut excess) = (HashMap::<_, usize>::new(), Vec::new());
        let mut room = RECORDS_MAX.saturating_sub(self.services.len() * 2) / 2;
        for record in ranked.into_iter().filter(|it| !it.peer.is_empty()) {
            let most = if record.accepted == 0 { REFUSED_MAX } else { ACCEPTED_MAX };
            let taken = taken.entry((&record.service, most)).or_default();
            *taken += usize::from(record.protocol != 0);
            if room == 0 || record.protocol != 0 && *taken > most {
                let keeps_peer = room != 0 && record.kind() != PeerKind::External;
                excess.push((record.key(), keeps_peer));
            } else {
                room -= 1;
            }
        }
        for (id, keeps_peer) in &excess {
            let Some((record, _)) = self.records.remove(id) else { continue };
            let (kind, peer) = match record.kind() {
                kind if *keeps_peer => (kind, record.peer.clone()),
                PeerKind::External => (PeerKind::External, String::new()),
                _ => (PeerKind::Unknown, String::new()),
            };
            self.add_to((record.service.clone(), kind.into(), peer, 0, 0), &record, version);
        }
        !excess.is_empty()
    }
}

/// The other end of a call on an overlay network.
fn peer_key(key: &CallKey) -> Option<TaskKey> {
    let TaskKey(task) = key.interface.on_overlay()?;
    Some(TaskKey::new((task >> 32) as u32, &key.remote))
}

/// The names of the peers that these counts are about.
fn peers_of<'b>(
    counts: &[(CallKey, u64)],
    backends: impl Iterator<Item = &'b RouteBackend>,
) -> HashMap<TaskKey, (PeerKind, &'b str)> {
    let wanted = BTreeSet::from_iter(counts.iter().filter_map(|(key, _)| peer_key(key)));
    let named = backends.take_while(|_| !wanted.is_empty()).filter_map(|backend| {
        let names = backend.names.as_ref()?;
        let address = address_bytes(backend.address.parse::<IpAddr>().ok()?);
        let kind = if names.is_container { PeerKind::Container } else { PeerKind::Service };
        Some((TaskKey::new(backend.vni, &address), (kind, names.service.first()?.as_str())))
    });
    named.filter(|(key, _)| wanted.contains(key)).collect()
}
