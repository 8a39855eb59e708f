//! Input from nodes, rebuilt from the fields that a node is entitled to state.
//!
//! A worker may be compromised, so nothing that it sends is stored as it came. What is not named
//! here is dropped, and text is escaped and truncated. It is not refused: a host name with a
//! carriage return must not take a healthy node out of its cluster.
//!
//! `userspace/manager/tests/cluster/worker/entitlements.rs` lists every field with its decision.

use std::net::SocketAddr;

use shoal_api::escape::{terminal, terminal_lines, truncated};
use shoal_api::generic_resource::Value;
use shoal_api::validate::{self, Invalid, NAME_BYTES};
use shoal_api::xdp::NICS_MAX;
use shoal_api::{
    ContainerSpec, DnsConfig, GenericResource, JoinRequest, NetworkAttachmentConfig,
    NodeDescription, NodeSpec, SessionRequest, TaskSpec, TaskStatus,
};

/// Longest text in a task's status, in bytes. A batch must have room for some hundred reports.
const TEXT_BYTES: usize = 1 << 10;

/// What a node says of itself when it joins. It brings no labels: only operators set them, since
/// they decide which nodes run a service and so see its secrets. The token decides its role.
pub(crate) fn join(stated: JoinRequest) -> Result<JoinRequest, Invalid> {
    let spec = stated.spec.map(|NodeSpec { name: stated, availability, labels: _, role: _ }| {
        NodeSpec { name: name(&stated), availability, ..NodeSpec::default() }
    });
    Ok(JoinRequest {
        spec,
        description: stated.description.map(description).transpose()?,
        ..stated
    })
}

/// What a node says of itself in a new session.
pub(crate) fn session(stated: SessionRequest) -> Result<SessionRequest, Invalid> {
    Ok(SessionRequest {
        instance: name(&stated.instance),
        obstacle: stated.obstacle().into(),
        description: stated.description.map(description).transpose()?,
        node_id: stated.node_id,
        data_path_addr: stated.data_path_addr,
        addr: stated.addr,
        source_addr: stated.source_addr,
        members_unchecked: stated.members_unchecked,
    })
}

fn description(stated: NodeDescription) -> Result<NodeDescription, Invalid> {
    validate::node_description(&stated)?;
    let text = |text: &str| terminal(text).into_owned();
    let resource = |stated: GenericResource| GenericResource {
        kind: text(&stated.kind),
        value: stated.value.map(|value| match value {
            Value::Named(named) => Value::Named(text(&named)),
            Value::Discrete(count) => Value::Discrete(count),
        }),
    };
    Ok(NodeDescription {
        hostname: name(&stated.hostname),
        os: name(&stated.os),
        arch: name(&stated.arch),
        version: name(&stated.version),
        runtime: name(&stated.runtime),
        nano_cpus: stated.nano_cpus,
        memory_bytes: stated.memory_bytes,
        no_ipv6: stated.no_ipv6,
        labels: stated.labels.iter().map(|(key, value)| (text(key), text(value))).collect(),
        generic: stated.generic.into_iter().map(resource).collect(),
        subnets: names(&stated.subnets),
        feature_level: stated.feature_level,
        wireguard: name(&stated.wireguard),
        wireguard_endpoint: name(&stated.wireguard_endpoint),
        metrics_addr: stated
            .metrics_addr
            .parse::<SocketAddr>()
            .map(|it| it.to_string())
            .unwrap_or_default(),
    })
}

/// The NICs on which a node says that XDP runs.
pub(crate) fn xdp_nics(stated: &[String]) -> Vec<String> {
    stated.iter().take(NICS_MAX).map(|nic| name(nic)).collect()
}

/// What a node says of one of its tasks. An image may have chosen the texts.
pub(crate) fn task_status(stated: &TaskStatus) -> TaskStatus {
    let text = |text: &str| truncated(&terminal_lines(text), TEXT_BYTES).to_owned();
    TaskStatus {
        state: stated.state().into(),
        timestamp_ns: stated.timestamp_ns,
        message: text(&stated.message),
        err: text(&stated.err),
        exit_code: stated.exit_code,
        pid: stated.pid,
        container_id: name(&stated.container_id),
        condition: stated.condition().into(),
        reason: stated.reason().into(),
        closed_port: stated.closed_port,
        nat64: stated.nat64,
        nat46: stated.nat46,
        obstacle: stated.obstacle().into(),
    }
}

/// The spec of a task that puts a node's own container on networks. It names no secret or config,
/// reserves nothing, and runs nothing.
pub(crate) fn attached_spec(stated: &TaskSpec) -> TaskSpec {
    let container = stated.container.as_ref().map(|stated| ContainerSpec {
        hostname: stated.hostname.clone(),
        dns: stated.dns.as_ref().map(|DnsConfig { nameservers, search, options }| DnsConfig {
            nameservers: names(nameservers),
            search: names(search),
            options: names(options),
        }),
        ..ContainerSpec::default()
    });
    let network = |stated: &NetworkAttachmentConfig| NetworkAttachmentConfig {
        target: stated.target.clone(),
        aliases: stated.aliases.clone(),
        ..NetworkAttachmentConfig::default()
    };
    TaskSpec {
        attached_container: stated.attached_container.clone(),
        engine_networks: stated.engine_networks().into(),
        networks: stated.networks.iter().map(network).collect(),
        container,
        ..TaskSpec::default()
    }
}

fn names(texts: &[String]) -> Vec<String> {
    texts.iter().map(|text| name(text)).collect()
}

fn name(text: &str) -> String {
    truncated(&terminal(text), NAME_BYTES).to_owned()
}
