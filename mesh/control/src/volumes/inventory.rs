//! The inventory: stores which volumes each node has, as the node reports them.
//!
//! A worker is not trusted, so a report changes only that node's own copies, never a binding to
//! another one, and both the size and the rate of its changes are limited.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::limits::MOST_REPORTED_VOLUMES;
use shoal_api::local_volume::is_valid_name;
use shoal_api::time::Timestamp;
use shoal_api::{Cluster, Kind, VolumeLocation, VolumeReport, VolumeStamp, VolumeState};

use super::home::has_data;
use super::location::{bound_services, displace, edit, upsert, users, was_recovered};
use super::stamps;
use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::role::{Role, StepContext};
use crate::store::Store;

/// For each location that a report has changed, the node's next report waits this long.
const DELAY_PER_CHANGE: Duration = Duration::from_millis(20);
/// How long new tasks wait for the nodes' reports after a forced recovery.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// The nodes' last reports. They are kept, since the batch that stores one may be lost.
#[derive(Debug, Default)]
pub(crate) struct Inventory {
    reports: BTreeMap<Id, Report>,
    /// Nodes whose report, or removal, is not stored yet.
    due: BTreeSet<Id>,
    next: Option<Timestamp>,
    /// Whether stamps were enabled when the reports were stored.
    has_stamps: bool,
    /// After a forced recovery, until when this leader waits for the nodes' reports.
    learning_until: Option<Timestamp>,
}

#[derive(Debug, Default)]
struct Report {
    volumes: BTreeMap<String, Listed>,
    is_complete: bool,
    not_before: Timestamp,
}

#[derive(Debug)]
enum Listed {
    Local(Option<VolumeStamp>),
    Remote,
}

impl Inventory {
    pub(crate) fn heard(&mut self, node: Id, stated: VolumeReport) {
        let VolumeReport { local, remote, truncated, mut stamps } = stated;
        let report = self.reports.entry(node).or_default();
        report.is_complete = !truncated && local.len() + remote.len() <= MOST_REPORTED_VOLUMES;
        let local = local.into_iter().map(|name| {
            let stamp = stamps.remove(&name).filter(VolumeStamp::is_well_formed);
            (name, Listed::Local(stamp))
        });
        let mut all = BTreeMap::new();
        let listed = local.chain(remote.into_iter().map(|name| (name, Listed::Remote)));
        for (name, it) in listed.take(MOST_REPORTED_VOLUMES).filter(|it| is_valid_name(&it.0)) {
            // Both runtimes may have a volume of this name.
            all.entry(name).or_insert(it);
        }
        report.volumes = all;
        self.due.insert(node);
    }
}

impl Role for Inventory {
    fn reset(&mut self, store: &Store) {
        let orphans = store.volume_locations().filter(|it| store.node(&it.node_id).is_none());
        self.due =
            orphans.map(|it| Id::of(&it.node_id)).chain(self.reports.keys().copied()).collect();
    }

    fn step(&mut self, draft: &mut Draft<'_>, news: &BTreeSet<Touched>, _: &mut StepContext<'_>) {
        let has_stamps = stamps::are_enabled(draft);
        if std::mem::replace(&mut self.has_stamps, has_stamps) != has_stamps {
            self.due.extend(self.reports.keys());
        }
        let nodes = news.iter().filter_map(|touched| match touched {
            Touched::Node(id) => Some(*id),
            Touched::Volume(id) => draft.volume_location(id).map(|copy| Id::of(&copy.node_id)),
            _ => None,
        });
        self.due.extend(nodes.filter(|id| draft.node(id).is_none()));
        self.next = None;
        for node in std::mem::take(&mut self.due) {
            if let Err(at) = self.store(draft, node) {
                self.due.insert(node);
                self.next = self.next.into_iter().chain([at]).min();
            }
        }
        self.learn(draft);
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.next.into_iter().chain(self.learning_until).min()
    }
}

impl Inventory {
    /// Lets bound tasks start again once a recovered store has every node's report.
    fn learn(&mut self, draft: &mut Draft<'_>) {
        let Some(cluster) = draft.cluster().filter(|it| it.learns_volumes) else {
            self.learning_until = None;
            return;
        };
        let until = *self.learning_until.get_or_insert_with(|| draft.now() + REPORT_TIMEOUT);
        let is_unknown = |id: Id| !self.reports.contains_key(&id) || self.due.contains(&id);
        let waits = draft.nodes().any(|node| is_unknown(Id::of(&node.id)));
        if !waits || until <= draft.now() {
            draft.put(Cluster { learns_volumes: false, ..Cluster::clone(cluster) });
        }
    }

    /// Makes the locations on a node agree with its report, or returns when to go on with that.
    fn store(&mut self, draft: &mut Draft<'_>, node: Id) -> Result<(), Timestamp> {
        let now = draft.now();
        let room = |draft: &Draft<'_>| draft.has_room().then_some(()).ok_or(now);
        room(draft)?;
        if draft.node(&node).is_none() {
            self.reports.remove(&node);
            // Its tasks wait for a bound copy until a user gives that up.
            let is_needed =
                |it: &VolumeLocation| !it.bindings.is_empty() && !it.remote && has_data(it);
            let unneeded = draft.volumes_on(&node).filter(|it| !is_needed(it));
            for copy in unneeded.cloned().collect::<Vec<_>>() {
                room(draft)?;
                draft.remove(Kind::VolumeLocation, &copy.id);
            }
            return Ok(());
        }
        let Some(report) = self.reports.get_mut(&node) else { return Ok(()) };
        if report.not_before > now {
            return Err(report.not_before);
        }
        let before = draft.touches();
        let is_done = report.apply(draft, &node);
        let changes = u32::try_from(draft.touches() - before).unwrap_or(u32::MAX);
        report.not_before = now + DELAY_PER_CHANGE * changes;
        is_done.then_some(()).ok_or(report.not_before)
    }
}

impl Report {
    /// Returns whether the batch had room for all changes.
    fn apply(&self, draft: &mut Draft<'_>, node: &str) -> bool {
        let absent = draft
            .volumes_on(node)
            .filter(|it| self.is_complete && !self.volumes.contains_key(&it.name));
        for copy in absent.cloned().collect::<Vec<_>>() {
            if !draft.has_room() {
                return false;
            }
            note_absence(draft, &copy);
        }
        let mut count = draft.volumes_on(node).count();
        for (name, listed) in &self.volumes {
            if !draft.has_room() {
                return false;
            }
            if draft.copy_on(name, node).is_none() {
                if count >= MOST_REPORTED_VOLUMES {
                    continue;
                }
                count += 1;
            }
            let known = draft.copy_on(name, node).cloned();
            let is_needed = known.iter().any(|it| bound_services(draft, it).next().is_some());
            let found = match listed {
                Listed::Local(found) => found.clone().filter(|it| is_credible(draft, name, it)),
                Listed::Remote => None,
            };
            let mut is_void = false;
            upsert(draft, (name, node), VolumeState::Current, |copy| {
                (copy.reported, copy.remote) = (true, matches!(listed, Listed::Remote));
                match listed {
                    Listed::Local(_) => is_void = note_stamp(copy, found, is_needed),
                    Listed::Remote => {
                        (copy.stamp, copy.found, copy.adopts) = (None, None, false);
                        note_stamp(copy, None, is_needed);
                    }
                }
            });
            if let Some(copy) = known.filter(|_| is_void) {
                displace(draft, &copy);
                edit(draft, &copy, |copy| copy.bindings.clear());
            }
        }
        true
    }
}

/// Whether a reported stamp is stored. A node that once had a volume knows its identity, but only a
/// recovery explains a later generation than the managers have given out.
fn is_credible(store: &Store, name: &str, found: &VolumeStamp) -> bool {
    let issued = store.copies_of(name).filter_map(|copy| copy.stamp.as_ref());
    let latest = issued.filter(|it| it.identity == found.identity).map(|it| it.generation).max();
    stamps::are_enabled(store)
        && (latest.is_none_or(|latest| found.generation <= latest) || was_recovered(store))
}

/// Follows what a node has found on its disk. Returns whether a permission to create the copy is
/// void, because the node has had one all along.
///
/// * `is_needed` - an existing service is bound to the copy.
fn note_stamp(copy: &mut VolumeLocation, found: Option<VolumeStamp>, is_needed: bool) -> bool {
    use VolumeState::{Current, Missing, New, Outdated};

    let before = std::mem::replace(&mut copy.found, found.clone());
    let (state, is_bound) = (copy.state(), !copy.bindings.is_empty());
    let generation = |stamp: &Option<VolumeStamp>| stamp.as_ref().map(|it| it.generation);
    let was_written = copy.stamp.is_some() && generation(&before) == generation(&copy.stamp);
    let is_same_data =
        |it: &VolumeStamp| copy.stamp.as_ref().is_none_or(|own| own.identity == it.identity);
    let is_news = |it: &VolumeStamp| match &copy.stamp {
        Some(own) if it.generation == own.generation && !it.outdated => !is_same_data(it),
        own => it.replaces(own.as_ref()),
    };
    let next = match &found {
        // The disk is as the managers want it.
        _ if found == copy.stamp || stamps::is_written(copy) => {
            // While a permission is valid, the node may still create the copy on another disk.
            if state != New {
                copy.stamp.clone_from(&found);
            }
            copy.adopts = false;
            if state == Missing { Current } else { state }
        }
        Some(it) if state == New => {
            let is_older = !is_news(it);
            copy.stamp = is_older.then(|| VolumeStamp { outdated: true, ..it.clone() });
            if it.outdated || is_older { Outdated } else { Current }
        }
        // The node knows more than the managers, as after a restore.
        Some(it) if is_news(it) => {
            let follows = !it.outdated && (is_same_data(it) || copy.adopts);
            copy.adopts = false;
            if !is_bound {
                copy.stamp = None;
                if it.outdated { Outdated } else { Current }
            } else if follows {
                copy.stamp.clone_from(&found);
                Current
            } else {
                Missing
            }
        }
        // The volume was deleted and created again, and no service misses the old one.
        None if was_written && !is_needed => {
            (copy.stamp, copy.bindings) = (None, Vec::new());
            Current
        }
        _ if was_written && state == Current => Missing,
        // The node has yet to write the stamp.
        _ if copy.adopts && state == Missing => Current,
        _ => state,
    };
    copy.set_state(next);
    state == New && next != New
}

/// A complete report lacks a copy.
fn note_absence(draft: &mut Draft<'_>, copy: &VolumeLocation) {
    // The report may be older than the task or the move that creates it.
    let may_be_newer = !copy.reported
        && (copy.state() == VolumeState::Current && copy.stamp.is_some()
            || draft.is_moving(&copy.name)
            || !users(draft, copy).is_empty());
    if !may_be_newer {
        lose(draft, copy);
    }
}

/// A copy is gone from its node. The tasks that are bound to it wait for it.
pub(super) fn lose(draft: &mut Draft<'_>, copy: &VolumeLocation) {
    if bound_services(draft, copy).all(|service| service.pending_delete) {
        return draft.remove(Kind::VolumeLocation, &copy.id);
    }
    // Its disk may only be unmounted, so the task still goes nowhere else.
    // Files that appear there later are not those that the node was told to stamp.
    let adopts = copy.adopts && !stamps::are_known_to(draft, &copy.node_id);
    edit(draft, copy, |copy| {
        (copy.reported, copy.found, copy.adopts) = (false, None, adopts);
        if copy.state() == VolumeState::Current {
            copy.set_state(VolumeState::Missing);
        }
    });
}
