//! Feature gates refuse options that some node's release does not know, and nodes whose release is
//! too old for the cluster.
//!
//! A member that was downgraded to a supported release keeps its session. Without one it would
//! serve stale routes, and its healthy tasks would be replaced. It is reported instead.

use std::collections::BTreeSet;

use shoal_api::features::{Feature, LEVEL, OLDEST_LEVEL};
use shoal_api::write::Write;
use shoal_api::{
    ClusterSpec, JoinRequest, Node, NodeDescription, NodeProgress, NodeRole, Service, ServiceSpec,
    labels, policy,
};

use crate::log::LogLine;
use crate::refusal::Refusal;
use crate::store::Store;

/// Checks that nodes know the options that a write begins to use. The leader does this for all
/// nodes. A manager that forwards the write does it for the managers, because an older leader would
/// drop the options silently.
///
/// # Errors
/// The option, and a node that does not know it.
pub fn check_features(
    store: &Store,
    write: &Write,
    counts: impl Fn(&Node) -> bool,
) -> Result<(), Refusal> {
    let features = match write {
        Write::CreateService(request) => added_by_spec(None, request.spec.as_ref()),
        Write::UpdateService(request) => {
            let id = &request.service_id;
            let service = store.service(id).or_else(|| store.service_by_name(id));
            match service {
                Some(service) if request.rollback => added_by_rollback(service),
                _ => added_by_spec(service.and_then(|it| it.spec.as_ref()), request.spec.as_ref()),
            }
        }
        Write::UpdateSlot(_) => vec![Feature::SLOT_ACTIONS],
        Write::UpdateCluster(write) => {
            let spec = write.request.as_ref().and_then(|it| it.spec.as_ref());
            Vec::from_iter(used_by_cluster(spec).filter(|_| cluster_feature(store).is_none()))
        }
        _ => Vec::new(),
    };
    check(store, &features, counts)
}

/// Checks that nodes know the options that an automatic rollback restores.
pub(crate) fn check_rollback(store: &Store, service: &Service) -> Result<(), Refusal> {
    check(store, &added_by_rollback(service), |_| true)
}

fn check(
    store: &Store,
    features: &[Feature],
    counts: impl Fn(&Node) -> bool,
) -> Result<(), Refusal> {
    for feature in features {
        if let Some(node) = store.nodes().find(|node| counts(node) && feature.is_blocked_by(node)) {
            let node = node.hostname().to_owned();
            return Err(Refusal::OldNode { feature: feature.name, node });
        }
    }
    Ok(())
}

/// Checks the release that a node states when it joins or opens a session.
pub(crate) fn check_release(description: Option<&NodeDescription>) -> Result<(), Refusal> {
    match description.filter(|it| !it.version.is_empty() && it.feature_level < OLDEST_LEVEL) {
        Some(old) => Err(Refusal::OldRelease { version: old.version.clone() }),
        None => Ok(()),
    }
}

/// Checks that a joining node knows the options in use and, as a manager, can read the store.
pub(crate) fn check_joining(
    store: &Store,
    request: &JoinRequest,
    role: NodeRole,
) -> Result<(), Refusal> {
    check_release(request.description.as_ref())?;
    let level = request.description.as_ref().map_or(0, |it| it.feature_level);
    // The first manager has written the store itself.
    if level >= LEVEL || store.node_count() == 0 {
        return Ok(());
    }
    match unknown_at(store, level).first() {
        Some(feature) => Err(Refusal::OldJoiningNode { feature }),
        None if role == NodeRole::Manager => check_manager(store, level),
        None => Ok(()),
    }
}

/// Checks that a node of this feature level can be a manager.
pub(crate) fn check_manager(store: &Store, level: u32) -> Result<(), Refusal> {
    if level < store.required_level() { Err(Refusal::OldManager) } else { Ok(()) }
}

/// Returns a warning if a node that has opened a session lacks a feature in use.
pub(crate) fn skew_warning(store: &Store, node_id: &str) -> Option<LogLine> {
    let node = store.node(node_id)?;
    Some(LogLine::warning(format!("node {}: {}", node.hostname(), skew(store, node)?)))
}

/// Adds to each node's progress what its release lacks.
pub(crate) fn report_skew(store: &Store, progress: &mut [NodeProgress]) {
    for progress in progress {
        let node = store.node(&progress.node_id);
        progress.version_skew = node.and_then(|node| skew(store, node)).unwrap_or_default();
    }
}

fn skew(store: &Store, node: &Node) -> Option<String> {
    let level = node.feature_level();
    let refusal = check_manager(store, level).err()?;
    if node.is_manager() {
        return Some(refusal.to_string());
    }
    let names = Vec::from_iter(unknown_at(store, level)).join(", ");
    (!names.is_empty()).then(|| format!("its release ignores {names}: upgrade or remove the node"))
}

/// Returns the names of the options in use that a node of this level would ignore.
fn unknown_at(store: &Store, level: u32) -> BTreeSet<&'static str> {
    let specs = store.services().filter(|it| !it.pending_delete).filter_map(|it| it.spec.as_ref());
    let used = specs.flat_map(Feature::used_by).chain(cluster_feature(store));
    used.filter(|it| it.level > level).map(|it| it.name).collect()
}

fn cluster_feature(store: &Store) -> Option<Feature> {
    used_by_cluster(store.cluster()?.spec.as_ref())
}

fn used_by_cluster(spec: Option<&ClusterSpec>) -> Option<Feature> {
    policy::restricts(spec?.egress()).then_some(Feature::CLUSTER_EGRESS)
}

fn added_by_rollback(service: &Service) -> Vec<Feature> {
    let previous = service.previous_spec.iter();
    previous.flat_map(|spec| Feature::added_by(service.spec.as_ref(), spec)).collect()
}

fn added_by_spec(old: Option<&ServiceSpec>, new: Option<&ServiceSpec>) -> Vec<Feature> {
    let mut new = new.cloned().unwrap_or_default();
    // A wrong label is refused when the write is staged.
    if labels::apply(&mut new, old).is_err() {
        return Vec::new();
    }
    Feature::added_by(old, &new).collect()
}
