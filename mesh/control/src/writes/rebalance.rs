//! `service rebalance`: marks the tasks that must move for a service to be spread evenly.
//!
//! The rest is an update: marked tasks count as out of date, so they are replaced in the service's
//! update order and at its pace, and the scheduler places their replacements.

use shoal_api::{Service, ServiceMode, UpdateServiceRequest, UpdateState, UpdateStatus};

use crate::answer::WriteAnswer;
use crate::draft::{BATCH_OBJECTS, Draft};
use crate::refusal::Refusal;
use crate::{scheduler, services};

/// Begins a rebalance. One moves as many tasks as fit in a batch; the service's update status says
/// how many. It leaves the service as it is if none has to move. With `force`, one that waits for
/// unavailable members goes on instead.
pub(crate) fn begin(
    draft: &mut Draft<'_>,
    request: &UpdateServiceRequest,
) -> Result<WriteAnswer, Refusal> {
    let service = services::find(draft, &request.service_id)?;
    let waiting = service.update_status.clone();
    let waiting = waiting.filter(|it| request.force && it.rebalances && it.member_wait().is_some());
    if let Some(why) = obstacle(&service).filter(|_| waiting.is_none()) {
        return Err(Refusal::NoRebalance { service: service.name().to_owned(), why });
    }
    if service.version() != request.version || !draft.has_room() {
        return Err(Refusal::OutOfSequence);
    }
    let id = service.id.clone();
    if let Some(status) = waiting {
        let update_status = Some(UpdateStatus { forced: true, ..status });
        draft.put(Service { update_status, ..service });
        return Ok(WriteAnswer::Service(id));
    }
    let mut slots = 0;
    for task in scheduler::surplus(draft, &service, BATCH_OBJECTS) {
        if !draft.has_room_for(&task) {
            break;
        }
        draft.edit_task(&task, |task| task.surplus = true);
        slots += 1;
    }
    if slots > 0 {
        let status = UpdateStatus {
            state: UpdateState::Updating.into(),
            started_at_ns: draft.now().nanos(),
            message: "rebalance in progress".into(),
            slots,
            rebalances: true,
            forced: request.force,
            ..UpdateStatus::default()
        };
        draft.put(Service { update_status: Some(status), ..service });
    }
    Ok(WriteAnswer::Service(id))
}

fn obstacle(service: &Service) -> Option<&'static str> {
    let task = service.spec.as_ref().and_then(|spec| spec.task.as_ref());
    match service.update_status.as_ref().map(UpdateStatus::state) {
        _ if service.mode() != ServiceMode::Replicated => {
            Some("only the tasks of replicated services can move")
        }
        _ if task.is_some_and(|task| task.has_local_volume()) => {
            Some("its tasks use local volumes, which are not migrated")
        }
        Some(UpdateState::Updating | UpdateState::RollbackStarted) => {
            Some("it is being updated; wait until that is complete")
        }
        Some(UpdateState::Paused | UpdateState::RollbackPaused) => {
            Some("its last update is paused; complete that with `shoal service update` first")
        }
        _ => None,
    }
}
