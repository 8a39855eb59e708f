//! Input from nodes, rebuilt from the fields that a node is entitled to state.
//!
//! A worker may be compromised, so nothing that it sends is stored as it came. What is not named
//! here is dropped, and text is escaped and truncated. It is not refused: a host name with a
//! carriage return must not take a healthy node out of its cluster.
//!
//! `userspace/manager/tests/worker/entitlements.rs` lists every field with its decision.

use shoal_api::{ContainerSpec, TaskSpec};

/// The spec of a task that puts a node's own container on networks. It names no secret or config,
/// reserves nothing, and runs nothing.
pub(crate) fn attached_spec(stated: &TaskSpec) -> TaskSpec {
    let container = stated.container.as_ref().map(|stated| ContainerSpec {
        hostname: stated.hostname.clone(),
        dns: stated.dns.clone(),
        ..ContainerSpec::default()
    });
    TaskSpec {
        attached_container: stated.attached_container.clone(),
        networks: stated.networks.clone(),
        container,
        ..TaskSpec::default()
    }
}
