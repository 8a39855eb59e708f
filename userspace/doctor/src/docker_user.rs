//! Findings about nodes' rules in the iptables chain `DOCKER-USER`, which do not apply to tasks.

use std::collections::BTreeMap;

use shoal_api::ClusterSpec;
use shoal_docker_user::{InForce, listed, translate};

use crate::finding::{Area, Finding};
use crate::snapshot::{Snapshot, docker_user_rules};

/// The most nodes or rules that one sentence names.
const NAMED_MAX: usize = 5;
/// More than the commands for any real chain need.
const COMMAND_BYTES: usize = 32 << 10;

/// One warning for each set of nodes with the same rules, until the cluster does what those did.
pub(crate) fn findings(state: &Snapshot) -> Vec<Finding> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for progress in &state.progress {
        if let Some((rules, node)) = docker_user_rules(progress).zip(state.node(&progress.node_id))
        {
            groups.entry(rules).or_default().push(node.hostname());
        }
    }
    if groups.is_empty() {
        return Vec::new();
    }
    let egress = state.cluster.spec.as_ref().map(ClusterSpec::egress).unwrap_or_default();
    let in_force = InForce::new(egress, state.denied.iter().copied(), &state.services);
    groups.into_iter().filter_map(|(rules, nodes)| warning(rules, nodes, &in_force)).collect()
}

fn warning(rules: &[String], mut nodes: Vec<&str>, in_force: &InForce) -> Option<Finding> {
    let translation = Some(translate(rules, in_force)).filter(|it| !it.unmet.is_empty())?;
    nodes.sort_unstable();
    let names = match nodes.split_at(nodes.len().min(NAMED_MAX)) {
        (all, []) => all.join(", "),
        (first, others) => format!("{} and {} more", first.join(", "), others.len()),
    };
    let message = format!(
        "these rules in the iptables chain DOCKER-USER do not apply to tasks: {}",
        listed(&translation.unmet, NAMED_MAX).join("; ")
    );
    let mut remedy = translation.advice(NAMED_MAX, COMMAND_BYTES);
    if !translation.lost_refusals.is_empty() {
        remedy.push("Delete a rule from the host once you have replaced it by hand.".to_owned());
    }
    Some(Area::Node.warning(&names, message).fix(remedy.join(" ")))
}
