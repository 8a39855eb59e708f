//! Warnings and log lines about the copies that tasks get.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_api::constraint::abridged;
use shoal_api::{Service, ServiceSpec, VolumeLocation, VolumeState};

use super::home::copies_for;
use super::location::{
    bound_services, describe, fault, hostname, hostnames, is_available, own_copy, volumes_of_slot,
};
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
    if now.mode().is_global() {
        return Vec::new();
    }
    let old = Service { spec: before.cloned(), ..now.clone() };
    let mut warnings = BTreeSet::new();
    let first = u64::from(!now.mode().is_job());
    for slot in first..first + now.replicas().min(CHECKED_SLOTS) {
        let (had, has) = (volumes_of_slot(&old, slot), volumes_of_slot(now, slot));
        for volume in &has {
            let name = &volume.name;
            let was_exclusive = had.iter().find(|it| it.name == *name).map(|it| it.is_exclusive);
            let copies =
                store.copies_of(name).filter(|it| it.state() == VolumeState::Current && !it.remote);
            let holders = hostnames(store, copies);
            let own = own_copy(store, now.name(), name);
            let (is_bound, home) = (own.is_some(), hostnames(store, own.into_iter()));
            let has_owner = |it: &&Arc<VolumeLocation>| {
                !it.remote && bound_services(store, it).next().is_some()
            };
            let owned = hostnames(store, store.bound_copies(name).filter(has_owner));
            warnings.extend(match (was_exclusive, volume.is_exclusive) {
                (Some(true), false) if is_bound => Some(format!(
                    "its replicas do not share volume {name} across nodes: one stays with the \
                     data, others on {home} write to the same files, and the rest get their \
                     node's own copy, which is empty at first"
                )),
                (Some(false), true) if !is_bound && !holders.is_empty() => Some(format!(
                    "volume {name} has a copy on each of {holders}, and the remaining task keeps \
                     that of its node: `shoal volume move --use-existing` switches to another"
                )),
                (None, false) if !is_bound && !owned.is_empty() => Some(format!(
                    "its replicas do not follow volume {name}, whose data is on {owned}: those on \
                     other nodes get their node's own copy, so add a constraint for that node"
                )),
                (_, true) => placement_warning(store, now, name, &holders),
                (_, false) => None,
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
    let copies = copies_for(store, service, name, &mut |_| false);
    let [copy] = copies[..] else {
        return match copies.len() {
            0 if holders.is_empty() => None,
            0 => Some(format!(
                "its constraints exclude {holders}, where something else has a volume {name}, so \
                 its task gets a copy of its own"
            )),
            _ => Some(format!(
                "volume {name} exists on {}, and its task takes one of these copies: choose it \
                 with a constraint",
                hostnames(store, copies.into_iter())
            )),
        };
    };
    if let Some(fault) = fault(store, copy) {
        let [problem, remedy] = describe(store, copy, fault);
        return Some(format!("a new task waits, since volume {name} {problem}: {remedy}"));
    }
    let node = store.node(&copy.node_id)?;
    let host = node.hostname();
    if !placement_fits(service, node) {
        return Some(format!(
            "its constraints exclude {host}, which has volume {name}, so a new task \
             waits: change the constraints, or run `shoal volume move`"
        ));
    }
    (!is_available(node)).then(|| {
        format!(
            "volume {name} is on {host}, which is unschedulable: a new task waits for that node"
        )
    })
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
