//! Feature gates: refuses options that some node's release does not know, and nodes whose
//! release does not know what the cluster uses.
//!
//! A member that was downgraded keeps its session: without one it would serve stale routes, and its
//! healthy tasks would be replaced. It is reported instead, and starts no task that it would run
//! without a restriction.

use std::cmp::Reverse;

use shoal_api::balancing::{DEFAULT_WEIGHT, weight_of};
use shoal_api::features::{self, Feature};
use shoal_api::write::Write;
use shoal_api::{
    ClusterSpec, JoinRequest, Node, NodeProgress, NodeRole, Service, ServiceSpec, TaskState, labels,
};

use crate::draft::Draft;
use crate::log::LogLine;
use crate::refusal::Refusal;
use crate::store::Store;

/// Checks that nodes know the options that a write begins to use. The leader does this for all
/// nodes. A manager that forwards the write does it for the managers: an older leader would drop
/// the options silently.
///
/// # Errors
/// The option, and a node that does not know it.
pub fn check_features(
    store: &Store,
    write: &Write,
    counts: impl Fn(&Node) -> bool,
) -> Result<(), Refusal> {
    let feature = match write {
        Write::CreateService(request) => {
            return check(store, of_service(None, request.spec.as_ref()), counts);
        }
        Write::UpdateService(request) if request.rebalance => Some(Feature::REBALANCE),
        Write::UpdateService(request) => {
            let id = &request.service_id;
            let service = store.service(id).or_else(|| store.service_by_name(id));
            let features = match service {
                Some(service) if request.rollback => of_rollback(service),
                _ => of_service(service.and_then(|it| it.spec.as_ref()), request.spec.as_ref()),
            };
            return check(store, features, counts);
        }
        Write::UpdateCluster(write) => {
            let old = store.cluster().and_then(|cluster| cluster.spec.as_ref());
            let new = write.request.as_ref().and_then(|request| request.spec.as_ref());
            if old.zip(new).is_some_and(|(old, new)| new.tunnel_bypass() && !old.tunnel_bypass()) {
                check(store, [Feature::TUNNEL_BYPASS], &counts)?;
            }
            if write.request.iter().any(|it| !it.address_pools.is_empty() || it.subnet_size != 0) {
                check(store, [Feature::ADDRESS_POOLS], &counts)?;
            }
            old.zip(new).and_then(|(old, new)| Feature::of_cluster(old, new))
        }
        Write::UpdateNode(request) => {
            let old = store.node(&request.node_id).map(|node| node.weight());
            let new = request.spec.as_ref().map(|spec| weight_of(&spec.labels));
            (new != old && new != Some(DEFAULT_WEIGHT)).then_some(Feature::WEIGHT)
        }
        Write::CreateNetwork(request) => {
            request.spec.as_ref().filter(|spec| spec.is_encrypted()).map(|_| Feature::ENCRYPTION)
        }
        Write::UpdateTask(request) if request.drained => Some(Feature::TASK_DRAIN),
        Write::UpdateSlot(_) => Some(Feature::SLOT_ACTIONS),
        Write::CreateAddress(_) => Some(Feature::ADDRESS),
        Write::Attach(write) => {
            let spec = write.request.as_ref().and_then(|it| it.spec.as_deref());
            spec.filter(|it| it.has_engine_networks()).map(|_| Feature::ENGINE_NETWORKS)
        }
        Write::UpdateDenyList(request) if !request.list.is_empty() => Some(Feature::DENY_LISTS),
        Write::UpdateDenyList(request) if !request.add.is_empty() => Some(Feature::DENY_FROM),
        _ => None,
    };
    check(store, feature, counts)
}

/// Checks that nodes know the options that an automatic rollback restores.
pub(crate) fn check_rollback(store: &Store, service: &Service) -> Result<(), Refusal> {
    check(store, of_rollback(service), |_| true)
}

fn check(
    store: &Store,
    features: impl IntoIterator<Item = Feature>,
    counts: impl Fn(&Node) -> bool,
) -> Result<(), Refusal> {
    let blocked = features.into_iter().filter_map(|feature| {
        Some((feature, store.nodes().find(|node| counts(node) && feature.is_blocked_by(node))?))
    });
    blocked.min_by_key(|(feature, _)| Reverse(feature.level)).map_or(Ok(()), |(feature, node)| {
        Err(Refusal::OldNode { feature: feature.name, node: node.hostname().to_owned() })
    })
}

/// Checks that a joining node knows the options in use and, as a manager, can read the store.
pub(crate) fn check_joining(
    store: &Store,
    request: &JoinRequest,
    role: NodeRole,
) -> Result<(), Refusal> {
    let known = request.description.as_ref().map_or(0, |it| it.feature_level);
    // The founder has written the store itself.
    if known >= features::LEVEL || store.node_count() == 0 {
        return Ok(());
    }
    match in_use(store).into_iter().find(|feature| feature.level > known) {
        Some(feature) => Err(Refusal::OldJoiningNode { feature: feature.name }),
        None if role == NodeRole::Manager => check_manager(store, known),
        None => Ok(()),
    }
}

/// Checks that a node of this feature level can be a manager.
pub(crate) fn check_manager(store: &Store, level: u32) -> Result<(), Refusal> {
    if level < store.required_level() { Err(Refusal::OldManager) } else { Ok(()) }
}

/// Checks the release of a node that has opened a session. Rejects the tasks that it was assigned
/// before a downgrade and must not start, and returns a warning if it lacks a feature in use.
pub(crate) fn check_session(draft: &mut Draft<'_>, node_id: &str) -> Option<LogLine> {
    let node =
        draft.node(node_id).filter(|it| it.feature_level() < draft.required_level())?.clone();
    let unstarted = TaskState::Assigned..TaskState::Running;
    let tasks = draft.tasks_of_node(node_id).filter(|task| unstarted.contains(&task.state()));
    let unsupported = tasks.filter_map(|task| {
        let mut features = Feature::of_task(task.spec.as_ref()?);
        Some((task.id.clone(), features.find(|it| it.level > node.feature_level())?))
    });
    let now = draft.now();
    for (id, Feature { name, .. }) in unsupported.collect::<Vec<_>>() {
        draft.edit_task(&id, |task| {
            let status = task.status.get_or_insert_default();
            status.set_state(TaskState::Rejected);
            status.timestamp_ns = now.nanos();
            status.err = format!("{name} needs a newer release on this node");
        });
    }
    let skew = skew(draft, &in_use(draft), &node)?;
    Some(LogLine::warning(format!("node {}: {skew}", node.hostname())))
}

/// Adds to each node's progress what its release lacks.
pub(crate) fn report_skew(store: &Store, progress: &mut [NodeProgress]) {
    let mut used = None;
    for progress in progress {
        let node = store.node(&progress.node_id);
        if let Some(node) = node.filter(|node| node.feature_level() < store.required_level()) {
            let used = used.get_or_insert_with(|| in_use(store));
            progress.version_skew = skew(store, used, node).unwrap_or_default();
        }
    }
}

fn skew(store: &Store, used: &[Feature], node: &Node) -> Option<String> {
    let level = node.feature_level();
    if node.is_manager()
        && let Err(refusal) = check_manager(store, level)
    {
        return Some(refusal.to_string());
    }
    let ignored: Vec<_> = used.iter().filter(|it| it.level > level).map(|it| it.name).collect();
    let names = ignored.join(", ");
    (!ignored.is_empty())
        .then(|| format!("its release ignores {names}: upgrade or remove the node"))
}

/// The features in use that every node should have, newest first. Encryption has its own check.
fn in_use(store: &Store) -> Vec<Feature> {
    let specs = store.services().filter(|it| !it.pending_delete).filter_map(|it| it.spec.as_ref());
    let mut used: Vec<_> = specs
        .flat_map(Feature::used_by)
        .chain(store.addresses().next().map(|_| Feature::ADDRESS))
        .chain(store.nodes().find(|it| it.weight() != DEFAULT_WEIGHT).map(|_| Feature::WEIGHT))
        .chain(store.deny_lists().next().map(|_| Feature::DENY_FROM))
        .chain(health_option(store))
        .collect();
    used.sort_unstable_by_key(|feature| (Reverse(feature.level), feature.name));
    used.dedup();
    used
}

/// The option of the health port that is in use, if any.
fn health_option(store: &Store) -> Option<Feature> {
    let spec = store.cluster()?.spec.as_ref()?;
    let without =
        ClusterSpec { shutdown_delay_ns: None, healthy_when_drained: None, ..spec.clone() };
    Feature::of_cluster(&without, spec)
}

fn of_rollback(service: &Service) -> Vec<Feature> {
    let previous = service.previous_spec.iter();
    previous.flat_map(|spec| Feature::begun_by(service.spec.as_ref(), spec)).collect()
}

fn of_service(old: Option<&ServiceSpec>, new: Option<&ServiceSpec>) -> Vec<Feature> {
    let Some(given) = new else { return Vec::new() };
    let mut new = given.clone();
    // A wrong label is refused when the write is staged.
    if labels::apply(&mut new, old).is_err() {
        return Vec::new();
    }
    let mut features: Vec<_> = Feature::begun_by(old, &new).collect();
    let without_bans = |mut spec: ServiceSpec| {
        spec.endpoint.get_or_insert_default().deny_from.clear();
        spec
    };
    if without_bans(new) != without_bans(given.clone()) {
        features.push(Feature { name: "a label shoal.NAME", level: 1 });
    }
    features
}
