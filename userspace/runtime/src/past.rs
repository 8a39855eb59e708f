//! The runtime that a node has used, as far as its state directory shows.

use std::path::Path;

use shoal_api::Task;

use crate::docker::Docker;
use crate::mixed::{Runtime, runtime_of};
use crate::native::spec::is_directory;
use crate::native::volumes::Store;
use crate::task_files::TASKS;
use crate::task_files::{TaskFiles, created_at_ns};

/// The runtime of the newest task that could have run with either.
#[must_use]
pub fn of_tasks(state_dir: &Path) -> Option<Runtime> {
    let dir = state_dir.join(TASKS);
    let had_a_choice = |task: &Task| {
        let container = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
        task.attached_container().is_none()
            && !task.is_forwarder()
            && !container.is_some_and(|container| is_directory(&container.image))
    };
    let tasks = TaskFiles::at(dir.clone()).load().ok()?.into_iter().map(|(task, _)| task);
    let begun = tasks
        .filter(had_a_choice)
        .filter_map(|task| Some((created_at_ns(&task), runtime_of(&dir.join(&task.id))?)));
    begun.max_by_key(|(created_at_ns, _)| *created_at_ns).map(|(_, runtime)| runtime)
}

/// The only runtime that can have named volumes of this node.
#[must_use]
pub fn of_volumes(state_dir: &Path) -> Option<Runtime> {
    let has_native = Store::new(state_dir).list(false).iter().any(|volume| !volume.anonymous);
    match (has_native, Docker::was_used(state_dir)) {
        (true, false) => Some(Runtime::Native),
        (false, true) => Some(Runtime::Docker),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{ContainerSpec, Meta, TaskSpec};

    use super::*;

    #[test]
    fn the_newest_task_that_had_a_choice_tells_the_runtime() {
        let dir = tempfile::tempdir().unwrap();
        let files = TaskFiles::open(dir.path().join(TASKS)).unwrap();
        for (created_at_ns, id, image, file, expected) in [
            (1, "z", "db:1", "config.json", Runtime::Native),
            (2, "y", "db:1", "container.json", Runtime::Docker),
            (3, "x", "rootfs:/", "config.json", Runtime::Docker),
            (4, "w", "db:1", "never-begun", Runtime::Docker),
        ] {
            let container = Some(ContainerSpec { image: image.into(), ..ContainerSpec::default() });
            let spec = Some(TaskSpec { container, ..TaskSpec::default() }.into());
            let meta = Some(Meta { created_at_ns, ..Meta::default() });
            files.put_task(&Task { id: id.into(), meta, spec, ..Task::default() }).unwrap();
            std::fs::write(dir.path().join(TASKS).join(id).join(file), "{}").unwrap();
            assert_eq!(of_tasks(dir.path()), Some(expected), "{id}");
        }
    }
}
