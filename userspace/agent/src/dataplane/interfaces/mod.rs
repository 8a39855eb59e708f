//! The queue of changes to tasks' interfaces, which run while the owner applies plans.
//!
//! Changes start in the order in which they were asked for. Attachments overlap, unless they are of
//! one task or of one address. Detachments run alone, because they remove the flows of an address
//! that the next task may get, and those that wait are merged.

use std::collections::{HashSet, VecDeque};
use std::os::fd::AsFd as _;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use shoal_routing::driver::EGRESS_ADDRESS;
use shoal_routing::{DataplaneDriver, Detachment, TaskLink};

use super::command::{Change, DataplaneError, Reply};

/// Attachments that run at once. The kernel does much of their work under one lock, so more would
/// only make other users of that lock wait.
pub(super) const ATTACHMENTS_MAX: usize = 4;
/// Detachments that are merged into one. New tasks and repairs wait for it.
pub(super) const MERGED_MAX: usize = 64;

/// The changes that wait, and those that run.
#[derive(Default)]
pub(super) struct Interfaces {
    waiting: VecDeque<(Change, Reply<()>)>,
    /// Each answers its askers, and returns its link if it is an attachment.
    running: FuturesUnordered<BoxFuture<'static, Option<TaskLink>>>,
    /// The links of the attachments among them.
    attaching: Vec<TaskLink>,
}

impl Interfaces {
    pub(super) fn push(&mut self, change: Change, done: Reply<()>) {
        self.waiting.push_back((change, done));
    }

    /// Whether no change runs.
    pub(super) fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    /// Whether a change waits that may run beside those that do.
    pub(super) fn can_start(&self) -> bool {
        match self.waiting.front() {
            None => false,
            Some((Change::Detach(_), _)) => self.is_idle(),
            Some((Change::Attach(link, _) | Change::Forward(link, _), _)) => {
                let is_detaching = self.running.len() > self.attaching.len();
                !is_detaching
                    && self.attaching.len() < ATTACHMENTS_MAX
                    && !self.attaching.iter().any(|other| conflict(link, other))
            }
        }
    }

    /// Starts the next change, if it [can start](Self::can_start).
    pub(super) fn start(&mut self, driver: &mut dyn DataplaneDriver) {
        let Some((change, done)) = self.can_start().then(|| self.waiting.pop_front()).flatten()
        else {
            return;
        };
        match change {
            // The task has ended, or the daemon stops.
            Change::Attach(..) if done.is_closed() => {}
            Change::Attach(link, netns) => {
                let attached = driver.attach(&link, netns.as_fd());
                self.attaching.push(link.clone());
                self.running.push(Box::pin(async move {
                    let _ = done.send(attached.await.map(drop).map_err(DataplaneError::from));
                    Some(link)
                }));
            }
            Change::Forward(link, to) => {
                let _ = done.send(driver.forward(&link, to).map_err(DataplaneError::from));
            }
            Change::Detach(first) => {
                let (tasks, askers): (_, Vec<_>) = self.merge((first, done)).into_iter().unzip();
                let detached = driver.detach(tasks);
                self.running.push(Box::pin(async move {
                    let result = detached.await.map_err(DataplaneError::from);
                    for done in askers {
                        let _ = done.send(result.clone());
                    }
                    None
                }));
            }
        }
    }

    /// Waits until a change has ended; `None` at once if none runs.
    pub(super) async fn ended(&mut self) -> Option<()> {
        let attached = self.running.next().await?;
        self.attaching.retain(|link| Some(link) != attached.as_ref());
        Some(())
    }

    /// Does all that was asked for.
    pub(super) async fn finish(&mut self, driver: &mut dyn DataplaneDriver) {
        loop {
            if self.can_start() {
                self.start(driver);
            } else if self.ended().await.is_none() {
                return;
            }
        }
    }

    /// Adds the waiting detachments to `first`, except those that would overtake a link of their
    /// own task.
    fn merge(&mut self, first: (Detachment, Reply<()>)) -> Vec<(Detachment, Reply<()>)> {
        let (mut merged, mut linked) = (vec![first], HashSet::new());
        for (change, done) in std::mem::take(&mut self.waiting) {
            match change {
                Change::Detach(it)
                    if merged.len() < MERGED_MAX && !linked.contains(&it.task_id) =>
                {
                    merged.push((it, done));
                    continue;
                }
                Change::Attach(ref link, _) | Change::Forward(ref link, _) => {
                    linked.insert(link.task_id.clone());
                }
                Change::Detach(_) => {}
            }
            self.push(change, done);
        }
        merged
    }
}

/// Whether two links share a namespace or an entry of the maps, so that their order matters.
fn conflict(one: &TaskLink, other: &TaskLink) -> bool {
    // Every task may have the egress address, and no entry is found by it.
    let shares_address =
        (one.vni, one.address) == (other.vni, other.address) && one.address != EGRESS_ADDRESS;
    one.task_id == other.task_id || one.mac == other.mac || shares_address
}

#[cfg(test)]
mod tests;
