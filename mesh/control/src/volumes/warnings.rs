//! Warnings about tasks that start without their data.

use std::collections::BTreeSet;

use shoal_api::constraint::abridged;
use shoal_api::local_volume::MountedVolume;
use shoal_api::{Service, ServiceSpec, VolumeLocation, VolumeState};

use super::home::{bound_slot, constraints, nodes_with};
use super::location::{hostname, is_available, is_enabled, volumes_of_slot};
use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::log::LogLine;
use crate::reconcilers::enforcer::placement_fits;
use crate::store::Store;

/// Slots whose volumes one write is checked for.
const CHECKED_SLOTS: u64 = 16;

/// What a user must know about the volumes of a service that was created or changed.
///
/// * `store`, `before` - as of before the write.
pub(crate) fn service_warnings(
    store: &Store,
    before: Option<&ServiceSpec>,
    now: &Service,
) -> Vec<String> {
    if now.mode().is_global() || !is_enabled(store) {
        return Vec::new();
    }
    let old = Service { spec: before.cloned(), ..now.clone() };
    let mut warnings = BTreeSet::new();
    let first = u64::from(!now.mode().is_job());
    for slot in first..first + now.replicas().min(CHECKED_SLOTS) {
        let (had, has) = (volumes_of_slot(&old, slot), volumes_of_slot(now, slot));
        let dropped = had.iter().find(|old| has.iter().all(|it| it.name != old.name));
        for volume in &has {
            let name = &volume.name;
            let was = had.iter().find(|it| it.name == *name);
            let copies =
                store.copies_of(name).filter(|it| it.state() == VolumeState::Current && !it.remote);
            let holders = names(store, copies.map(|copy| copy.node_id.as_str()));
            warnings.extend(match dropped {
                Some(MountedVolume { name: dropped, .. }) if was.is_none() && store.copies_of(name).next().is_none() => {
                    Some(format!("volume {name} is new and starts empty; the data stays in {dropped}"))
                }
                _ if holders.is_empty() => None,
_ if volume.is_exclusive && was.is_some_and(|it| !it.is_exclusive) && bound_slot(store, now).is_none() => Some(format!(
                    "volume {name} has a copy on each of {holders}, and the remaining task keeps \
                     that of its node: `shoal volume move --use-existing` switches to another"
)),
                _ if volume.is_exclusive => placement_warning(store, now, name, &holders).or_else(|| {
left_behind(store, now, name).filter(|_| constraints(&old) != constraints(now))
}),
                _ => was.filter(|it| it.is_exclusive).map(|_| format!(
                    "its replicas do not share volume {name} across nodes: those that are not on \
                     {holders} start with an empty copy, and any of them may be rescheduled"
                )),
            });
        }
    }
    warnings.into_iter().map(|text| format!("service {}: {text}", now.name())).collect()
}

/// * `holders` - the nodes that have the volume's data.
fn placement_warning(
    store: &Store,
    service: &Service,
    name: &str,
    holders: &str,
) -> Option<String> {
    let nodes = Vec::from_iter(nodes_with(store, service, name, &mut |_| false));
    match nodes[..] {
        [] => Some(format!(
            "its constraints exclude {holders}, where volume {name} is, so its task starts without \
             that data. `shoal volume move` migrates a volume"
        )),
        [node] if store.node(&node).is_some_and(|node| !placement_fits(service, node)) => {
            Some(format!(
                "its constraints exclude {}, but its task stays there with volume {name}, and a \
                 new one waits: change the constraints, or run `shoal volume move`",
                hostname(store, &node)
            ))
        }
        [node] => store.node(&node).filter(|node| !is_available(node)).map(|node| {
            format!(
                "volume {name} is on {}, which is unschedulable: a new task waits for that node",
                node.hostname()
            )
        }),
        _ => Some(format!(
            "volume {name} exists on {}, and its task takes one of these copies: choose it with a \
             constraint",
            names(store, nodes.iter().map(Id::as_str))
        )),
    }
}

/// For whoever expects that undoing a constraint brings the data back.
fn left_behind(store: &Store, service: &Service, name: &str) -> Option<String> {
    let own = store
        .copies_of(name)
        .find(|it| it.binding(service.name()).is_some() && it.start.is_some())?;
    let old = store.copies_of(name).find(|it| it.state() == VolumeState::Outdated)?;
    let [own, old] = [own, old].map(|copy| hostname(store, &copy.node_id));
    Some(format!(
        "its task stays with the copy of volume {name} on {own}: `shoal volume move \
         --use-existing {name} {old}` returns to the data on {old}"
    ))
}

fn names<'s>(store: &'s Store, node_ids: impl Iterator<Item = &'s str>) -> String {
    let names: BTreeSet<_> = node_ids.map(|id| hostname(store, id).to_owned()).collect();
    abridged(names.into_iter())
}

/// What the leader logs about the locations that a step's batch changes.
pub(crate) fn log_lines(draft: &Draft<'_>) -> Vec<LogLine> {
    let ids = draft.touched_since(0).iter().filter_map(|touched| match touched {
        Touched::Volume(id) => Some(id),
        _ => None,
    });
    let line = |id: &Id| {
        log_line(draft, draft.committed().volume_location(id)?, draft.volume_location(id)?)
    };
    ids.collect::<BTreeSet<_>>().into_iter().filter_map(line).collect()
}

fn log_line(store: &Store, old: &VolumeLocation, new: &VolumeLocation) -> Option<LogLine> {
    let (name, node) = (&new.name, hostname(store, &new.node_id));
    if let Some(start) = new.start.as_ref().filter(|_| new.start != old.start) {
        let (task, kind) =
            (&start.task_name, if start.empty { "a new, empty" } else { "an outdated" });
        return Some(LogLine::warning(format!(
            "task {task} starts on {kind} copy of volume {name} on node {node}"
        )));
    }
    let left = old.bindings.iter().find(|it| it.confirmed && new.binding(&it.service).is_none());
    if let Some((left, stays)) = left.zip(new.bindings.first()) {
        let (left, stays) = (&left.service, &stays.service);
        return Some(LogLine::warning(format!(
            "services {left} and {stays} no longer share volume {name} on node {node}"
        )));
    }
    match (new.state(), &old.moving) {
        (state, _) if state == old.state() => None,
        (VolumeState::Outdated, Some(moving)) => {
            let target = hostname(store, &moving.target_node_id);
            Some(LogLine::info(format!("volume {name} has moved from node {node} to {target}")))
        }
        (VolumeState::Outdated, None) => Some(LogLine::warning(format!(
            "the copy of volume {name} on node {node} is no longer used; its data stays there"
        ))),
        (VolumeState::Missing, _) => {
            let services = abridged(new.bindings.iter().map(|it| it.service.clone()));
            Some(LogLine::warning(format!("volume {name} of {services} is missing on node {node}")))
        }
        _ => None,
    }
}
