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
pub use self::files::{InvalidFile, file_spec};
pub use self::mounts::InvalidMount;
pub(crate) use self::mounts::plain as plain_path;
pub use self::network::{InvalidNetwork, network_spec};
pub use self::restrictions::{IneffectiveRestriction, network_restrictions, service_restrictions};
pub use self::task::InvalidTask;
pub use self::warnings::{Warning, network_warnings, service_warnings};
use crate::limits::{MOST_BACKENDS, MOST_NODES};
use crate::template::{self, TemplateError};
use crate::{
    AddressSpec, BRIDGE, NetworkAttachmentConfig, Predefined, ServiceMode, ServiceSpec, TaskSpec,
    escape,
};

mod cluster;
mod container;
mod devices;
mod endpoint;
mod files;
mod mounts;
mod network;
mod restrictions;
mod task;
mod warnings;

/// Why a spec is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the fields are")]
pub enum Invalid {
    /// A service's name is a DNS label, since tasks find the service by it.
    #[error("name must be valid as a DNS name component")]
    Name,
    /// A DNS label has at most 63 bytes (RFC 1035, section 2.3.4).
    #[error("name must be 63 characters or fewer")]
    NameTooLong,
    /// The task, or how it is replaced, is refused.
    #[error(transparent)]
    Task(#[from] InvalidTask),
    /// A placeholder cannot be filled in.
    #[error(transparent)]
    Template(#[from] TemplateError),
    /// The ports are refused.
    #[error(transparent)]
    Endpoint(#[from] InvalidEndpoint),
    /// A network is refused.
    #[error(transparent)]
    Network(#[from] InvalidNetwork),
    /// A secret or a config is refused.
    #[error(transparent)]
    File(#[from] InvalidFile),
    /// Only a node asks for such tasks.
    #[error("a service's task cannot attach an existing container")]
    AttachedContainer,
    /// A service lists its backends in its balancing policy.
    #[error("only the managers create forwarders: use --backend")]
    Forwarder,
    /// Every node answers DNS queries for it.
    #[error(
        "invalid container name: use at most {NAME_BYTES} letters, digits, `_`, `.` and `-`, \
         beginning with a letter or digit"
    )]
    ContainerName,
    /// An engine's ids have 64 hexadecimal digits.
    #[error("invalid container id: use at most 64 letters and digits")]
    ContainerId,
    /// As [`Invalid::ContainerName`].
    #[error("invalid container hostname: use at most {NAME_BYTES} bytes, without spaces or braces")]
    ContainerHostname,
    /// This release has no such mode.
    #[error("Unrecognized service mode")]
    Mode,
    /// Jobs are not updated: each change starts a new run.
    #[error("Jobs may not have an update config")]
    JobUpdate,
    /// The schedule of a job is refused.
    #[error(transparent)]
    Schedule(#[from] crate::schedule::InvalidSchedule),
    /// The autoscaling policy is refused.
    #[error(transparent)]
    Autoscale(#[from] crate::autoscale::InvalidAutoscale),
    /// The load-balancing policy is refused.
    #[error(transparent)]
    Balancing(#[from] crate::balancing::InvalidBalancing),
    /// A floating IP is refused.
    #[error(transparent)]
    Address(#[from] crate::address::InvalidAddress),
    /// An entry of the deny list is refused.
    #[error(transparent)]
    Denied(#[from] crate::deny_list::InvalidDenied),
    /// Only replicated jobs can limit how many tasks run at a time.
    #[error("max-concurrent can only be used with replicated-job mode")]
    MaxConcurrent,
    /// Specs are replicated to all managers, and every task carries its service's, so they must be
    /// small.
    #[error("{what} spec is {bytes} bytes long, which exceeds the limit of {most}")]
    TooLarge {
        /// `service`, `node`, `cluster`, `network`, `secret`, `config`.
        what: &'static str,
        /// Encoded size.
        bytes: usize,
        /// The largest allowed size.
        most: usize,
    },
    /// More replicas than the nodes can hold, or than the data plane can tell apart.
    #[error("Number of replicas must be at most {max}, not {replicas}")]
    TooManyReplicas {
        replicas: u64,
        /// The largest allowed number.
        max: u64,
    },
    /// A cluster's name is always `default`, as in Docker.
    #[error("swarm spec must be named \"default\"")]
    ClusterName,
    /// With a shorter life the nodes would renew their certificates all the time.
    #[error("minimum certificate expiry time is: 1h0m0s")]
    CertExpiry,
    /// Without a period the agents would do nothing but send heartbeats.
    #[error("dispatcher heartbeat period must be a positive duration")]
    Heartbeat,
    /// With a shorter period no node could keep up, and all would count as down.
    #[error("dispatcher heartbeat period must be at least 100ms")]
    HeartbeatTooShort,
    /// No such TCP port.
    #[error("invalid health port {port}: use 1 to 65535, or 0 for none")]
    HealthPort { port: u32 },
    /// The other nodes need a second, and systemd forces a shutdown after half an hour.
    #[error("invalid shutdown delay: use 1s to 10m")]
    ShutdownDelay,
    /// Only the health port tells load balancers of a shutdown or a drain.
    #[error("--shutdown-delay and --health-on-drain have no effect without --health-port")]
    NoHealthPort,
    /// Higher ports are for the tasks' egress.
    #[error("invalid WireGuard port {port}: use 1024 to 60998")]
    WireguardPort { port: u32 },
    /// A mode of a newer release must not be taken for `none`.
    #[error("unknown encryption mode {number}: use none or all")]
    Encrypt { number: i32 },
    /// A label that sets an option is refused.
    #[error(transparent)]
    OptionLabel(#[from] crate::labels::InvalidLabel),
    /// A setting would protect less than it says.
    #[error(transparent)]
    Restriction(#[from] IneffectiveRestriction),
    /// Without an interval the managers would do nothing but write snapshots.
    #[error("snapshot interval must be at least 1 entry")]
    SnapshotInterval,
    /// A shorter one keeps the managers busy with nothing else.
    #[error("Raft heartbeat must be between 50ms and 30s")]
    RaftHeartbeat,
    /// No manager votes within a second of the leader's last heartbeat.
    #[error("Raft election timeout must be between 1s and 1m0s")]
    ElectionTimeout,
    /// One late heartbeat must not start an election.
    #[error("Raft election timeout must be at least twice the Raft heartbeat")]
    ElectionBeforeHeartbeat,
    /// Certificates must be asked for over an encrypted connection.
    #[error("invalid external CA URL {url:?}: use https://HOST[:PORT]/PATH")]
    ExternalCa { url: String },
    /// This release has no such availability.
    #[error("invalid Availability: {availability:?}")]
    Availability { availability: String },
    /// This release has no such role.
    #[error("invalid Role: {role:?}")]
    Role { role: String },
    /// A node's description is replicated to all managers, so it must be small.
    #[error("node description is {bytes} bytes long, which exceeds the limit of {most}")]
    Description {
        /// Encoded size.
        bytes: usize,
        /// The largest allowed size.
        most: usize,
    },
    /// A label without a name.
    #[error("labels must have a name")]
    Label,
    /// A subnet of this size cannot hold tasks, or is not possible.
    #[error("subnet size is out of range: {size}")]
    SubnetSize { size: u32 },
    /// The pool is not an IPv4 CIDR.
    #[error("invalid base pool {pool}: use an IPv4 CIDR")]
    Pool { pool: String },
    /// The pool is smaller than one subnet.
    #[error("invalid CIDR: {pool:?}. Subnet size is too small for pool: {size}")]
    PoolTooSmall {
        pool: String,
        /// Prefix length of the subnets.
        size: u32,
    },
    /// Two pools overlap.
    #[error("base pool {pool} overlaps with {other}")]
    PoolsOverlap {
        pool: String,
        /// The earlier one.
        other: String,
    },
}

/// 4,096 tasks on every node. A larger number is a typing error that would only fill the store.
pub const MAX_REPLICAS: u64 = MOST_NODES as u64 * 4_096;
/// Each task has a backend for each of its networks.
pub const MAX_BACKENDS: u64 = MOST_BACKENDS as u64;

/// Largest size of a spec, in bytes. A node may report some hundred tasks at once, and all of them
/// must fit in one batch.
pub const MAX_SPEC_BYTES: usize = 64 << 10;

/// Longest name of a container or a host, in bytes: that of a DNS name (RFC 1035, section 2.3.4).
pub const NAME_BYTES: usize = 253;
/// Largest spec of an attached container, in bytes. Its aliases are sent to every node.
const MAX_ATTACHED_BYTES: usize = 8 << 10;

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
    if !task.external_backend.is_empty() {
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

/// Checks the name of a service or network: it must be a DNS label.
fn name(name: &str) -> Result<(), Invalid> {
    if name.len() > 63 {
        return Err(Invalid::NameTooLong);
    }
    let inner = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let edge = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    let ok = edge(name.chars().next()) && edge(name.chars().last()) && name.chars().all(inner);
    if ok { Ok(()) } else { Err(Invalid::Name) }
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

fn size(what: &'static str, bytes: usize) -> Result<(), Invalid> {
    if bytes > MAX_SPEC_BYTES {
        return Err(Invalid::TooLarge { what, bytes, most: MAX_SPEC_BYTES });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
