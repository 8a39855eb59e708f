//! Objects by what users call them. However many there are, only those that can be meant are copied
//! and sent.

use shoal_api::{Address, FindRequest, Kind, Network, Node, Object, Predefined, Service, Task};
use shoal_control::Store;
use tonic::Status;

use super::status;

/// What the words can mean, without secrets.
///
/// # Errors
/// There are no objects of that kind.
pub fn find(store: &Store, request: &FindRequest) -> Result<Vec<Object>, Status> {
    let FindRequest { kind, words } = request;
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
        // One that is being removed is gone for users.
        Kind::Service => {
            let there = store.services().filter(|it| !it.pending_delete);
            let services = there.filter(|it| means(&it.id, it.name()));
            services.map(|service| Service::clone(service).into()).collect()
        }
        Kind::Task => {
            // A task's whole name is `web.1.ID`.
            let ids = words.iter().filter_map(|word| word.rsplit('.').next());
            let ids: Vec<&str> = ids.filter(|id| !id.is_empty()).collect();
            let tasks = store.tasks().filter(|it| ids.iter().any(|id| it.id.starts_with(id)));
            tasks.map(|task| Task::clone(task).into()).collect()
        }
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
