//! The spec that a rollback restores, kept current while an update is unfinished.
//!
//! A rollback undoes the update. It must not lift a ban, or undo a scaling, that came later.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::{
    Balancing, EndpointSpec, NetworkPolicy, Placement, PortConfig, ServiceSpec, TaskSpec, labels,
    single_ports, validate,
};

/// Copies the listed fields that differ between `old` and `new` to `target`. Every field must be
/// named, so that a new option does not compile until it is handled here.
macro_rules! carry {
    ($target:expr, $old:expr, $new:expr, $type:ident { $($field:ident),* } except { $($other:ident),* }) => {{
        let $type { $($field,)* $($other: _,)* } = $new;
        $(if *$field != $old.$field {
            $target.$field.clone_from($field);
        })*
    }};
}

/// What a canary is rolled back to. All but the tasks applies to both versions from the start, and
/// stays: a rollback days later must not lift a ban, or turn canaries off.
pub(super) fn with_tasks_of(stable: &ServiceSpec, spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = ServiceSpec { task: stable.task.clone(), ..spec.clone() };
    spec.labels.retain(|key, _| !labels::is_of_tasks(key));
    for key in stable.labels.keys().filter(|key| labels::is_of_tasks(key)) {
        copy_label(&mut spec.labels, &stable.labels, key);
    }
    spec
}

/// Applies the edit from `old` to `new`, which replaces no tasks, to a rollback target.
pub(super) fn with_edit(target: &ServiceSpec, old: &ServiceSpec, new: &ServiceSpec) -> ServiceSpec {
    let mut merged = target.clone();
    carry!(merged, old, new, ServiceSpec {
        replicas, max_concurrent, update, rollback, schedule, autoscale
    } except { name, mode, labels, task, endpoint, balancing, policy });
    for key in old.labels.keys().chain(new.labels.keys()) {
        if old.labels.get(key) != new.labels.get(key) && !labels::is_of_tasks(key) {
            copy_label(&mut merged.labels, &new.labels, key);
        }
    }
    merge(&mut merged.task, [&old.task, &new.task], |it, old, new| task(it, old, new));
    merge(&mut merged.endpoint, [&old.endpoint, &new.endpoint], endpoint);
    merge(&mut merged.balancing, [&old.balancing, &new.balancing], balancing);
    merge(&mut merged.policy, [&old.policy, &new.policy], policy);
    merge_lists(&mut merged, [target, old, new]);
    merged.join_ports();
    // The edit may depend on another option that the update has set, or even on its tasks. A
    // rollback must remain possible, with the filters at least.
    let mut filtered = target.clone();
    merge(&mut filtered.endpoint, [&old.endpoint, &new.endpoint], filters);
    merge(&mut filtered.policy, [&old.policy, &new.policy], policy);
    let mut candidates = [merged, with_tasks_of(target, new), filtered].into_iter();
    candidates.find(|spec| validate::service_spec(spec).is_ok()).unwrap_or_else(|| target.clone())
}

/// Applies an edit of the allow and deny lists entry by entry: the update's own entries may be what
/// the rollback has to undo. A list that a label sets must stay as that says.
fn merge_lists(merged: &mut ServiceSpec, specs: [&ServiceSpec; 3]) {
    let Some(endpoint) = &mut merged.endpoint else { return };
    let [target, old, new] = specs.map(|spec| spec.endpoint.clone().unwrap_or_default());
    let edited = |mut list: Vec<String>, old: &[String], new: &[String]| {
        let (before, after) = (BTreeSet::from_iter(old), BTreeSet::from_iter(new));
        list.retain(|entry| before.contains(entry) == after.contains(entry));
        list.extend(new.iter().filter(|entry| !before.contains(entry)).cloned());
        list
    };
    if !merged.labels.contains_key("shoal.deny-from") {
        endpoint.deny_from = edited(target.deny_from, &old.deny_from, &new.deny_from);
    }
    // An empty allow list admits everybody, so it is no base for entries, and no result of them.
    if !merged.labels.contains_key("shoal.allow-from") && !target.allow_from.is_empty() {
        let allowed = edited(target.allow_from, &old.allow_from, &new.allow_from);
        if !allowed.is_empty() {
            endpoint.allow_from = allowed;
        }
    }
}

fn merge<T: Default + PartialEq>(
    target: &mut Option<T>,
    edit: [&Option<T>; 2],
    fields: fn(&mut T, &T, &T),
) {
    let unset = T::default();
    let [old, new] = edit.map(|it| it.as_ref().unwrap_or(&unset));
    if old != new {
        fields(target.get_or_insert_default(), old, new);
    }
}

fn task(target: &mut TaskSpec, old: &TaskSpec, new: &TaskSpec) {
    if old.restart != new.restart {
        target.restart = new.restart;
    }
    if old.volume_overlap != new.volume_overlap {
        target.volume_overlap = new.volume_overlap;
    }
    merge(&mut target.placement, [&old.placement, &new.placement], |target, old, new| {
        carry!(target, old, new, Placement {
            preferences, max_replicas, reschedule_after_ns
        } except { constraints, platforms });
    });
}

fn balancing(target: &mut Balancing, old: &Balancing, new: &Balancing) {
    carry!(target, old, new, Balancing {
        prefer, slow_start_ns, affinity_timeout_ns, canary, canary_max_failures, no_outlier_ejection,
        backends, resets_unready, access_log, by_connections
    } except {});
}

fn policy(target: &mut NetworkPolicy, old: &NetworkPolicy, new: &NetworkPolicy) {
    carry!(target, old, new, NetworkPolicy { allow, egress, logs_only } except {});
}

fn filters(target: &mut EndpointSpec, old: &EndpointSpec, new: &EndpointSpec) {
    carry!(target, old, new, EndpointSpec {
        allow_from, deny_from, rate_limit, client_rate_limit
    } except { ports, mode, affinity, port_names });
}

fn endpoint(target: &mut EndpointSpec, old: &EndpointSpec, new: &EndpointSpec) {
    carry!(target, old, new, EndpointSpec {
        mode, affinity, port_names, allow_from, deny_from, rate_limit, client_rate_limit
    } except { ports });
    if old.ports == new.ports {
        return;
    }
    // Port by port, because a wrong port may be what the rollback has to undo.
    let [before, after] = [old, new].map(|endpoint| {
        let ports = single_ports(&endpoint.ports);
        ports.map(|it| (port_key(&it), it.target_port, it.ip())).collect::<BTreeSet<_>>()
    });
    let edited: BTreeSet<_> = before.symmetric_difference(&after).map(|(key, ..)| *key).collect();
    let is_edited = |port: &PortConfig| edited.contains(&port_key(port));
    let kept = single_ports(&target.ports).filter(|port| !is_edited(port));
    target.ports = kept.chain(single_ports(&new.ports).filter(is_edited)).collect();
}

/// A port is identified by its published number or, if the cluster chooses that, by its target.
fn port_key(port: &PortConfig) -> (i32, u32, Option<u32>) {
    (port.protocol, port.published_port, (port.published_port == 0).then_some(port.target_port))
}

fn copy_label(to: &mut BTreeMap<String, String>, from: &BTreeMap<String, String>, key: &str) {
    match from.get(key) {
        Some(value) => to.insert(key.to_owned(), value.clone()),
        None => to.remove(key),
    };
}
