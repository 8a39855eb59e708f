//! Compatibility with older API versions. A field that a client's version lacks is unset in a new
//! service, and keeps its value in an update.

use shoal_api::{ContainerSpec, ServiceSpec, TaskSpec};

use crate::version::Version;

/// Takes out of a spec what its sender's version has no field for, and puts in what is stored of
/// it.
///
/// * `stored` - what an update replaces.
///
/// Source: moby, daemon/server/router/swarm, `adjustForAPIVersion`; docs/api/version-history.md.
pub fn keep_newer_fields(spec: &mut ServiceSpec, stored: Option<&ServiceSpec>, version: Version) {
    let stored = stored.and_then(|stored| stored.task.as_deref().cloned()).unwrap_or_default();
    let Some(task) = spec.task.as_deref_mut() else { return };
    let before = stored.container.clone().unwrap_or_default();
    if let Some(container) = &mut task.container {
        keep_in_container(container, before, version);
    }
    keep_in_task(task, stored, version);
}

fn keep_in_container(new: &mut ContainerSpec, stored: ContainerSpec, version: Version) {
    if version < Version(46) {
        new.oom_score_adj = stored.oom_score_adj;
    }
    if version < Version(45) {
        for mount in &mut new.mounts {
            let before = stored.mounts.iter().find(|before| before.target == mount.target);
            mount.subpath = before.map(|before| before.subpath.clone()).unwrap_or_default();
        }
    }
    if version < Version(44)
        && let Some(health) = &mut new.healthcheck
    {
        health.start_interval_ns = stored.healthcheck.map_or(0, |before| before.start_interval_ns);
    }
    if version < Version(41) {
        new.cap_add = stored.cap_add;
        new.cap_drop = stored.cap_drop;
        new.ulimits = stored.ulimits;
    }
    if version < Version(40) {
        new.sysctls = stored.sysctls;
    }
}

fn keep_in_task(new: &mut TaskSpec, stored: TaskSpec, version: Version) {
    let before = stored.resources.unwrap_or_default();
    if version < Version(52) {
        let mut resources = new.resources.take().unwrap_or_default();
        resources.swap_bytes = before.swap_bytes;
        resources.memory_swappiness = before.memory_swappiness;
        if version < Version(41) {
            let pids = before.limits.map_or(0, |limits| limits.pids);
            let mut limits = resources.limits.unwrap_or_default();
            limits.pids = pids;
            resources.limits = super::non_default(limits);
        }
        new.resources = super::non_default(resources);
    }
    if version < Version(40) {
        let mut placement = new.placement.take().unwrap_or_default();
        placement.max_replicas = stored.placement.map_or(0, |before| before.max_replicas);
        new.placement = super::non_default(placement);
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{Placement, ResourceLimits, ResourceRequirements};

    use super::*;

    fn spec() -> ServiceSpec {
        let container = ContainerSpec {
            oom_score_adj: 5,
            cap_add: vec!["ALL".into()],
            ..ContainerSpec::default()
        };
        let resources = ResourceRequirements {
            limits: Some(ResourceLimits { pids: 9, ..ResourceLimits::default() }),
            swap_bytes: Some(7),
            ..ResourceRequirements::default()
        };
        let task = TaskSpec {
            container: Some(container),
            resources: Some(resources),
            placement: Some(Placement { max_replicas: 2, ..Placement::default() }),
            ..TaskSpec::default()
        };
        ServiceSpec { task: Some(task.into()), ..ServiceSpec::default() }
    }

    fn fitted(mut sent: ServiceSpec, stored: Option<&ServiceSpec>, version: u32) -> TaskSpec {
        keep_newer_fields(&mut sent, stored, Version(version));
        sent.task.unwrap().into_inner()
    }

    #[test]
    fn an_older_client_wishes_for_nothing_that_it_cannot_say() {
        assert_eq!(fitted(spec(), None, 52), spec().task.unwrap().into_inner());
        let of_41 = fitted(spec(), None, 41);
        assert_eq!(of_41.container.unwrap().cap_add, ["ALL"]);
        let resources = of_41.resources.unwrap();
        assert_eq!((resources.limits.unwrap().pids, resources.swap_bytes), (9, None));
        let nothing = TaskSpec { container: Some(ContainerSpec::default()), ..Default::default() };
        assert_eq!(fitted(spec(), None, 24), nothing);
    }

    #[test]
    fn an_older_clients_update_leaves_what_it_does_not_know_as_it_is() {
        let container = Some(ContainerSpec::default());
        let task = TaskSpec { container, ..TaskSpec::default() };
        let sent = ServiceSpec { task: Some(task.into()), ..ServiceSpec::default() };
        assert_eq!(fitted(sent, Some(&spec()), 24), spec().task.unwrap().into_inner());
    }
}
