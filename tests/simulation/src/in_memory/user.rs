//! A user who creates, scales, updates, rolls back and removes services, drains and labels nodes,
//! and creates and removes secrets. Some requests are wrong.

use shoal_api::{
    CreateSecretRequest, CreateServiceRequest, FileReference, FileSpec, NetworkAttachmentConfig,
    NodeAvailability, RemoveSecretRequest, RemoveServiceRequest, ServiceMode, ServiceSpec,
    UpdateNodeRequest, UpdateServiceRequest, write::Write,
};
use shoal_control::Store;

use super::specs;
use crate::oracle;
use crate::rng::Rng;

/// A network that some services are on, in the clusters that have it.
pub const NETWORK: &str = "back";

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// A random request. It may be wrong.
pub fn wish(store: &Store, rng: &Rng) -> Option<Write> {
    let name = NAMES[rng.below(NAMES.len())];
    let service = store.service_by_name(name);
    // The user may have read an older version.
    let stale = if rng.one_in(6) { 1 } else { 0 };
    Some(match (rng.below(18), service) {
        (16, _) => {
            let name = rng.of(&["s", "t"]).into();
            let spec = Some(FileSpec { name, data: "data".into(), ..FileSpec::default() });
            Write::CreateSecret(CreateSecretRequest { spec })
        }
        (17, _) => {
            let secret_id = rng.of(&["s", "t"]).into();
            Write::RemoveSecret(RemoveSecretRequest { secret_id })
        }
        (0, _) | (_, None) => {
            let mut spec = specs::spec(name, rng);
            if name > "c" && store.network_named(NETWORK).is_some() {
                let network =
                    NetworkAttachmentConfig { target: NETWORK.into(), ..Default::default() };
                spec.task.as_mut()?.networks = vec![network];
            }
            refer(&mut spec, store, rng);
            let spec = Some(spec);
            Write::CreateService(CreateServiceRequest { spec })
        }
        (1, Some(_)) => Write::RemoveService(RemoveServiceRequest { service_id: name.into() }),
        (2..=4, _) => {
            let nodes: Vec<_> = store.nodes().collect();
            let node = nodes.get(rng.below(nodes.len().max(1)))?;
            let mut spec = node.spec.clone()?;
            match rng.below(7) {
                0 => spec.set_availability(NodeAvailability::Drain),
                1 => spec.set_availability(NodeAvailability::Pause),
                2 | 3 => spec.set_availability(NodeAvailability::Active),
                4 => drop(spec.labels.remove("zone")),
                _ => drop(spec.labels.insert("zone".into(), rng.of(&["a", "b"]).into())),
            }
            let (node_id, version) = (node.id.clone(), node.version() - stale);
            Write::UpdateNode(UpdateNodeRequest { node_id, version, spec: Some(spec) })
        }
        (action, Some(service)) => {
            let mut spec = service.spec.clone()?;
            match action {
                5 => {
                    // This must be refused: a service cannot change its mode or its name.
                    spec.mode = ServiceMode::Global.into();
                    spec.name = rng.of(&[name, "other"]).into();
                }
                8 => refer(&mut spec, store, rng),
                _ => specs::edit(&mut spec, rng),
            }
            let rollback = action == 6 || action == 7;
            Write::UpdateService(UpdateServiceRequest {
                service_id: service.id.clone(),
                version: service.version() - stale,
                spec: (!rollback).then_some(spec),
                rollback,
                rebalance: false,
                promote: false,
                resume: false,
                force: false,
            })
        }
    })
}

/// Now and then, an edit outside the task spec of a service whose update is paused.
pub fn edit_paused(store: &Store, rng: &Rng) -> Option<Write> {
    let mut paused = store.services().filter(|it| oracle::update_state(it).is_paused());
    let service = paused.find(|_| rng.one_in(15))?;
    let mut spec = service.spec.clone()?;
    if rng.one_in(4) {
        spec.endpoint.get_or_insert_default().allow_from =
            vec![format!("10.{}.0.0/16", rng.below(9))];
    }
    let task = spec.task.clone();
    specs::edit(&mut spec, rng);
    Some(Write::UpdateService(UpdateServiceRequest {
        service_id: service.id.clone(),
        version: service.version(),
        spec: Some(ServiceSpec { task, ..spec }),
        resume: rng.one_in(12),
        force: false,
        ..UpdateServiceRequest::default()
    }))
}

/// Gives the tasks some of the secrets that exist.
fn refer(spec: &mut ServiceSpec, store: &Store, rng: &Rng) {
    let chosen = store.secrets().filter(|_| rng.below(2) == 0);
    let reference = |secret: &std::sync::Arc<shoal_api::Secret>| FileReference {
        id: secret.id.clone(),
        name: secret.name().into(),
        target: secret.name().into(),
        ..FileReference::default()
    };
    let task = spec.task.get_or_insert_default();
    task.container.get_or_insert_default().secrets = chosen.map(reference).collect();
}
