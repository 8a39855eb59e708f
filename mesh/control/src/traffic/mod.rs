//! What the leader makes of the nodes' traffic reports: it declares SYN [`floods`], and shifts
//! shares of the rings by the tasks' [`load`].
//!
//! Only floods are stored. A task's [`Steering`] goes straight into its routes, and a new leader
//! has it again after the next reports. A node speaks only for its own tasks.

mod floods;
mod load;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::TrafficReport;
use shoal_api::time::Timestamp;

use self::floods::Floods;
use self::load::Loads;
use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::role::{Role, StepContext};
use crate::store::Store;

/// The bounds of the time that one report stands for.
const ELAPSED: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));

/// What a task's routes say beyond its stored state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Steering {
    /// The id of the key whose cookies it accepts, or 0.
    pub(crate) cookie_key: u64,
    /// As in [`RouteBackend`](shoal_api::RouteBackend).
    pub(crate) load_percent: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Traffic {
    floods: Floods,
    loads: Loads,
    /// By task, where it is not the default.
    steering: BTreeMap<Id, Steering>,
    /// The tasks whose routes do not have it yet.
    changed: BTreeSet<Id>,
}

impl Role for Traffic {
    fn reset(&mut self, store: &Store) {
        self.floods.reset(store);
        self.loads.reset();
        for task in Vec::from_iter(self.steering.keys().copied()) {
            self.forget_if_ended(store, task);
        }
    }

    fn step(
        &mut self,
        draft: &mut Draft<'_>,
        news: &BTreeSet<Touched>,
        context: &mut StepContext<'_>,
    ) {
        for touched in news {
            match touched {
                Touched::Service(id) => self.loads.note_change(id),
                Touched::Task { id, service_id } => {
                    self.loads.note_change(service_id);
                    self.forget_if_ended(draft, *id);
                }
                _ => {}
            }
        }
        self.floods.step(draft, context);
        for (task, percent) in self.loads.step(draft, draft.now()) {
            self.edit(task, |it| it.load_percent = percent);
        }
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.floods.deadline().into_iter().chain(self.loads.deadline()).min()
    }
}

impl Traffic {
    /// Takes a node's report.
    pub(crate) fn heard(&mut self, draft: &Draft<'_>, node_id: &str, report: &TrafficReport) {
        let (now, node) = (draft.now(), Id::of(node_id));
        let seconds =
            Duration::from_nanos(report.elapsed_ns).clamp(ELAPSED.0, ELAPSED.1).as_secs_f64();
        let mut rates = BTreeMap::<Id, floods::Rates>::new();
        for traffic in &report.tasks {
            let task = draft.task(&traffic.task_id);
            let task = task.filter(|it| it.node_id == node_id && !it.state().is_terminal());
            let Some((task, service)) =
                task.and_then(|it| Some((it, draft.service(&it.service_id)?)))
            else {
                continue;
            };
            self.edit(Id::of(&task.id), |it| it.cookie_key = traffic.cookie_key);
            rates.entry(Id::of(&service.id)).or_default().at_tasks += traffic.forged_rate as f64;
            if service.balancing().by_connections {
                self.loads.heard(task, traffic, seconds, now);
            }
        }
        for traffic in &report.cookies {
            let Some(service) = draft.service(&traffic.service_id) else { continue };
            let rates = rates.entry(Id::of(&service.id)).or_default();
            rates.cookies = traffic.cookies as f64 / seconds;
            // Any node sends cookies, but only a task's node sees them come back.
            if traffic.connections != 0
                && draft.tasks_and_forwarders(&service.id).any(|it| it.node_id == node_id)
            {
                rates.connections = traffic.connections as f64 / seconds;
            }
        }
        for (service, rates) in rates {
            self.floods.heard(service, node, (rates, seconds), now);
        }
    }

    /// The tasks whose steering has changed since the last call.
    pub(crate) fn take_changes(&mut self) -> Vec<(Id, Steering)> {
        let changed = std::mem::take(&mut self.changed).into_iter();
        changed.map(|id| (id, self.steering.get(&id).copied().unwrap_or_default())).collect()
    }

    fn forget_if_ended(&mut self, store: &Store, task: Id) {
        if self.steering.contains_key(&task)
            && store.task(&task).is_none_or(|it| it.state().is_terminal())
        {
            self.edit(task, |it| *it = Steering::default());
        }
    }

    fn edit(&mut self, task: Id, edit: impl FnOnce(&mut Steering)) {
        let old = self.steering.remove(&task).unwrap_or_default();
        let mut new = old;
        edit(&mut new);
        self.steering.extend((new != Steering::default()).then_some((task, new)));
        self.changed.extend((new != old).then_some(task));
    }
}
