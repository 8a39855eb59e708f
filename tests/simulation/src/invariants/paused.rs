//! No edit outside the task spec replaces a task of a paused update, resumes the update, or changes
//! the tasks that a rollback restores.

use shoal_api::{
    NodeAvailability, NodeState, Service, ServiceSpec, Task, TaskSpec, TaskState,
    UpdateServiceRequest,
};

use super::commit::Commit;
use crate::oracle::{self, SlotTuple, is_wanted, update_state};

/// * `edits` - the requests that went into this commit.
pub fn check(commit: &Commit<'_>, edits: &[UpdateServiceRequest]) {
    for (before, after) in &commit.services {
        let Some(before) = before.filter(|it| update_state(it).is_paused()) else { continue };
        let mut edits = edits.iter().filter(|edit| edit.service_id == before.id).peekable();
        if edits.peek().is_none() || !edits.all(|edit| is_outside_tasks(before, edit)) {
            continue;
        }
        let name = after.name();
        for (old, task) in commit.tasks.iter().filter(|(_, task)| task.service_id == after.id) {
            let is_stopped = old.is_some_and(|old| is_wanted(old))
                && (task.state(), task.desired_state())
                    == (TaskState::Running, TaskState::Shutdown);
            assert!(
                !is_stopped || has_other_cause(commit, after, task),
                "an edit stops {}",
                task.name()
            );
        }
        assert_eq!(after.update_status, before.update_status, "an edit resumes {name}");
        let target = |service: &Service| service.previous_spec.as_ref().map(|it| it.task.clone());
        assert_eq!(target(after), target(before), "an edit changes the rollback of {name}");
    }
}

fn is_outside_tasks(service: &Service, edit: &UpdateServiceRequest) -> bool {
    let (Some(old), Some(new)) = (&service.spec, &edit.spec) else { return false };
    let program = |spec: &ServiceSpec| {
        spec.task.as_deref().map(|it: &TaskSpec| (it.container.clone(), it.force_update))
    };
    // Other ports may correct an update that changed only ports.
    let may_correct = old.ports() != new.ports()
        && service.previous_spec.as_ref().is_some_and(|it| program(it) == program(old));
    old.task == new.task && !edit.resume && !may_correct
}

/// Whether the task's node lets it go, or its replacement was under way before the edit.
fn has_other_cause(commit: &Commit<'_>, service: &Service, task: &Task) -> bool {
    let stays = commit.after.node(&task.node_id).is_some_and(|node| {
        node.state() == NodeState::Ready
            && node.availability() != NodeAvailability::Drain
            && oracle::meets(service, node)
    });
    let slot = SlotTuple::of(commit.before, task).tasks(commit.before);
    !stays
        || task.displaced
        || !task.misplaced.is_empty()
        || slot.iter().any(|it| it.id != task.id && is_wanted(it))
}
