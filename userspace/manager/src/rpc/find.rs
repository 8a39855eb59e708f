//! Objects by what users call them. However many there are, only those that can be meant are copied
//! and sent.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_api::suggest::nearest;
use shoal_api::{Address, FindRequest, Kind, Network, Node, Object, Predefined, Service, Task};
use shoal_control::Store;
use tonic::Status;

use super::status;

/// The length of the id of a Docker container.
const CONTAINER_ID_BYTES: usize = 64;

/// What the words can mean, without secrets.
///
/// # Errors
/// There are no objects of that kind.
pub fn find(store: &Store, request: &FindRequest) -> Result<Vec<Object>, Status> {
    let FindRequest { kind, words, suggest, name_prefixes } = request;
    let kind = Kind::try_from(*kind).map_err(|_unknown| status::unknown_kind(*kind))?;
    let means = |id: &str, name: &str| {
        let mut words = words.iter().filter(|word| !word.is_empty());
        words.any(|word| name == word || id.starts_with(word.as_str()))
    };
    let objects: Vec<Object> = match kind {
        Kind::Cluster | Kind::DenyList | Kind::VolumeLocation => Vec::new(),
        Kind::Address => {
            let addresses = store.addresses().filter(|it| means(&it.id, it.name()));
            addresses.map(|address| Address::clone(address).into()).collect()
        }
        Kind::Node => {
            let nodes = store.nodes().filter(|it| means(&it.id, it.hostname()));
            nodes.map(|node| Node::clone(node).into()).collect()
        }
        Kind::Service if *name_prefixes => each_once(words, |word| {
            let begins =
                |it: &&Arc<Service>| it.id.starts_with(word) || it.name().starts_with(word);
            store.services().filter(|it| !it.pending_delete).filter(begins).collect()
        }),
        Kind::Service => each_once(words, |word| services(store, word, *suggest)),
        Kind::Task => each_once(words, |word| tasks(store, word, *suggest)),
        Kind::Network => {
            let networks = store.networks().filter(|it| means(&it.id, it.name()));
            // No store has these. Their ids are words, of which a beginning means nothing.
            let predefined = Predefined::ALL.map(Predefined::network).into_iter();
            let predefined = predefined.filter(|it| words.contains(&it.id));
            networks.map(|it| Network::clone(it)).chain(predefined).map(Into::into).collect()
        }
        Kind::Secret => {
            let secrets = store.secrets().filter(|it| means(&it.id, it.name()));
            secrets.map(|secret| secret.without_data().into()).collect()
        }
        Kind::Config => {
            let configs = store.configs().filter(|it| means(&it.id, it.name()));
            configs.map(|config| config.without_data().into()).collect()
        }
    };
    Ok(objects.into_iter().map(Object::redacted).collect())
}

/// The objects that any word means, ordered by id.
fn each_once<'a, T: Clone + Into<Object> + 'a>(
    words: &'a [String],
    meant: impl Fn(&'a str) -> Vec<&'a Arc<T>>,
) -> Vec<Object> {
    let found = words.iter().filter(|word| !word.is_empty()).flat_map(|word| meant(word));
    let objects = found.map(|object| T::clone(object).into());
    let by_id = BTreeMap::from_iter(objects.map(|it: Object| (it.id().to_owned(), it)));
    by_id.into_values().collect()
}

/// A service that is being removed is gone for users.
fn services<'a>(store: &'a Store, word: &'a str, suggest: bool) -> Vec<&'a Arc<Service>> {
    let found = store.services_with_id_prefix(word).chain(store.service_by_name(word));
    let mut found = Vec::from_iter(found.filter(|it| !it.pending_delete));
    if found.is_empty() && suggest {
        found.extend(nearest_service(store, word));
    }
    found
}

fn nearest_service<'a>(store: &'a Store, word: &str) -> Option<&'a Arc<Service>> {
    let names = store.services().filter(|it| !it.pending_delete).map(|it| it.name());
    store.service_by_name(nearest(word, names)?)
}

/// A task is called `web.1`, `web.1.ID`, by the start of its id, or by its container's id.
fn tasks<'a>(store: &'a Store, word: &'a str, suggest: bool) -> Vec<&'a Arc<Task>> {
    let id = word.rsplit('.').next().filter(|id| !id.is_empty());
    let by_id = id.into_iter().flat_map(|id| store.tasks_with_id_prefix(id));
    // The slot in `web.1` is no abbreviation of an id.
    let is_meant = |task: &&Arc<Task>| word.rsplit_once('.').is_none_or(|it| it.0 == task.name());
    let mut found = Vec::from_iter(by_id.filter(is_meant));
    if word.contains('.') {
        found.extend(tasks_named(store, word));
    } else if word.len() == CONTAINER_ID_BYTES {
        let has_it = |task: &&Arc<Task>| task.status.iter().any(|it| it.container_id == word);
        found.extend(store.tasks().filter(has_it));
    }
    if found.is_empty() && suggest {
        let service = nearest_service(store, word.rsplit_once('.').map_or(word, |it| it.0));
        let tasks = || service.iter().flat_map(|it| store.tasks_and_forwarders(&it.id));
        let name = nearest(word, tasks().map(|task| task.name()));
        found.extend(name.and_then(|name| tasks().find(|task| task.name() == name)));
    }
    found
}

/// Also those of a service that is being removed, whose name may be another's already.
fn tasks_named<'a>(store: &'a Store, name: &str) -> Vec<&'a Arc<Task>> {
    let mut found = Vec::new();
    for service in store.services() {
        let place = name.strip_prefix(service.name()).and_then(|rest| rest.strip_prefix('.'));
        match place.map(str::parse) {
            Some(Ok(slot)) => found.extend(store.tasks_of_slot(&service.id, slot)),
            Some(Err(_)) => found.extend(store.tasks_and_forwarders(&service.id)),
            None => {}
        }
    }
    found.retain(|task| task.name() == name);
    found
}
