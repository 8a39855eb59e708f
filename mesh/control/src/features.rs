//! Feature gates: refuses options that some node's release does not know.

use shoal_api::balancing::{DEFAULT_WEIGHT, weight_of};
use shoal_api::features::{self, Feature};
use shoal_api::write::Write;
use shoal_api::{JoinRequest, Node, ServiceSpec, labels};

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
        Write::CreateService(request) => of_service(None, request.spec.as_ref()),
        Write::UpdateService(request) if request.rebalance => Some(Feature::REBALANCE),
        Write::UpdateService(request) => {
            let id = &request.service_id;
            let service = store.service(id).or_else(|| store.service_by_name(id));
            of_service(service.and_then(|it| it.spec.as_ref()), request.spec.as_ref())
        }
        Write::UpdateCluster(write) => {
            let old = store.cluster().and_then(|cluster| cluster.spec.as_ref());
            let new = write.request.as_ref().and_then(|request| request.spec.as_ref());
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
        Write::CreateAddress(_) => Some(Feature::ADDRESS),
        Write::UpdateDenyList(request) if !request.add.is_empty() => Some(Feature::DENY_FROM),
        _ => None,
    };
    let Some(Feature { name, level }) = feature else { return Ok(()) };
    match store.nodes().find(|node| counts(node) && node.feature_level() < level) {
        Some(node) => Err(Refusal::OldNode { feature: name, node: node.hostname().to_owned() }),
        None => Ok(()),
    }
}

/// Checks that a joining node knows the options that keep clients out or lead them to it.
pub(crate) fn check_joining(store: &Store, request: &JoinRequest) -> Result<(), Refusal> {
    let known = request.description.as_ref().map_or(0, |it| it.feature_level);
    if known >= features::LEVEL {
        return Ok(());
    }
    let specs = store.services().filter(|it| !it.pending_delete).filter_map(|it| it.spec.as_ref());
    let mut used = specs
        .flat_map(Feature::used_by)
        .chain(store.addresses().next().map(|_| Feature::ADDRESS))
        .chain(store.nodes().find(|it| it.weight() != DEFAULT_WEIGHT).map(|_| Feature::WEIGHT))
        .chain(store.deny_lists().next().map(|_| Feature::DENY_FROM));
    match used.find(|feature| feature.level > known.max(1)) {
        Some(feature) => Err(Refusal::OldJoiningNode { feature: feature.name }),
        None => Ok(()),
    }
}

fn of_service(old: Option<&ServiceSpec>, new: Option<&ServiceSpec>) -> Option<Feature> {
    let given = new?;
    let mut new = given.clone();
    // A wrong label is refused when the write is staged.
    labels::apply(&mut new, old).ok()?;
    let by_label = Feature { name: "a label shoal.NAME", level: 1 };
    Feature::of_service(old, &new).or_else(|| (new != *given).then_some(by_label))
}
