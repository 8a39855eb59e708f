//! The autoscaler: sets the replicas of services from what their tasks report.
//!
//! Every 15 s it divides a service's total load by the target for one task. The total does not
//! depend on the number of tasks, so new ones that are still idle cause no further step.
//!
//! * Up at once, but to at most twice the replicas of a minute ago, and not while tasks wait for a
//!   node.
//! * Down to the highest need within the scale-down delay. A missing report counts as a need for
//!   all present tasks, and a new leader first watches for the whole delay.
//! * Not at all during an update, unless that waits as a canary.
//! * A task that has failed under load counts until its replacement's load is known: overload may
//!   end every task within its warm-up.
//!
//! Reports stay in this role's memory. Only a decision is written, with its figures.
//!
//! Source: the algorithm of Kubernetes' Horizontal Pod Autoscaler, as its documentation gives it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use shoal_api::time::Timestamp;
use shoal_api::{
    Autoscale, ScaleSignal, ScaleTarget, Scaling, Service, Task, TaskSample, TaskState, Usage,
};

use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::log::LogLine;
use crate::orchestrator::idle_first;
use crate::role::{Role, StepContext};
use crate::store::Store;

/// How long a sample stands. A busy node takes up to 15 s between two.
pub(crate) const SAMPLE_LIFETIME: Duration = Duration::from_secs(40);
/// Between two decisions.
const PERIOD: Duration = Duration::from_secs(15);
/// A load that is within this fraction of its target changes nothing.
const TOLERANCE: f64 = 0.1;
/// Replicas at most double within this time.
const DOUBLING_TIME: Duration = Duration::from_secs(60);
/// A task's CPU counts only after this time: starting takes CPU that no further task relieves.
const WARM_UP: Duration = Duration::from_secs(30);
/// A task with less than this fraction of the mean of open connections is idle.
const IDLE_BELOW: f64 = 0.25;
/// Tasks use about the same CPU if they differ by this factor and so many cores at most.
const ALIKE_CPU: (f64, f64) = (1.5, 0.01);
/// Slots that one decision names.
const IDLE_SLOTS_MAX: u16 = 1_000;

/// The autoscaler.
#[derive(Debug, Default)]
pub(crate) struct Autoscaler {
    services: BTreeMap<Id, Scaled>,
    next_at: Option<Timestamp>,
}

/// What is remembered of one service.
#[derive(Debug, Default)]
struct Scaled {
    loads: BTreeMap<Id, Load>,
    /// The first decision of this leader.
    since: Option<Timestamp>,
    /// Needs within the scale-down delay that no later one has reached: the highest is the first.
    needs: VecDeque<(Timestamp, u64)>,
    /// The replicas before each decision within [`DOUBLING_TIME`].
    replicas: VecDeque<(Timestamp, u64)>,
}

/// The reports of one task.
#[derive(Debug, Default)]
struct Load {
    sum: Usage,
    reports: u32,
    at: Timestamp,
    /// They were used for a decision, and stand only until the next report.
    is_used: bool,
}

/// What one target asks for.
struct Need {
    replicas: u64,
    target: ScaleTarget,
    /// The mean of the tasks that have reported, in the target's unit.
    each: f64,
    /// Some task's load is not known.
    is_partial: bool,
}

impl Autoscaler {
    /// Takes a node's samples. Those of other nodes' tasks are ignored.
    pub(crate) fn heard(&mut self, draft: &Draft<'_>, node_id: &str, samples: Vec<TaskSample>) {
        for TaskSample { task_id, usage } in samples {
            let task = draft.task(&task_id).filter(|it| it.node_id == node_id);
            let Some(task) = task.filter(|it| !it.state().is_terminal()) else { continue };
            let Some(scaled) = self.services.get_mut(&Id::of(&task.service_id)) else { continue };
            let load = scaled.loads.entry(Id::of(&task_id)).or_default();
            if load.is_used {
                *load = Load::default();
            }
            load.sum += usage.unwrap_or_default().sanitized();
            (load.reports, load.at) = (load.reports.saturating_add(1), draft.now());
        }
    }

    fn follow(&mut self, store: &Store, id: Id) {
        if store.service(&id).is_some_and(|service| policy(service).is_some()) {
            self.services.entry(id).or_default();
        } else {
            self.services.remove(&id);
        }
    }
}

impl Role for Autoscaler {
    fn reset(&mut self, store: &Store) {
        let stored = store.services().map(|service| Id::of(&service.id));
        let all: BTreeSet<Id> = stored.chain(self.services.keys().copied()).collect();
        all.into_iter().for_each(|id| self.follow(store, id));
    }

    fn step(
        &mut self,
        draft: &mut Draft<'_>,
        news: &BTreeSet<Touched>,
        context: &mut StepContext<'_>,
    ) {
        for touched in news {
            if let Touched::Service(id) = touched {
                self.follow(draft, *id);
            }
        }
        let now = draft.now();
        if self.services.is_empty() {
            self.next_at = None;
            return;
        }
        if now < *self.next_at.get_or_insert(now + PERIOD) {
            return;
        }
        self.next_at = Some(now + PERIOD);
        for (id, scaled) in &mut self.services {
            let Some(service) = draft.service(id).cloned() else { continue };
            let Some(scaling) = scaled.decide(draft, &service) else { continue };
            // Without room, the next decision is the same.
            if draft.has_room() {
                let Scaling { from, to, reason, .. } = &scaling;
                let name = service.name();
                let line = format!("service {name} scales from {from} to {to} replicas: {reason}");
                context.log.push(LogLine::info(line));
                let mut service = Service::clone(&service);
                service.spec.get_or_insert_default().replicas = scaling.to;
                service.last_scaling = Some(scaling);
                draft.put(service);
            }
        }
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.next_at
    }
}

/// The policy of a service that is autoscaled.
pub(crate) fn policy(service: &Service) -> Option<&Autoscale> {
    service.spec.as_ref()?.autoscale.as_ref().filter(|_| !service.pending_delete)
}

impl Scaled {
    fn decide(&mut self, draft: &Draft<'_>, service: &Service) -> Option<Scaling> {
        let (now, policy, replicas) = (draft.now(), policy(service)?, service.replicas());
        let tasks = draft.tasks_of_service(&service.id).map(|task| &**task);
        let tasks: Vec<&Task> =
            tasks.filter(|it| it.desired_state() <= TaskState::Running).collect();
        let pending = tasks.iter().filter(|task| task.state() <= TaskState::Pending).count() as u64;
        self.loads.retain(|_, load| now.since(load.at) <= SAMPLE_LIFETIME);
        let failed = self.failed_under_load(draft, service);
        let need_of =
            |target: &ScaleTarget| self.need(service, *target, (&tasks, &failed), pending, now);
        let needs: Vec<Need> = policy.targets.iter().map(need_of).collect();
        self.loads.values_mut().for_each(|load| load.is_used = true);

        let is_updating = service
            .update_status
            .as_ref()
            .is_some_and(|it| it.state().is_unfinished() && it.stable_version == 0);
        let highest = needs.iter().max_by_key(|need| need.replicas)?;
        let needed = policy.bound(match needs.iter().any(|need| need.is_partial) {
            _ if is_updating => replicas,
            true => highest.replicas.max(replicas),
            false => highest.replicas,
        });
        // A new leader knows the last step of the one before.
        let last = service.last_scaling.as_ref().filter(|_| self.since.is_none());
        self.replicas.extend(last.map(|it| (Timestamp(it.at_ns), it.from)));
        let ceiling = self.ceiling(replicas, now);
        let floor = self.floor(needed, policy.scale_down_delay(), now);
        let to = match needed > replicas {
            true if pending > 0 => replicas,
            true => needed.min(ceiling).max(replicas),
            false => floor.unwrap_or(replicas).min(replicas),
        };
        let reason = || highest.describe();
        (to != replicas).then(|| Scaling {
            at_ns: now.nanos(),
            from: replicas,
            to,
            reason: reason(),
            idle_slots: self.idle_slots(policy, tasks, replicas.saturating_sub(to)),
        })
    }

    /// By slot, the load of its last task that failed while it had clients.
    fn failed_under_load(&self, store: &Store, service: &Service) -> BTreeMap<u64, &Load> {
        let failed = store.tasks_of_service(&service.id);
        let failed = failed.filter(|it| it.state() == TaskState::Failed && it.running_at_ns != 0);
        let loads = failed.filter_map(|it| Some((it.slot, self.loads.get(&Id::of(&it.id))?)));
        let mut loads: Vec<_> =
            loads.filter(|(_, it)| it.sum.accepted + it.sum.open > 0.0).collect();
        loads.sort_by_key(|(_, load)| load.at);
        loads.into_iter().collect()
    }

    /// So many slots to remove, idle ones first. None if all tasks are alike.
    fn idle_slots(&self, policy: &Autoscale, mut tasks: Vec<&Task>, count: u64) -> Vec<u64> {
        let count = usize::from(u16::try_from(count).unwrap_or(u16::MAX).min(IDLE_SLOTS_MAX));
        let mut slots = Vec::new();
        while slots.len() < count && !tasks.is_empty() {
            let idlest = self.idlest(policy, &tasks);
            if slots.is_empty() && idlest.len() == tasks.len() {
                break;
            }
            let order = idle_first(&tasks, |task| idlest.contains(task.id.as_str()));
            let next = Vec::from_iter(order.take(idlest.len().min(count - slots.len())));
            tasks.retain(|task| !next.contains(&task.slot));
            slots.extend(next);
        }
        slots
    }

    /// The ids of the tasks with few connections, or of all if there is none. If the policy scales
    /// on CPU, only those of them that use the least. At least one.
    fn idlest<'t>(&self, policy: &Autoscale, tasks: &[&'t Task]) -> BTreeSet<&'t str> {
        let mean = |task: &Task, figure: fn(&Usage) -> f64| {
            let load = self.loads.get(&Id::of(&task.id));
            load.map_or(0.0, |load| figure(&load.sum) / f64::from(load.reports))
        };
        let (open, cpu) = (|task| mean(task, |it| it.open), |task| mean(task, |it| it.cpu));
        let total: f64 = tasks.iter().map(|task| open(task)).sum();
        let mut idle = tasks.to_vec();
        idle.retain(|task| total >= 1.0 && open(task) < IDLE_BELOW * total / tasks.len() as f64);
        if idle.is_empty() {
            idle = tasks.to_vec();
        }
        if policy.targets.iter().any(|target| target.signal() == ScaleSignal::Cpu) {
            let least = idle.iter().map(|task| cpu(task)).fold(f64::INFINITY, f64::min);
            idle.retain(|task| cpu(task) <= ALIKE_CPU.0 * least + ALIKE_CPU.1);
        }
        idle.into_iter().map(|task| task.id.as_str()).collect()
    }

    /// * `pending` - tasks that have no node, and so are known to carry nothing.
    fn need(
        &self,
        service: &Service,
        target: ScaleTarget,
        (tasks, failed): (&[&Task], &BTreeMap<u64, &Load>),
        pending: u64,
        now: Timestamp,
    ) -> Need {
        let cpu_basis = service.spec.as_ref().and_then(shoal_api::ServiceSpec::cpu_basis);
        let carried = |load: &Load| {
            let sum = match target.signal() {
                ScaleSignal::Cpu => cpu_basis.map(|basis| 100.0 * load.sum.cpu / basis),
                ScaleSignal::Connections => Some(load.sum.open),
                ScaleSignal::Rate => Some(load.sum.accepted),
            };
            Some(sum? / f64::from(load.reports))
        };
        let own = |task: &&Task| {
            let is_warm = target.signal() != ScaleSignal::Cpu
                || now.since(Timestamp(task.running_at_ns)) >= WARM_UP;
            self.loads
                .get(&Id::of(&task.id))
                .filter(|_| is_warm && task.state() == TaskState::Running)
        };
        let reporting = tasks.iter().filter_map(own).filter_map(carried).count() as u64;
        let loads = tasks.iter().filter_map(|it| own(it).or_else(|| failed.get(&it.slot).copied()));
        let known: Vec<f64> = loads.filter_map(carried).collect();
        let (total, present) = (known.iter().sum::<f64>().abs(), service.replicas());
        let exact = total / target.value;
        #[expect(clippy::cast_possible_truncation, reason = "it is whole, and the cast saturates")]
        let rounded = exact.ceil() as u64;
        let is_near = (exact / present as f64 - 1.0).abs() <= TOLERANCE;
        Need {
            replicas: if is_near { present } else { rounded },
            target,
            each: total / known.len().max(1) as f64,
            is_partial: reporting == 0 || reporting + pending < present,
        }
    }

    /// Notes the present replicas, and returns the most that there may be now.
    fn ceiling(&mut self, replicas: u64, now: Timestamp) -> u64 {
        self.replicas.retain(|(at, _)| now.since(*at) < DOUBLING_TIME);
        self.replicas.push_back((now, replicas));
        self.replicas.iter().map(|(_, replicas)| 2 * replicas).min().unwrap_or(replicas)
    }

    /// Notes a need, and returns the highest within the delay, once all of that was watched.
    fn floor(&mut self, needed: u64, delay: Duration, now: Timestamp) -> Option<u64> {
        self.needs.retain(|(at, need)| now.since(*at) <= delay && *need > needed);
        self.needs.push_back((now, needed));
        let is_watched = now.since(*self.since.get_or_insert(now)) >= delay;
        self.needs.front().map(|(_, need)| *need).filter(|_| is_watched)
    }
}

impl Need {
    /// `rate 812.5/s per task, target 500/s`.
    fn describe(&self) -> String {
        let (signal, target) = (self.target.signal(), self.target.value);
        let (name, unit) = (signal.word(), signal.unit());
        let each = (10.0 * self.each).round() / 10.0;
        format!("{name} {each}{unit} per task, target {target}{unit}")
    }
}
