//! Dirty tasks: those that are out of date after their service's spec has changed.
//!
//! A task is replaced if its container, resources, log driver, networks, readiness check or forced
//! update differ. The rest is read from the present spec or does not concern a running task:
//! placement, restart policy, labels, replicas, update config, volume overlap, and the login for
//! the image's registry. Ports in ingress mode are served by the nodes, so they matter only if the
//! service gets its first or loses its last one: only then its tasks get an address, or need none.
//! The label `shoal.api=full` matters where it decides which API socket a task has mounted.
//!
//! Source: `SwarmKit`, manager/orchestrator/task.go, `IsTaskDirty`, which also replaces tasks if
//! the restart policy or any port changed.

use std::collections::BTreeMap;

use crate::api_access::ApiAccess;
use crate::probe::Probe;
use crate::{
    ContainerSpec, Mount, PortConfig, ReadinessCheck, Service, ServiceSpec, Task, TaskSpec,
    single_ports,
};

/// Whether tasks of the old spec are up to date under the new one. The spec version stays then.
#[must_use]
pub fn stands_for(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    same_tasks(old, new)
        && ports_stand(old.ports(), new.ports())
        && same_check_port(new.readiness(), old.ports(), new.ports())
}

/// The same, regardless of ports.
#[must_use]
pub fn same_tasks(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    essence(old.task.as_deref()) == essence(new.task.as_deref())
        && implies_full_api(&old.labels, old.task.as_deref())
            == implies_full_api(&new.labels, new.task.as_deref())
}

/// Whether both specs have the same constraints and platforms.
#[must_use]
pub fn same_nodes(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let platforms = |spec: &ServiceSpec| spec.placement().map(|it| it.platforms.clone());
    old.constraints() == new.constraints()
        && platforms(old).unwrap_or_default() == platforms(new).unwrap_or_default()
}

/// Whether a task is up to date with its service's present spec, on whichever node it is.
#[must_use]
pub fn is_current(service: &Service, task: &Task) -> bool {
    task.spec_version == service.spec_version
        || (essence(task.spec.as_deref())
            == essence(service.spec.as_ref().and_then(|spec| spec.task.as_deref()))
            && implies_full_api(&task.service_labels, task.spec.as_deref())
                == service.spec.iter().any(|it| implies_full_api(&it.labels, it.task.as_deref()))
            && ports_stand(&task.ports, &service.ports)
            && same_check_port(task.readiness(), &task.ports, &service.ports))
}

/// Whether a mount of `/var/run` gives a task the API socket with all routes.
fn implies_full_api(service_labels: &BTreeMap<String, String>, spec: Option<&TaskSpec>) -> bool {
    spec.and_then(|spec| spec.container.as_ref()).is_some_and(|container| {
        ApiAccess::of(service_labels, container) == ApiAccess::Full
            && container.mounts.iter().any(Mount::implies_api_socket)
    })
}

/// `--ready tcp` probes a port that the task was created with.
fn same_check_port(check: Option<&ReadinessCheck>, old: &[PortConfig], new: &[PortConfig]) -> bool {
    let probe = check.and_then(|check| check.probe.parse::<Probe>().ok());
    probe.is_none_or(|probe| probe.port_among(old) == probe.port_among(new))
}

/// The parts of a task's spec that a running task depends on.
fn essence(spec: Option<&TaskSpec>) -> TaskSpec {
    let mut spec = spec.cloned().unwrap_or_default().normalized();
    spec.networks.iter_mut().for_each(|network| network.driver_options.clear());
    let container = spec.container.map(|it| ContainerSpec { pull_options: None, ..it });
    TaskSpec { restart: None, placement: None, volume_overlap: false, container, ..spec }
}

/// * `old` - ports as a spec wants them, or as a task has them: with the host's ports chosen.
#[must_use]
pub fn ports_stand(old: &[PortConfig], new: &[PortConfig]) -> bool {
    let host = |ports: &[PortConfig]| {
        let mut host: Vec<_> = single_ports(ports).filter(PortConfig::is_host).collect();
        host.sort_by_key(|port| (port.protocol, port.target_port, port.published_port));
        host
    };
    let (had, has) = (host(old), host(new));
    old.is_empty() == new.is_empty()
        && had.len() == has.len()
        && had.iter().zip(&has).all(|(old, new)| {
            (old.protocol, old.target_port) == (new.protocol, new.target_port)
                && (old.published_port == new.published_port || new.published_port == 0)
        })
}

#[cfg(test)]
mod tests {
    use crate::{
        Placement, PublishMode, PullOptions, ResourceRequirements, ResourceReservations,
        RestartPolicy,
    };

    use super::*;

    #[test]
    fn what_a_client_sends_though_it_says_nothing_replaces_no_task() {
        let mount = Mount::default();
        let container = ContainerSpec { mounts: vec![mount], ..ContainerSpec::default() };
        let old = TaskSpec { container: Some(container), ..TaskSpec::default() };
        let mut new = TaskSpec { log_driver: Some(<_>::default()), ..old.clone() };
        let container = new.container.as_mut().unwrap();
        (container.privileges, container.healthcheck) =
            (Some(<_>::default()), Some(<_>::default()));
        container.mounts[0].propagation = Some(0);
        assert_eq!(essence(Some(&new)), essence(Some(&old)));
    }

    fn check(edit: impl FnOnce(&mut ServiceSpec), stands: bool) {
        let mut old =
            ServiceSpec { task: Some(TaskSpec::default().into()), ..ServiceSpec::default() };
        old.endpoint.get_or_insert_default().ports.push(port(PublishMode::Ingress, 8080));
        let mut new = old.clone();
        edit(&mut new);
        assert_eq!(stands_for(&old, &new), stands, "{new:?}");
        let with_ports = |spec: &ServiceSpec, spec_version| Service {
            ports: spec.ports().to_vec(),
            spec: Some(spec.clone()),
            spec_version,
            ..Service::default()
        };
        let old = with_ports(&old, 1);
        let spec = old.spec.and_then(|it| it.task);
        let task = Task { spec, ports: old.ports, spec_version: 1, ..Task::default() };
        assert_eq!(is_current(&with_ports(&new, 2), &task), stands, "{new:?}");
    }

    fn port(mode: PublishMode, published_port: u32) -> PortConfig {
        PortConfig {
            published_port,
            target_port: 80,
            publish_mode: mode.into(),
            ..PortConfig::default()
        }
    }

    #[test]
    fn what_is_read_from_the_service_replaces_no_task() {
        check(|_| {}, true);
        check(|spec| spec.replicas = 9, true);
        check(|spec| drop(spec.labels.insert("a".into(), "b".into())), true);
        check(|spec| spec.update = Some(Default::default()), true);
        check(|spec| task(spec).restart = Some(RestartPolicy::default()), true);
        check(|spec| task(spec).volume_overlap = true, true);
        check(|spec| task(spec).placement = Some(Placement::default()), true);
        check(|spec| task(spec).resources = Some(ResourceRequirements::default()), true);
    }

    #[test]
    fn another_login_for_the_registry_replaces_no_task() {
        let with = |registry_auth: &str| {
            let pull_options = Some(PullOptions { registry_auth: registry_auth.into() });
            let container = Some(ContainerSpec { pull_options, ..ContainerSpec::default() });
            let task = Some(TaskSpec { container, ..TaskSpec::default() }.into());
            ServiceSpec { task, ..ServiceSpec::default() }
        };
        assert!(stands_for(&with("a"), &with("b")));
    }

    #[test]
    fn what_a_task_is_replaces_it() {
        check(|spec| task(spec).force_update = 1, false);
        check(|spec| task(spec).container.get_or_insert_default().tty = true, false);
        let reservations = ResourceReservations { memory_bytes: 1 << 20, ..Default::default() };
        let resources = || ResourceRequirements {
            reservations: Some(reservations.clone()),
            ..ResourceRequirements::default()
        };
        check(|spec| task(spec).resources = Some(resources()), false);
    }

    #[test]
    fn ingress_ports_replace_no_task_unless_they_are_the_first_or_the_last() {
        check(|spec| ports(spec)[0].published_port = 8081, true);
        check(|spec| ports(spec).push(port(PublishMode::Ingress, 8081)), true);
        check(|spec| ports(spec).clear(), false);
    }

    #[test]
    fn host_ports_replace_tasks_unless_a_chosen_one_will_do() {
        check(|spec| ports(spec).push(port(PublishMode::Host, 0)), false);
        check(|spec| ports(spec)[0] = port(PublishMode::Host, 8080), false);
        let chosen = [port(PublishMode::Host, 30_000)];
        assert!(ports_stand(&chosen, &[port(PublishMode::Host, 0)]));
        assert!(!ports_stand(&chosen, &[port(PublishMode::Host, 30_001)]));
    }

    fn task(spec: &mut ServiceSpec) -> &mut TaskSpec {
        spec.task.as_mut().unwrap()
    }

    fn ports(spec: &mut ServiceSpec) -> &mut Vec<PortConfig> {
        &mut spec.endpoint.as_mut().unwrap().ports
    }
}
