//! Canary updates: how one is promoted, or rolled back for failed connections.
//!
//! While an update waits as a canary, the service's spec is the new one and its previous spec the
//! *stable* one. [`UpdateStatus::stable_version`] says so. The orchestrators run both.

mod tally;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_api::balancing::{WHOLE, percent};
use shoal_api::time::Timestamp;
use shoal_api::{
    ErrorReason, Service, Task, TaskSample, TaskState, UpdateServiceRequest, UpdateState,
    UpdateStatus,
};

use self::tally::{Count, Tally, WINDOW};
use crate::answer::WriteAnswer;
use crate::draft::Draft;
use crate::id::Id;
use crate::log::LogLine;
use crate::refusal::Refusal;
use crate::services;

/// Fewer failures within the window say too little, whatever their share.
const FAILURES_MIN: f64 = 5.0;
/// The most time that one sample stands for.
const SAMPLE_MAX: Duration = Duration::from_secs(15);

/// Lets a canary update go on to all tasks.
pub(crate) fn promote(
    draft: &mut Draft<'_>,
    request: &UpdateServiceRequest,
) -> Result<WriteAnswer, Refusal> {
    let service = services::find(draft, &request.service_id)?;
    if service.stable_version().is_none() {
        return Err(Refusal::NoCanary { service: service.name().to_owned() });
    }
    let works = |task: &&Arc<Task>| {
        (task.spec_version, task.state()) == (service.spec_version, TaskState::Running)
            && task.status.as_ref().is_some_and(|status| status.err.is_empty())
    };
    let is_paused =
        service.update_status.as_ref().is_some_and(|it| it.state() == UpdateState::Paused);
    if is_paused || !draft.tasks_of_service(&service.id).any(|task| works(&task)) {
        return Err(Refusal::CanaryUnproven { service: service.name().to_owned() });
    }
    // A service that was written in this very step may have another canary than the user saw.
    let is_written = draft.committed().service(&service.id).is_none_or(|it| **it != service);
    if service.version() != request.version || is_written {
        return Err(Refusal::OutOfSequence);
    }
    let status = UpdateStatus {
        state: UpdateState::Updating.into(),
        started_at_ns: draft.now().nanos(),
        message: "update in progress".into(),
        previous_version: service.stable_version().unwrap_or_default(),
        ..UpdateStatus::default()
    };
    let id = service.id.clone();
    draft.put(Service { update_status: Some(status), ..service });
    Ok(WriteAnswer::Service(id))
}

/// The share of a service's canary connections that may fail, while it has canaries and a limit.
pub(crate) fn failure_limit(service: &Service) -> Option<u32> {
    service.balancing().canary_max_failures.filter(|_| service.stable_version().is_some())
}

/// What the tasks of services with canaries have reported lately. A new leader counts anew.
#[derive(Debug, Default)]
pub(crate) struct CanaryWatch {
    /// By service, and the canaries' spec version or the stable one.
    counts: BTreeMap<(Id, u64), Tally>,
    /// When each task has last reported.
    heard_at: BTreeMap<Id, Timestamp>,
}

impl CanaryWatch {
    /// Takes a node's samples, and rolls back the canaries that fail too often. Those of other
    /// nodes' tasks, and of ended ones, are ignored.
    pub(crate) fn heard(
        &mut self,
        draft: &mut Draft<'_>,
        node_id: &str,
        samples: &[TaskSample],
    ) -> Vec<LogLine> {
        let now = draft.now();
        self.heard_at.retain(|_, at| now.since(*at) < WINDOW);
        self.counts.retain(|_, tally| tally.expire(now));
        samples.iter().filter_map(|sample| self.judge(draft, node_id, sample)).collect()
    }

    fn judge(
        &mut self,
        draft: &mut Draft<'_>,
        node_id: &str,
        sample: &TaskSample,
    ) -> Option<LogLine> {
        let task = draft
            .task(&sample.task_id)
            .filter(|task| task.node_id == node_id && !task.state().is_terminal())?;
        let service = draft.service(&task.service_id)?.clone();
        let limit = failure_limit(&service)?;
        let [stable, canaries] =
            [service.stable_version()?, service.spec_version].map(|it| (Id::of(&service.id), it));
        let key = if service.is_canary(task) { (canaries.0, task.spec_version) } else { stable };
        let now = draft.now();
        let since = self.heard_at.insert(Id::of(&task.id), now);
        let seconds = now.since(since.unwrap_or(Timestamp(task.running_at_ns))).min(SAMPLE_MAX);
        let (rates, seconds) = (sample.usage?.sanitized(), seconds.as_secs_f64());
        self.counts.entry(key).or_default().add(
            Id::of(node_id),
            now,
            Count {
                attempts: (rates.accepted + rates.refused) * seconds,
                failures: (rates.refused + rates.task_resets) * seconds,
            },
        );
        let tally = self.counts.get(&key).filter(|_| key == canaries)?;
        let Count { failures, attempts } = tally.total();
        // What clients make every version refuse or reset is not the canary's fault.
        let unknown = Tally::default();
        let usual = self.counts.get(&stable).unwrap_or(&unknown);
        let is_borne = tally.is_within(f64::from(limit) / f64::from(WHOLE), usual);
        // Without room, the next sample decides the same.
        if failures.round() < FAILURES_MIN || is_borne || !draft.has_room() {
            return None;
        }
        let why = format!(
            "its tasks refused or reset {failures:.0} of {attempts:.0} connections, over {} more than \
             the stable version",
            percent(limit)
        );
        let name = service.name();
        Some(match roll_back(draft, &service, format!("canary rolled back: {why}")) {
            Ok(()) => LogLine::warning(format!("the canary of {name} is rolled back: {why}")),
            Err(Refusal::OutOfSequence) => return None,
            Err(refusal) => LogLine::warning(format!(
                "the canary of {name} cannot be rolled back, though {why}: {refusal}"
            )),
        })
    }
}

fn roll_back(draft: &mut Draft<'_>, service: &Service, message: String) -> Result<(), Refusal> {
    let (service_id, version) = (service.id.clone(), service.version());
    let request = UpdateServiceRequest { service_id, version, rollback: true, ..<_>::default() };
    services::update(draft, request)?;
    let mut service = services::find(draft, &service.id)?;
    let status = service.update_status.get_or_insert_default();
    (status.message, status.reason) = (message, ErrorReason::CanaryFailed.into());
    draft.put(service);
    Ok(())
}
