//! `task drain` and `task resume`: a user takes one task out of load balancing, and puts it back.

use shoal_api::{Task, TaskState, UpdateTaskRequest};

use crate::answer::WriteAnswer;
use crate::draft::Draft;
use crate::orchestrator::{is_stopped, is_wanted};
use crate::refusal::Refusal;
use crate::store::Store;

pub(crate) fn update(
    draft: &mut Draft<'_>,
    UpdateTaskRequest { task_id, drained }: UpdateTaskRequest,
) -> Result<WriteAnswer, Refusal> {
    let missing = || Refusal::NotFound { what: "task", id: task_id.clone() };
    let task = draft.task(&task_id).ok_or_else(missing)?;
    if task.is_forwarder() {
        let why = "it is a forwarder; use `shoal service update --backend-add ADDRESS,weight=N`, \
                   where 0 drains the backend";
        return Err(Refusal::NoDrain { task: task.name(), why });
    }
    if task.drained != drained {
        if let Some(why) = obstacle(draft, task).filter(|_| drained) {
            return Err(Refusal::NoDrain { task: task.name(), why });
        }
        draft.edit_task(&task_id, |task| task.drained = drained);
    }
    Ok(WriteAnswer::Task(task_id))
}

/// Why draining a task would have no effect.
fn obstacle(store: &Store, task: &Task) -> Option<&'static str> {
    let serves = |it: &Task| {
        it.state() == TaskState::Running
            && is_wanted(it)
            && !it.drained
            && !is_stopped(store, it)
            && (it.traffic().is_none() || task.traffic().is_some())
    };
    let is_balanced = store.service(&task.service_id).is_some_and(|service| {
        let has_mesh_port = service.ports.iter().any(|port| !port.is_host());
        task.attachments.iter().any(|it| it.vni != 0 || has_mesh_port)
    });
    if task.state() != TaskState::Running {
        Some("it is not running")
    } else if !is_balanced {
        Some("it has no overlay network and no port in ingress mode, so it is not load-balanced")
    } else if !store.tasks_and_forwarders(&task.service_id).any(|it| it.id != task.id && serves(it))
    {
        Some(
            "no other task is ready to take its traffic; resume one, or scale the service up first",
        )
    } else {
        None
    }
}
