//! `task stop`, `task start` and `task restart`: a user's word about one slot of a service.
//!
//! It is stored with the service, so it holds for a slot without any task. The orchestrator acts on
//! it.

use shoal_api::{ServiceMode, SlotAction, TaskState, UpdateSlotRequest};

use crate::answer::WriteAnswer;
use crate::draft::Draft;
use crate::orchestrator::is_wanted;
use crate::refusal::Refusal;
use crate::{members, services};

pub(crate) fn update(
    draft: &mut Draft<'_>,
    request: &UpdateSlotRequest,
) -> Result<WriteAnswer, Refusal> {
    let action = SlotAction::try_from(request.action).map_err(|_| Refusal::Empty)?;
    let (mut service, slot) = (services::find(draft, &request.service_id)?, request.slot);
    if service.mode() != ServiceMode::Replicated {
        return Err(Refusal::NoSlots { service: service.name().to_owned() });
    }
    let tasks = || draft.tasks_of_slot(&service.id, slot);
    let is_held = service.is_slot_stopped(slot) || service.restarting_slots.contains(&slot);
    if !is_held && !tasks().any(|task| task.desired_state() < TaskState::Remove) {
        return Err(Refusal::NotFound { what: "task", id: format!("{}.{slot}", service.name()) });
    }
    let answer = WriteAnswer::Service(service.id.clone());
    match action {
        SlotAction::Start if !is_held && tasks().any(|task| is_wanted(task)) => return Ok(answer),
        SlotAction::Stop | SlotAction::Restart if !request.force => {
            members::check_stop(draft, &service, slot)?;
        }
        _ => {}
    }
    service.stopped_slots.retain(|other| *other != slot);
    service.restarting_slots.retain(|other| *other != slot);
    let slots = match action {
        SlotAction::Stop => &mut service.stopped_slots,
        SlotAction::Start | SlotAction::Restart => &mut service.restarting_slots,
    };
    slots.push(slot);
    slots.sort_unstable();
    draft.put(service);
    Ok(answer)
}
