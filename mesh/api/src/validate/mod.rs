//! Checks specs before they are stored, and refuses them in Docker's words.
//!
//! Only the spec itself is checked here. Rules that depend on other objects, for example whether a
//! name or a port is taken, are in the crate `control`.
//!
//! Source: `SwarmKit`, manager/controlapi, for texts and limits.

use std::net::IpAddr;

use prost::Message;

pub use self::cluster::{
    CLUSTER_NAME, address_pools, cluster_spec, health_options, node_description, node_spec,
};
pub use self::container::InvalidContainer;
pub use self::devices::{InvalidDevice, InvalidPrivileges, device};
pub use self::endpoint::{ALLOW_FROM_MAX, InvalidEndpoint, allowed_networks, client_network};
pub use self::error::InvalidFile;
pub use self::error::InvalidNetwork;
pub use self::files::file_spec;
pub use self::mounts::InvalidMount;
pub(crate) use self::mounts::plain as plain_path;
pub use self::network::network_spec;
pub use self::restrictions::{IneffectiveRestriction, network_restrictions, service_restrictions};
pub use self::task::InvalidTask;
pub use self::warnings::{Warning, network_warnings, service_warnings};
use crate::template;
use crate::{
    AddressSpec, BRIDGE, NetworkAttachmentConfig, Predefined, ServiceMode, ServiceSpec, TaskSpec,
    escape,
};

mod cluster;
mod common;
mod container;
mod devices;
mod endpoint;
mod error;
mod files;
mod mounts;
mod network;
mod restrictions;
mod task;
mod warnings;

use self::common::{name, size};
use self::error::MAX_ATTACHED_BYTES;
pub use self::error::{Invalid, MAX_BACKENDS, MAX_REPLICAS, MAX_SPEC_BYTES, NAME_BYTES};

/// Checks the parts of a service's spec that do not depend on other objects.
///
/// # Errors
/// The first rule that the spec breaks.
pub fn service_spec(spec: &ServiceSpec) -> Result<(), Invalid> {
    name(&spec.name)?;
    size("service", spec.encoded_len())?;
    if spec.labels.keys().any(String::is_empty) {
        return Err(Invalid::Label);
    }
    let task = spec.task.as_ref().ok_or(InvalidTask::NoContainer)?;
    if !task.attached_container.is_empty() || task.engine_networks != 0 {
        return Err(Invalid::AttachedContainer);
    }
    if !task.external_backend.is_empty() || task.proxy_protocol {
        return Err(Invalid::Forwarder);
    }
    crate::external::check(spec)?;
    if spec.image().is_empty() && !spec.backends().is_empty() {
        // Tasks may follow, so all but their image must be valid.
        let mut task = TaskSpec::clone(task);
        task.container.iter_mut().for_each(|it| it.image = "rootfs:/".into());
        task::check(&task)?;
    } else {
        task::check(task)?;
    }
    if let Some(container) = &task.container {
        template::check(container, &spec.labels)?;
        files::references(container)?;
    }
    network::attachments(spec.networks())?;
    network::predefined(spec)?;
    mode(spec)?;
    crate::schedule::check(spec)?;
    crate::autoscale::check(spec)?;
    crate::balancing::check(spec)?;
    crate::readiness::check(spec)?;
    crate::policy::check(spec)?;
    spec.update.as_ref().map_or(Ok(()), task::update)?;
    spec.rollback.as_ref().map_or(Ok(()), task::update)?;
    Ok(spec.endpoint.as_ref().map_or(Ok(()), endpoint::check)?)
}

/// Checks the spec of floating IPs, and returns them.
///
/// # Errors
/// The first rule that the spec breaks.
pub fn address_spec(spec: &AddressSpec) -> Result<Vec<IpAddr>, Invalid> {
    name(&spec.name)?;
    size("address", spec.encoded_len())?;
    if spec.labels.keys().any(String::is_empty) {
        return Err(Invalid::Label);
    }
    Ok(crate::address::check(spec)?)
}

/// Checks what a node asks for a container that begins: its name, and its networks.
///
/// # Errors
/// The first rule that is broken.
pub fn attached_container(name: &str, spec: &TaskSpec) -> Result<(), Invalid> {
    let (bytes, most) = (spec.encoded_len(), MAX_ATTACHED_BYTES);
    if bytes > most {
        return Err(Invalid::TooLarge { what: "container", bytes, most });
    }
    let is_plain = |c: char| c.is_ascii_alphanumeric();
    let is_name =
        name.starts_with(is_plain) && name.chars().all(|c| is_plain(c) || "_.-".contains(c));
    if !is_name || name.len() > NAME_BYTES {
        return Err(Invalid::ContainerName);
    }
    let id = &spec.attached_container;
    if !(1..=64).contains(&id.len()) || !id.chars().all(is_plain) {
        return Err(Invalid::ContainerId);
    }
    // An engine takes more than DNS names. Braces would be filled in as placeholders.
    let hostname = spec.container.as_ref().map_or("", |container| &container.hostname);
    let is_wrong = |c: char| c.is_whitespace() || escape::is_control(c) || c == '{';
    if hostname.len() > NAME_BYTES || hostname.contains(is_wrong) {
        return Err(Invalid::ContainerHostname);
    }
    if spec.networks.is_empty() {
        return Err(InvalidNetwork::NoTarget.into());
    }
    let bridge = spec.networks.iter().any(NetworkAttachmentConfig::is_bridge).then_some(BRIDGE);
    if let Some(name) = spec.predefined_network().map(Predefined::name).or(bridge) {
        return Err(InvalidNetwork::Predefined { name }.into());
    }
    Ok(network::attachments(&spec.networks)?)
}

/// Checks the fields whose meaning depends on the service's mode.
fn mode(spec: &ServiceSpec) -> Result<(), Invalid> {
    let mode = ServiceMode::try_from(spec.mode).map_err(|_| Invalid::Mode)?;
    if mode.is_job() && spec.update.is_some() {
        return Err(Invalid::JobUpdate);
    }
    if mode != ServiceMode::ReplicatedJob && spec.max_concurrent.is_some() {
        return Err(Invalid::MaxConcurrent);
    }
    if mode.is_global() {
        return Ok(());
    }
    let max = if spec.is_reachable() { MAX_BACKENDS } else { MAX_REPLICAS };
    let replicas = spec.autoscale.as_ref().map_or(spec.replicas, |it| it.max_replicas);
    if replicas > max {
        return Err(Invalid::TooManyReplicas { replicas, max });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
