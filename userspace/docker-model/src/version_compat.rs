//! Compatibility with older API versions. A field that a client's version lacks is unset in a new
//! service, and keeps its value in an update.

use shoal_api::ServiceSpec;

use crate::convert::non_default;
use crate::{ContainerSpec, HealthConfig, Limits, Mirror, Placement, Resources};

/// Replaces the fields that API 1.`version` lacks with their stored values. It visits the objects
/// that have a row with `since`.
///
/// * `stored` - the spec that an update replaces.
///
/// Source: moby, daemon/server/router/swarm, `adjustForAPIVersion`; docs/api/version-history.md.
pub fn keep_newer_fields(spec: &mut ServiceSpec, stored: Option<&ServiceSpec>, version: u32) {
    let stored = stored.and_then(|stored| stored.task.as_deref().cloned()).unwrap_or_default();
    let Some(task) = spec.task.as_deref_mut() else { return };
    if let Some(new) = &mut task.container {
        let old = stored.container.unwrap_or_default();
        ContainerSpec::keep_newer(new, &old, version);
        if let Some(health) = &mut new.healthcheck {
            HealthConfig::keep_newer(health, &old.healthcheck.unwrap_or_default(), version);
        }
        if version < 44 {
            let old = old.privileges.unwrap_or_default();
            keep(&mut new.privileges, |new| {
                *new = shoal_api::Privileges { selinux: new.selinux.take(), ..old };
            });
        }
        for mount in new.mounts.iter_mut().filter(|_| version < 45) {
            let old = old.mounts.iter().find(|old| old.target == mount.target);
            mount.subpath = old.map(|old| old.subpath.clone()).unwrap_or_default();
        }
    }
    let old = stored.resources.unwrap_or_default();
    keep(&mut task.resources, |new| {
        keep(&mut new.limits, |new| {
            Limits::keep_newer(new, &old.limits.unwrap_or_default(), version);
        });
        Resources::keep_newer(new, &old, version);
    });
    let old = stored.placement.unwrap_or_default();
    keep(&mut task.placement, |new| Placement::keep_newer(new, &old, version));
}

/// Edits a message that may be missing. It stays so unless the edit sets something.
fn keep<M: Default + PartialEq>(field: &mut Option<M>, edit: impl FnOnce(&mut M)) {
    match field {
        Some(message) => edit(message),
        None => {
            let mut message = M::default();
            edit(&mut message);
            *field = non_default(message);
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{ContainerSpec, Placement, ResourceLimits, ResourceRequirements, TaskSpec};

    use super::*;

    fn spec() -> ServiceSpec {
        let container = ContainerSpec {
            oom_score_adj: 5,
            cap_add: vec!["ALL".into()],
            privileges: Some(shoal_api::Privileges { no_new_privileges: true, ..<_>::default() }),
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

    fn kept(mut sent: ServiceSpec, stored: Option<&ServiceSpec>, version: u32) -> TaskSpec {
        keep_newer_fields(&mut sent, stored, version);
        sent.task.unwrap().into_inner()
    }

    #[test]
    fn an_older_client_sets_no_field_that_its_version_lacks() {
        assert_eq!(kept(spec(), None, 52), spec().task.unwrap().into_inner());
        let of_41 = kept(spec(), None, 41);
        assert_eq!(of_41.container.unwrap().cap_add, ["ALL"]);
        let resources = of_41.resources.unwrap();
        assert_eq!((resources.limits.unwrap().pids, resources.swap_bytes), (9, None));
        let placement = Some(Placement::default());
        let nothing = TaskSpec { container: Some(ContainerSpec::default()), ..Default::default() };
        assert_eq!(kept(spec(), None, 24).normalized(), TaskSpec { placement, ..nothing });
    }

    #[test]
    fn an_older_clients_update_leaves_what_it_does_not_know_as_it_is() {
        let container = Some(ContainerSpec::default());
        let task = TaskSpec { container, ..TaskSpec::default() };
        let sent = ServiceSpec { task: Some(task.into()), ..ServiceSpec::default() };
        assert_eq!(kept(sent, Some(&spec()), 24), spec().task.unwrap().into_inner());
    }
}
