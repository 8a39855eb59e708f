//! The route of a search through each service's backends.

use std::collections::{BTreeMap, BTreeSet};

use shoal_datapath::abi::Links;

use super::{Plan, State};
use crate::ring;

/// A node looks at so many of its tasks in about the time that a query takes to get there.
const TASKS_PER_QUERY: usize = 64;

/// A service's running backends by node, both in ascending order.
type ByNode = BTreeMap<u16, Vec<u32>>;

impl State {
    /// Links the backends that may have flows. Marks all suspected ones, because sessions stay
    /// pinned to them.
    pub(super) fn plan_links(&self, plan: &mut Plan) {
        let suspects: BTreeSet<u16> =
            self.silent.iter().copied().filter(|node| *node != plan.node).collect();
        for backend in plan.backends.values_mut().filter(|it| it.service != 0) {
            backend.links.suspected = suspects.contains(&backend.node).into();
        }
        let mut services: BTreeMap<u16, ByNode> = BTreeMap::new();
        for (number, backend) in plan.backends.iter().filter(|(_, it)| it.service != 0) {
            if self.backends[number].may_serve() {
                let nodes = services.entry(backend.service).or_default();
                nodes.entry(backend.node).or_default().push(*number);
            }
        }
        for nodes in services.values() {
            for (number, links) in links(nodes, plan.node, &suspects) {
                plan.backends.entry(number).and_modify(|backend| backend.links = links);
            }
        }
    }
}

fn links(nodes: &ByNode, own: u16, suspects: &BTreeSet<u16>) -> Vec<(u32, Links)> {
    let tasks: usize = nodes.values().map(Vec::len).sum();
    // Rounded, so that few changes of a service rewrite all of its backends.
    let cost = (nodes.len() + tasks / TASKS_PER_QUERY).next_power_of_two();
    let cost = u16::try_from(cost).unwrap_or(u16::MAX);
    let local = nodes.get(&own).map_or(&[][..], Vec::as_slice);
    let mut all = Vec::with_capacity(tasks);
    for (node, numbers) in nodes {
        let mut after = nodes.range(node + 1..).chain(nodes.range(..=node));
        let reachable = after.clone().position(|(node, _)| !suspects.contains(node));
        let next = after.nth(reachable.unwrap_or(nodes.len() - 1));
        // The other node is most likely to know its oldest backend.
        let next = next.and_then(|(_, numbers)| ring::oldest(numbers.iter().copied()));
        let skips = if reachable == Some(0) { 0 } else { Links::SKIPS };
        for (index, number) in numbers.iter().enumerate() {
            let next_local =
                if *node == own { local.get((index + 1) % local.len()) } else { local.first() };
            let links = Links {
                next_node: next.unwrap_or(*number) | skips,
                next_local: next_local.copied().unwrap_or(0),
                cost,
                suspected: suspects.contains(node).into(),
            };
            all.push((*number, links));
        }
    }
    all
}
