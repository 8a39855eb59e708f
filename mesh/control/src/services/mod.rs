//! Services as users ask for them: created, updated, rolled back and removed.
//!
//! Specs are stored as the user gave them, but for many ports in a row, which become one entry.
//! What the system adds, like numbers and ports, is stored beside the spec. The orchestrators do
//! the rest.
//!
//! Source: `SwarmKit`, manager/controlapi/service.go.

pub(crate) mod backend_names;
mod backends;
mod rollback_target;
mod unfinished;

use std::collections::BTreeSet;

use shoal_api::dirty::{same_nodes, stands_for};
use shoal_api::id::IdSource;
use shoal_api::validate::Invalid;
use shoal_api::{
    ContainerSpec, CreateServiceRequest, Reference, RemoveServiceRequest, Service, ServiceSpec,
    UpdateServiceRequest, UpdateState, UpdateStatus, labels, names, validate,
};

use self::rollback_target::with_tasks_of;
use self::unfinished::{History, Unfinished};
use crate::answer::WriteAnswer;
use crate::draft::Draft;
use crate::ipam::{allocator, ports};
use crate::orchestrator::job_status;
use crate::refusal::Refusal;
use crate::store::Store;
use crate::volumes::check_volumes;
use crate::writes::{networks, secrets};

pub(crate) fn create(
    draft: &mut Draft<'_>,
    ids: &mut IdSource,
    request: CreateServiceRequest,
) -> Result<WriteAnswer, Refusal> {
    let mut spec = request.spec.ok_or(Refusal::Empty)?;
    if spec.name.is_empty() {
        spec.name = free_name(draft, ids);
    }
    spec.join_ports();
    labels::apply(&mut spec, None).map_err(Invalid::from)?;
    spec.keep_autoscaled_replicas(None);
    validate::service_spec(&spec)?;
    validate::service_restrictions(None, &spec).map_err(Invalid::from)?;
    keep_login(&mut spec, None);
    if draft.service_by_name(&spec.name).is_some() {
        return Err(Refusal::NameTaken { name: spec.name });
    }
    check_volumes(draft, &spec)?;
    networks::needs_ingress_network(draft, &spec)?;
    secrets::are_there(draft, &spec)?;
    let ports = ports::choose(draft, "", spec.ports(), &[])?;
    backends::check(draft, &spec, ("", &ports.ports))?;
    let virtual_ips = networks::renew(draft, &spec, &[])?;
    let numbers = allocator::number_rings(draft, 1)?;
    let id = draft.fresh_id(ids);
    let ports = ports.take_over(draft, &id);
    let job_status = job_status(draft, None, &spec, false);
    draft.put(Service {
        id: id.clone(),
        spec: Some(spec),
        spec_version: 1,
        ports,
        number: numbers[0],
        virtual_ips,
        job_status,
        ..Service::default()
    });
    Ok(WriteAnswer::Service(id))
}

/// A random name that no service has.
fn free_name(store: &Store, ids: &mut IdSource) -> String {
    let name = names::of(ids.next_u64());
    let numbered = (2_u64..).map(|number| format!("{name}{number}"));
    let mut candidates = std::iter::once(name.clone()).chain(numbered);
    candidates.find(|name| store.service_by_name(name).is_none()).expect("numbers do not end")
}

/// Gives a service another spec. A rollback exchanges the present spec and the previous one.
pub(crate) fn update(
    draft: &mut Draft<'_>,
    request: UpdateServiceRequest,
) -> Result<WriteAnswer, Refusal> {
    let service = find(draft, &request.service_id)?;
    let before = draft.committed().service(&service.id);
    let written = before.is_none_or(|before| **before != service);
    let mut spec = if request.rollback {
        let missing = || Refusal::NoPreviousSpec { id: request.service_id.clone() };
        service.previous_spec.clone().ok_or_else(missing)?
    } else {
        let mut spec = request.spec.ok_or(Refusal::Empty)?;
        keep_login(&mut spec, service.spec.as_ref());
        spec.join_ports();
        labels::apply(&mut spec, service.spec.as_ref()).map_err(Invalid::from)?;
        spec
    };
    spec.keep_autoscaled_replicas(service.spec.as_ref());
    validate::service_spec(&spec)?;
    if spec.mode() != service.mode() {
        return Err(Refusal::ModeChange);
    }
    if spec.name != service.name() {
        return Err(Refusal::Rename);
    }
    // An object that was written in this very step has no version yet that a user could have seen.
    if service.version() != request.version || written {
        return Err(Refusal::OutOfSequence);
    }
    if !request.rollback {
        validate::service_restrictions(service.spec.as_ref(), &spec).map_err(Invalid::from)?;
    }
    check_volumes(draft, &spec)?;
    let old = service.spec.clone().unwrap_or_default();
    let stands = stands_for(&old, &spec);
    let id = service.id.clone();
    let forced = request.force || !request.rollback && force_count(&spec) > force_count(&old);
    let status = update_status(draft, &service, &spec, request.rollback);
    let status = status.map(|status| UpdateStatus { forced, ..status });
    let (update_status, previous_spec) = if request.rollback {
        // A canary was never meant for all tasks, so no second rollback leads to it.
        (status, service.stable_version().is_none().then_some(old))
    } else {
        let fresh = beside_canary(&service, &spec, status)?;
        match Unfinished::of(&service) {
            Some(update) if changes_tasks(&old, &spec) => update.supersede(&spec, fresh)?,
            Some(update) => update.keep(&spec, request.resume.then(|| draft.now()))?,
            None => fresh,
        }
    };
    networks::needs_ingress_network(draft, &spec)?;
    secrets::are_there(draft, &spec)?;
    let ports = ports::choose(draft, &service.id, spec.ports(), &service.ports)?;
    if spec.backends() != service.balancing().backends || ports.ports != service.ports {
        backends::check(draft, &spec, (&id, &ports.ports))?;
    }
    let virtual_ips = networks::renew(draft, &spec, &service.virtual_ips)?;
    let ports = ports.take_over(draft, &service.id);
    let updated = Service {
        spec_version: if stands { service.spec_version } else { service.spec_version + 1 },
        update_status,
        job_status: job_status(draft, Some(&service), &spec, request.rollback),
        previous_spec,
        spec: Some(spec),
        ports,
        virtual_ips,
        ..service
    };
    let resolved_names = backend_names::kept(draft, &updated);
    draft.rewrite(Service { resolved_names, ..updated });
    Ok(WriteAnswer::Service(id))
}

/// Both clients raise it for `service update --force`.
fn force_count(spec: &ServiceSpec) -> u64 {
    spec.task.as_ref().map_or(0, |task| task.force_update)
}

/// A service's update status and previous spec once it has a new spec, other than by a rollback.
///
/// * `status` - as it would be without canaries.
fn beside_canary(
    service: &Service,
    spec: &ServiceSpec,
    status: Option<UpdateStatus>,
) -> Result<History, Refusal> {
    let old = service.spec.clone().unwrap_or_default();
    let stable = service.stable_spec().unwrap_or(&old);
    if stands_for(stable, spec) {
        let previous_version = service.spec_version;
        return Ok((status.map(|status| UpdateStatus { previous_version, ..status }), Some(old)));
    }
    let waits = spec.balancing().canary != 0;
    if let Some(why) = canary_obstacle(service, stable, spec).filter(|_| waits) {
        return Err(Refusal::CanaryImpossible { service: spec.name.clone(), why });
    }
    // `--canary none` is the explicit way to roll out a canary that has failed.
    let is_paused = service.update_status.as_ref().is_some_and(|it| it.state().is_paused());
    let label = |spec: &ServiceSpec| spec.labels.get("shoal.canary").cloned();
    if is_paused && !waits && stands_for(&old, spec) && label(&old) != label(spec) {
        return Err(Refusal::UpdatePaused { service: spec.name.clone(), what: "its canary label" });
    }
    let status = match service.stable_version() {
        Some(_) if waits && stands_for(&old, spec) => service.update_status.clone(),
        version if waits => status.map(|status| UpdateStatus {
            stable_version: version.unwrap_or(service.spec_version),
            message: "canary update: promote it or roll it back".into(),
            ..status
        }),
        _ => status,
    };
    Ok((status, Some(if waits { with_tasks_of(stable, spec) } else { stable.clone() })))
}

/// Why a spec cannot be tried beside the stable one.
fn canary_obstacle(
    service: &Service,
    stable: &ServiceSpec,
    new: &ServiceSpec,
) -> Option<&'static str> {
    let is_mixed = service.update_status.as_ref().is_some_and(|status| {
        matches!(status.state(), UpdateState::Updating | UpdateState::Paused)
            && status.stable_version == 0
            && !status.rebalances
    });
    let networks = |spec: &ServiceSpec| -> BTreeSet<String> {
        spec.networks().iter().map(|network| network.target.clone()).collect()
    };
    if is_mixed {
        Some("its last update is not complete, so no version is stable: roll that back first")
    } else if stable.image().is_empty() {
        Some("it has no tasks to compare with: give it replicas, and set its backends' weights")
    } else if stable.ports() != new.ports()
        || networks(stable) != networks(new)
        || stable.constraints() != new.constraints()
    {
        Some("ports, networks and constraints apply to all tasks: change them in another update")
    } else {
        None
    }
}

/// Restores the registry's login. Users are never shown it, so an edited spec comes back with an
/// empty one. The stored login is kept only if the image is still from the same registry.
fn keep_login(spec: &mut ServiceSpec, stored: Option<&ServiceSpec>) {
    let login = spec.task.as_ref().and_then(|task| task.login());
    if login.is_none_or(|login| !login.registry_auth.is_empty()) {
        return;
    }
    let stored = stored.and_then(|spec| spec.task.as_ref()?.container.as_ref());
    if let Some(container) = spec.task.as_mut().and_then(|task| task.container.as_mut()) {
        let stored = stored.filter(|stored| registry(stored) == registry(container));
        container.pull_options = stored.and_then(|stored| stored.pull_options.clone());
    }
}

/// The registry that a container's image comes from; `None` if the image is a directory of the
/// node.
fn registry(container: &ContainerSpec) -> Option<String> {
    Reference::parse(&container.image).ok().map(|image| image.domain().to_owned())
}

/// The status with which an update begins; the orchestrator goes on from there. `None` if no task
/// must be replaced, as in Docker, and for jobs, which run anew instead.
fn update_status(
    draft: &Draft<'_>,
    service: &Service,
    spec: &ServiceSpec,
    rollback: bool,
) -> Option<UpdateStatus> {
    if spec.mode().is_job() {
        return None;
    }
    let (state, message) = if rollback {
        (UpdateState::RollbackStarted, "manually requested rollback")
    } else if service.stable_version().is_some()
        || service.spec.as_ref().is_none_or(|old| changes_tasks(old, spec))
    {
        (UpdateState::Updating, "update in progress")
    } else {
        return None;
    };
    Some(UpdateStatus {
        state: state.into(),
        started_at_ns: draft.now().nanos(),
        message: message.into(),
        previous_version: if rollback {
            0
        } else {
            service.stable_version().unwrap_or(service.spec_version)
        },
        ..UpdateStatus::default()
    })
}

/// Whether tasks of the old spec may not fit the new one, or be on nodes that it does not want.
fn changes_tasks(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    !stands_for(old, new) || !same_nodes(old, new)
}

pub(crate) fn remove(
    draft: &mut Draft<'_>,
    request: &RemoveServiceRequest,
) -> Result<WriteAnswer, Refusal> {
    let service = find(draft, &request.service_id)?;
    draft.put(Service { pending_delete: true, ..service });
    Ok(WriteAnswer::Removed)
}

/// Finds a service by id, else by name. Users do not see services that are being removed.
pub(crate) fn find(store: &Store, id: &str) -> Result<Service, Refusal> {
    let by_id = store.service(id).filter(|service| !service.pending_delete);
    let service = by_id.or_else(|| store.service_by_name(id));
    let missing = || Refusal::NotFound { what: "service", id: id.to_owned() };
    service.map(|service| Service::clone(service)).ok_or_else(missing)
}
