//! Local budgets: how much of a service's traffic a node may keep in its zone.
//!
//! A zone is one node, or all nodes with one value of a label. It keeps what its tasks can take
//! without carrying much more than the service's others, and *spills* the rest over all tasks.
//!
//! Source: zone-aware routing, as Envoy's documentation gives it.

use std::collections::BTreeMap;

use shoal_api::balancing::BUDGET_UNIT;
use shoal_api::{NodeState, Service, TaskState};

use crate::id::Id;
use crate::store::Store;

/// How much more than their share a zone's tasks may carry.
const OVERLOAD: f64 = 1.2;
/// Packets per second that count for each task beside the real ones, so that light traffic stays
/// local wherever it enters.
const IDLE_PACKETS: f64 = 100.0;
/// What a zone keeps changes in so many steps, so that noise rewrites no ring.
const STEPS: f64 = 32.0;

/// The tasks' weights in a zone, and the packets that enter there.
#[derive(Clone, Copy, Debug, Default)]
struct Zone {
    capacity: f64,
    demand: f64,
}

/// The budget of each node that has tasks of the service in its zone.
///
/// * `packets` - what entered for the service through a node per second, by its last two reports.
///   Nodes report at different times, so a zone's lower rate is compared with the other zones'
///   higher ones. Otherwise the first to report a load that rises everywhere would spill.
pub(super) fn budgets(
    store: &Store,
    service: &Service,
    packets: impl Fn(&str) -> [f64; 2],
) -> BTreeMap<Id, u32> {
    let nodes = store.nodes().filter(|node| node.state() != NodeState::Down).filter_map(|node| {
        let zone = service.balancing().zone(&node.id, &node.spec.as_ref()?.labels);
        Some((node.id.as_str(), (zone, node.weight())))
    });
    let nodes: BTreeMap<&str, (Option<&str>, u32)> = nodes.collect();
    let mut zones = BTreeMap::<Option<&str>, Zone>::new();
    let mut swings = BTreeMap::<Option<&str>, f64>::new();
    for (id, (zone, _)) in &nodes {
        let [last, before] = packets(id);
        zones.entry(*zone).or_default().demand += last.min(before);
        *swings.entry(*zone).or_default() += (last - before).abs();
    }
    for task in store.tasks_of_service(&service.id) {
        let serves = task.state() == TaskState::Running
            && task.desired_state() == TaskState::Running
            && task.traffic().is_none()
            && !service.is_canary(task);
        if let Some((zone, weight)) = nodes.get(task.node_id.as_str()).filter(|_| serves) {
            let zone = zones.entry(*zone).or_default();
            zone.capacity += f64::from(*weight);
            zone.demand += IDLE_PACKETS;
        }
    }
    let capacity: f64 = zones.values().map(|zone| zone.capacity).sum();
    let peak: f64 = zones.iter().map(|(name, zone)| zone.demand + swings[name]).sum();
    // Nodes without the label keep nothing.
    let shares = zones.into_iter().map(|(name, zone)| {
        let capacity = if name.is_some() { zone.capacity / capacity } else { 0.0 };
        (name, Zone { capacity, demand: zone.demand / (peak - swings[&name]) })
    });
    let zones: BTreeMap<_, _> = shares.collect();
    let spilled = spilled(&zones.values().copied().collect::<Vec<_>>());
    let budget = |(id, (zone, _)): (&&str, &(Option<&str>, u32))| {
        let zone = zones.get(zone).filter(|zone| zone.capacity > 0.0)?;
        let kept = (zone.capacity * (OVERLOAD - spilled) / zone.demand).min(1.0);
        let budget = (kept * STEPS).round() / STEPS / zone.capacity * f64::from(BUDGET_UNIT);
        #[expect(clippy::cast_possible_truncation, reason = "it is whole, and the cast saturates")]
        Some((Id::of(id), budget.ceil() as u32))
    };
    nodes.iter().filter_map(budget).collect()
}

/// The share of all traffic that is spilled. It takes room in every zone, so that these spill more.
fn spilled(zones: &[Zone]) -> f64 {
    let (mut low, mut high) = (0.0, 1.0);
    for _ in 0..20 {
        let guess = f64::midpoint(low, high);
        let excess = |zone: &Zone| (zone.demand - zone.capacity * (OVERLOAD - guess)).max(0.0);
        if zones.iter().map(excess).sum::<f64>() > guess { low = guess } else { high = guess }
    }
    low
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_zone_carries_more_than_a_fifth_above_its_share() {
        for (capacities, demands) in [
            ([1.0, 1.0, 1.0], [1.0, 0.0, 0.0]),
            ([1.0, 1.0, 1.0], [6.0, 4.0, 0.0]),
            ([1.0, 2.0, 0.0], [1.0, 1.0, 1.0]),
            ([1.0, 8.0, 1.0], [5.0, 1.0, 5.0]),
        ] {
            let share = |all: [f64; 3], at: usize| all[at] / all.iter().sum::<f64>();
            let zones = [0, 1, 2]
                .map(|at| Zone { capacity: share(capacities, at), demand: share(demands, at) });
            let room = OVERLOAD - spilled(&zones);
            let kept = zones.map(|zone| zone.demand.min(zone.capacity * room));
            let spilled = 1.0 - kept.iter().sum::<f64>();
            let load = |at: usize| kept[at] / zones[at].capacity + spilled;
            let most = (0..3).filter(|at| capacities[*at] > 0.0).map(load).fold(0.0, f64::max);
            assert!((most - OVERLOAD).abs() < 0.001, "{most} of {zones:?}");
        }
    }
}
