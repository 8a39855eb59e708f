//! Completes objects that a release before 0.3.0 has stored. Those releases recorded two failures
//! only as text, where later ones store an [`ErrorReason`].

use shoal_api::{ErrorReason, object};

/// Gives a status the reason that its text names, unless it has one.
pub(super) fn add_reasons(object: &mut object::Object) {
    match object {
        object::Object::Task(task) => {
            let is_oom = |it: &&mut shoal_api::TaskStatus| it.err.ends_with("): out of memory");
            if let Some(status) = task.status.as_mut().filter(is_oom).filter(|it| it.reason == 0) {
                status.set_reason(ErrorReason::OutOfMemory);
            }
        }
        object::Object::Service(service) => {
            if let Some(status) = service.update_status.as_mut().filter(|it| it.reason == 0)
                && status.message.starts_with("canary rolled back")
            {
                status.set_reason(ErrorReason::CanaryFailed);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{Service, Snapshot, Task, TaskStatus, UpdateStatus};

    use super::*;
    use crate::Store;

    #[test]
    fn a_status_that_was_stored_as_text_gets_its_reason() {
        let task = |id: &str, err: &str| {
            let status = Some(TaskStatus { err: err.into(), ..TaskStatus::default() });
            Task { id: id.into(), status, ..Task::default() }.into()
        };
        let message = "canary rolled back: 9 of 10 connections failed".into();
        let update_status = Some(UpdateStatus { message, ..UpdateStatus::default() });
        let objects = vec![
            task("t1", "task: non-zero exit (137): out of memory"),
            task("t2", "task: non-zero exit (137)"),
            Service { id: "s1".into(), update_status, ..Service::default() }.into(),
        ];
        let store = Store::restore(Snapshot { objects, ..Snapshot::default() });
        let reason = |id| store.task(id).unwrap().status.as_ref().unwrap().reason();
        assert_eq!(["t1", "t2"].map(reason), [ErrorReason::OutOfMemory, ErrorReason::Unspecified]);
        let status = store.service("s1").unwrap().update_status.as_ref().unwrap();
        assert_eq!(status.reason(), ErrorReason::CanaryFailed);
    }
}
