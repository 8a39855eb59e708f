//! Container settings that all executors share.
//!
//! [`image`] puts together what a service and its image say, [`etc`] writes the files that are the
//! task's own, [`files`] hands over its secrets and configs, and [`devices`] finds its devices.

pub(super) mod cdi;
pub(super) mod devices;
pub(super) mod etc;
pub(super) mod files;
mod host_gateway;
pub(super) mod image;
pub(super) mod image_volumes;

use std::collections::BTreeMap;

use shoal_api::generic_resource::Value;
use shoal_api::{ContainerSpec, Predefined, Task};

use super::ExecutorError;

/// Characters of the task's id that make its host name; Docker's length.
const HOSTNAME_LENGTH: usize = 12;
/// The kernel's longest host name (`__NEW_UTS_LEN`).
const HOSTNAME_MAX: usize = 64;

/// Whether the task has its node's own network.
pub(super) fn is_on_host(task: &Task) -> bool {
    task.predefined_network() == Some(Predefined::Host)
}

/// The task's host name: the spec's, or the beginning of its id. On its node's own network the
/// node's.
pub(super) fn hostname(
    task: &Task,
    container: &ContainerSpec,
    node_name: &str,
) -> Result<String, ExecutorError> {
    if container.hostname.is_empty() {
        if is_on_host(task) {
            return Ok(node_name.to_owned());
        }
        return Ok(task.id.chars().take(HOSTNAME_LENGTH).collect());
    }
    let name = &container.hostname;
    let fits =
        name.len() <= HOSTNAME_MAX && !name.contains(|c: char| c.is_whitespace() || c == '\0');
    if fits {
        Ok(name.clone())
    } else {
        Err(ExecutorError(format!("invalid hostname format: {name}")))
    }
}

/// `DOCKER_RESOURCE_KIND=…` for each kind of generic resource that the task has reserved, as in
/// Swarm. NVIDIA's container runtime reads them.
pub(super) fn resource_variables(task: &Task) -> impl Iterator<Item = String> {
    let mut kinds = BTreeMap::<String, Vec<String>>::new();
    for resource in &task.generic {
        let values = kinds.entry(resource.kind.to_uppercase()).or_default();
        values.extend(resource.value.iter().map(|value| match value {
            Value::Discrete(count) => count.to_string(),
            Value::Named(name) => name.clone(),
        }));
    }
    kinds.into_iter().map(|(kind, values)| format!("DOCKER_RESOURCE_{kind}={}", values.join(",")))
}

#[cfg(test)]
mod tests {
    use shoal_api::GenericResource;

    use super::*;

    #[test]
    fn a_task_learns_its_generic_resources_from_one_variable_for_each_kind() {
        let of = |kind: &str, value| GenericResource { kind: kind.into(), value: Some(value) };
        let named = |name: &str| of("gpu", Value::Named(name.into()));
        let generic = vec![named("a"), of("ssd", Value::Discrete(3)), named("b")];
        let task = Task { generic, ..Task::default() };
        let variables: Vec<_> = resource_variables(&task).collect();
        assert_eq!(variables, ["DOCKER_RESOURCE_GPU=a,b", "DOCKER_RESOURCE_SSD=3"]);
    }
}
