//! Container settings that all executors share.
//!
//! [`image`] puts together what a service and its image say, [`etc`] writes the files that are the
//! task's own, and [`files`] hands over its secrets and configs.

pub(super) mod etc;
pub(super) mod files;
mod host_gateway;
pub(super) mod image;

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
