//! Warnings about a write that was accepted. Every client shows them.
//!
//! The manager that serves the call collects them, so they cost the leader's loop nothing and do
//! not depend on the leader's release.

use shoal_api::access::{self, banned_nodes_warning, hostnames};
use shoal_api::{
    Network, Node, NodeState, Predefined, Service, ServiceSpec, UpdateOrder, UpdateState,
    UpdateStatus, dirty,
};

use crate::store::Store;
use crate::volumes;

/// The warnings about a service that was created, updated or rolled back.
///
/// * `store`, `before` - as of before the write.
#[must_use]
pub fn service_warnings(store: &Store, before: Option<&ServiceSpec>, now: &Service) -> Vec<String> {
    let Some(spec) = &now.spec else { return Vec::new() };
    let mut warnings = access::warnings(before, spec);
    warnings.extend(filters_on_nodes(store, before, spec));
    warnings.extend(volumes::service_warnings(store, before, now));
    warnings.extend(of_start_first(before, now));
    warnings.extend(now.member_wait().map(|wait| format!("service {}: {wait}", spec.name)));
    warnings.extend(now.paused_warning());
    warnings
}

/// The warnings about a new network.
#[must_use]
pub fn network_warnings(store: &Store, network: &Network) -> Vec<String> {
    let nodes = names(store, |node| node.subnets_overlapping(network).next().is_some());
    Vec::from_iter(nodes.map(|nodes| {
        format!(
            "network {}: {} overlaps a subnet in the host routes of these nodes: {nodes}. Its \
             tasks cannot reach the hosts there: use another --subnet",
            network.name(),
            network.subnet
        )
    }))
}

/// What start-first means for a service's data: said when that changes, and for each update that
/// does not get the order that it asks for.
fn of_start_first(before: Option<&ServiceSpec>, now: &Service) -> Option<String> {
    let spec = now.spec.as_ref()?;
    let text = start_first_effect(spec)?;
    let config = match now.update_status.as_ref().map(UpdateStatus::state) {
        Some(UpdateState::RollbackStarted) => spec.rollback_config(),
        _ => spec.update_config(),
    };
    let is_overruled = config.order() == UpdateOrder::StartFirst
        && spec.single_writer_volume().is_some()
        && before.is_some_and(|old| !dirty::stands_for(old, spec));
    let is_new = before.and_then(start_first_effect).is_none_or(|known| known != text);
    (is_overruled || is_new).then(|| format!("service {}: {text}", spec.name))
}

fn start_first_effect(spec: &ServiceSpec) -> Option<String> {
    let orders = [spec.update_config().order(), spec.rollback_config().order()];
    let starts_first = orders.contains(&UpdateOrder::StartFirst)
        && spec.predefined_network() != Some(Predefined::Host)
        && !spec.mode().is_job();
    if !starts_first || spec.task.as_ref()?.volume_overlap {
        return None;
    }
    if let Some(volume) = spec.single_writer_volume() {
        return Some(format!(
            "its old task stops first despite start-first, because both tasks would write to \
             volume {volume}. If that is safe, set the label shoal.volume-overlap=allow"
        ));
    }
    let shared = Vec::from_iter(spec.passed_on_mounts()).join(" and ");
    (!shared.is_empty()).then(|| {
        format!(
            "with start-first, an old task and its replacement write to {shared} at the same \
             time. A database needs stop-first"
        )
    })
}

/// Names the nodes that do not enforce a service's filters, and those that it bans.
fn filters_on_nodes(
    store: &Store,
    before: Option<&ServiceSpec>,
    spec: &ServiceSpec,
) -> Vec<String> {
    let (old, new) = (before.map(ServiceSpec::access).unwrap_or_default(), spec.access());
    let mut texts = Vec::new();
    // A silent node serves what it knew last, which does not include a new service.
    if before.is_some() && !old.widenings(&new).is_empty() {
        texts.extend(names(store, |node| node.state() != NodeState::Ready).map(|nodes| {
            format!("these nodes keep its former ports and filters until they reconnect: {nodes}")
        }));
    }
    let added = new.denied() - old.denied();
    if !added.is_empty() {
        texts.extend(banned_nodes_warning(&added, store.nodes().map(|node| &**node)));
    }
    texts.into_iter().map(|text| format!("service {}: {text}", spec.name)).collect()
}

fn names(store: &Store, is_meant: impl Fn(&Node) -> bool) -> Option<String> {
    hostnames(store.nodes().map(|node| &**node).filter(|node| is_meant(node)))
}
