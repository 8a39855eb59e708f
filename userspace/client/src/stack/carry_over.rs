//! Keeps the fields of a service's spec that a stack file cannot state.
//!
//! A deployment replaces the whole spec, so it would reset what `service update` has set there: a
//! restricted port would be open to everybody. `round_trip_tests` fails for a new field until the
//! file states it or it is kept here.

use std::collections::HashSet;

use shoal_api::{
    ContainerSpec, EndpointSpec, PortConfig, ResourceRequirements, SeccompMode, ServiceSpec,
    TaskSpec, labels, single_ports,
};

/// Keeps ports on their addresses where the files name none. Returns those ports as text.
///
/// * `on_all` - the ports that the files explicitly publish on all addresses.
pub fn keep_addresses(
    old: &ServiceSpec,
    new: &mut ServiceSpec,
    on_all: &HashSet<PortConfig>,
) -> Option<String> {
    let has_label = |port: &PortConfig| {
        new.labels.contains_key(&format!("{}{}", labels::PUBLISH, port.published_port))
    };
    let labelled = single_ports(new.ports()).filter(has_label);
    // A port that is on all addresses already may lose those that it has besides.
    let settled = labelled.chain(single_ports(old.ports())).chain(on_all.iter().copied()).collect();
    let kept = new.endpoint.as_mut()?.keep_addresses(old.ports(), &settled);
    new.join_ports();
    kept
}

/// Copies those fields from the stored spec to the one that the files describe.
pub fn carry_over(old: &ServiceSpec, new: &mut ServiceSpec) {
    new.max_concurrent = new.max_concurrent.or(old.max_concurrent);
    new.schedule.clone_from(&old.schedule);
    new.balancing.clone_from(&old.balancing);
    new.policy.clone_from(&old.policy);
    new.set_reschedule_after_ns(old.reschedule_after_ns());
    // Also without ports: one that is published later must not be open to everybody.
    let EndpointSpec { ports, port_names, mode, .. } = new.endpoint.take().unwrap_or_default();
    let endpoint =
        EndpointSpec { ports, port_names, mode, ..old.endpoint.clone().unwrap_or_default() };
    new.endpoint = (endpoint != EndpointSpec::default()).then_some(endpoint);
    // So that an unchanged file is no change. A wrong label is refused later.
    let _ = labels::bind_ports(new, Some(old));
    if let (Some(old), Some(new)) = (&old.task, &mut new.task) {
        task(old, new);
    }
    new.autoscale.clone_from(&old.autoscale);
    // Unless the file ends autoscaling, its replicas are no change. A wrong label is refused later.
    let mut labelled = new.clone();
    if old.autoscale.is_some()
        && labels::apply(&mut labelled, Some(old)).is_ok()
        && labelled.autoscale.is_some()
    {
        new.replicas = old.replicas;
    }
}

fn task(old: &TaskSpec, new: &mut TaskSpec) {
    new.force_update = old.force_update;
    new.volume_overlap = old.volume_overlap;
    new.readiness.clone_from(&old.readiness);
    // The managers fill in the registry login, unless the deployment brings its own.
    if let Some(container) = new.container.as_mut().filter(|it| it.pull_options.is_none()) {
        container.pull_options = old.login().cloned();
    }
    if let (Some(old), Some(new)) = (&old.container, &mut new.container) {
        container(old, new);
    }
    let ResourceRequirements { swap_bytes, memory_swappiness, limits: _, reservations: _ } =
        old.resources.clone().unwrap_or_default();
    if new.resources.is_some() || memory_swappiness.is_some() {
        let resources = new.resources.get_or_insert_default();
        resources.memory_swappiness = memory_swappiness;
        // Swap comes on top of a memory limit, and the managers refuse it without one.
        let is_limited = resources.limits.is_some_and(|limits| limits.memory_bytes != 0);
        resources.swap_bytes = swap_bytes.filter(|_| is_limited);
    }
}

fn container(old: &ContainerSpec, new: &mut ContainerSpec) {
    // The managers derive it from the labels.
    new.api_read_only = old.api_read_only;
    let custom = old.privileges.as_ref().filter(|old| old.seccomp() == SeccompMode::Custom);
    if let Some(old) = custom {
        let new = new.privileges.get_or_insert_default();
        if new.seccomp.is_none() {
            new.use_seccomp(SeccompMode::Custom, old.seccomp_profile.clone());
        }
    }
}
