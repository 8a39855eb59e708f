//! The inventory: stores which volumes each node has, as the node reports them.
//!
//! A worker is not trusted, so a report changes only that node's own copies, never a binding to
//! another one, and both the size and the rate of its changes are limited.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::limits::MOST_REPORTED_VOLUMES;
use shoal_api::local_volume::is_valid_name;
use shoal_api::time::Timestamp;
use shoal_api::{Kind, VolumeLocation, VolumeReport, VolumeState};

use super::location::{bound_services, edit, is_enabled, knows_locations, upsert, users};
use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::role::{Role, StepContext};
use crate::store::Store;

/// For each location that a report has changed, the node's next report waits this long.
const DELAY_PER_CHANGE: Duration = Duration::from_millis(20);
/// How long tasks wait for a new session's first report. A Docker Engine may not respond.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The nodes' last reports. They are kept, since the batch that stores one may be lost.
#[derive(Debug, Default)]
pub(crate) struct Inventory {
    reports: BTreeMap<Id, Report>,
    /// Nodes whose report, or removal, is not stored yet.
    due: BTreeSet<Id>,
    next: Option<Timestamp>,
    /// Nodes whose new session has not listed their volumes yet, and until when tasks wait for it.
    awaited: BTreeMap<Id, Timestamp>,
    /// After an upgrade, until when tasks wait for every node's first report.
    learning_until: Timestamp,
}

#[derive(Debug, Default)]
struct Report {
    /// Each name with whether the volume is remote.
    volumes: BTreeMap<String, bool>,
    is_complete: bool,
    not_before: Timestamp,
}

impl Inventory {
    /// A node may have booted without the disk of its volumes.
    pub(crate) fn session_opened(&mut self, draft: &Draft<'_>, node: Id) {
        if draft.volumes_on(&node).any(|copy| copy.reported && !copy.bindings.is_empty()) {
            self.awaited.insert(node, draft.now() + REPORT_TIMEOUT);
        }
    }

    pub(crate) fn heard(&mut self, node: Id, stated: VolumeReport) {
        let VolumeReport { local, remote, truncated } = stated;
        let report = self.reports.entry(node).or_default();
        report.is_complete = !truncated && local.len() + remote.len() <= MOST_REPORTED_VOLUMES;
        let names = remote
            .into_iter()
            .map(|name| (name, true))
            .chain(local.into_iter().map(|name| (name, false)));
        report.volumes =
            names.take(MOST_REPORTED_VOLUMES).filter(|(name, _)| is_valid_name(name)).collect();
        self.due.insert(node);
        self.awaited.remove(&node);
    }
}

impl Role for Inventory {
    fn reset(&mut self, store: &Store) {
        let orphans = store.volume_locations().filter(|it| store.node(&it.node_id).is_none());
        self.due =
            orphans.map(|it| Id::of(&it.node_id)).chain(self.reports.keys().copied()).collect();
    }

    fn step(
        &mut self,
        draft: &mut Draft<'_>,
        news: &BTreeSet<Touched>,
        context: &mut StepContext<'_>,
    ) {
        self.awaited.retain(|_, until| *until > draft.now());
        context.unlisted = self.awaited.keys().copied().collect();
        context.is_learning_volumes = self.is_learning(draft);
        self.due.extend(news.iter().filter_map(|touched| match touched {
            Touched::Node(id) if draft.node(id).is_none() => Some(*id),
            _ => None,
        }));
        self.next = None;
        if self.due.is_empty() || !is_enabled(draft) {
            return;
        }
        for node in std::mem::take(&mut self.due) {
            if let Err(at) = self.store(draft, node) {
                self.due.insert(node);
                self.next = self.next.into_iter().chain([at]).min();
            }
        }
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.next
    }
}

impl Inventory {
    /// Whether a node may have volumes from before an upgrade of which the store knows nothing. The
    /// last manager's restart both enables locations and may bring a leader without any report.
    fn is_learning(&mut self, draft: &Draft<'_>) -> bool {
        let is_upgrade = draft.cluster().is_some_and(|cluster| !cluster.volumes_migrated);
        if is_upgrade && is_enabled(draft) && draft.services().next().is_some() {
            self.learning_until = draft.now() + REPORT_TIMEOUT;
        }
        let is_unheard = |id| !self.reports.contains_key(&Id::of(id));
        draft.now() < self.learning_until
            && draft.nodes().any(|node| knows_locations(node) && is_unheard(&node.id))
    }

    /// Makes the locations on a node agree with its report, or returns when to go on with that.
    fn store(&mut self, draft: &mut Draft<'_>, node: Id) -> Result<(), Timestamp> {
        let now = draft.now();
        let room = |draft: &Draft<'_>| draft.has_room().then_some(()).ok_or(now);
        room(draft)?;
        if draft.node(&node).is_none() {
            self.reports.remove(&node);
            for copy in draft.volumes_on(&node).cloned().collect::<Vec<_>>() {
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
        for (name, is_remote) in &self.volumes {
            if !draft.has_room() {
                return false;
            }
            if draft.copy_on(name, node).is_none() {
                if count >= MOST_REPORTED_VOLUMES {
                    continue;
                }
                count += 1;
            }
            // A task that is being prepared has created it anew; otherwise it is back.
            let is_back = draft.copy_on(name, node).is_some_and(|copy| {
                copy.state() == VolumeState::Missing
                    && users(draft, copy).iter().all(|(task, _)| task.running_at_ns != 0)
            });
            upsert(draft, (name, node), VolumeState::Current, |copy| {
                (copy.reported, copy.remote) = (true, *is_remote);
                if is_back {
                    copy.set_state(VolumeState::Current);
                }
            });
        }
        true
    }
}

/// A complete report lacks a copy.
fn note_absence(draft: &mut Draft<'_>, copy: &VolumeLocation) {
    // The report may be older than the task or the move that creates it.
    let may_be_newer = !copy.reported
        && (copy.state() == VolumeState::Current
            || draft.is_moving(&copy.name)
            || !users(draft, copy).is_empty());
    if may_be_newer {
        return;
    }
    if bound_services(draft, copy).next().is_none() {
        return draft.remove(Kind::VolumeLocation, &copy.id);
    }
    // Its disk may only be unmounted, so the task still goes nowhere else.
    edit(draft, copy, |copy| {
        copy.reported = false;
        if copy.state() == VolumeState::Current {
            copy.set_state(VolumeState::Missing);
        }
    });
}
