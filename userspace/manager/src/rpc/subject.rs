//! Finds the stored object that a write concerns, for the audit log.

use prost::Message;
use shoal_api::events::Subject;
use shoal_api::write::Write;
use shoal_api::{FileSpec, Service, ServiceSpec};
use shoal_control::Store;

/// `None` for a write that creates its object, or whose object does not exist.
pub(super) fn of(store: &Store, write: &Write) -> Option<Subject> {
    let (name, specs) = match write {
        Write::UpdateService(it) => {
            let old = Service::clone(store.service(&it.service_id)?).redacted();
            let whole = |spec: &Option<ServiceSpec>| spec.clone().map(ServiceSpec::with_defaults);
            let new = if it.rollback { &old.previous_spec } else { &it.spec };
            (old.name().to_owned(), encoded(whole(&old.spec).as_ref(), whole(new).as_ref()))
        }
        Write::UpdateNode(it) => {
            let old = store.node(&it.node_id)?;
            (old.hostname().to_owned(), encoded(old.spec.as_ref(), it.spec.as_ref()))
        }
        Write::UpdateCluster(it) => {
            let new = it.request.as_ref()?.spec.as_ref();
            ("cluster".to_owned(), encoded(store.cluster()?.spec.as_ref(), new))
        }
        Write::UpdateSecret(it) => {
            file(store.secret(&it.secret_id)?.spec.as_ref()?, it.spec.as_ref())
        }
        Write::UpdateConfig(it) => {
            file(store.config(&it.config_id)?.spec.as_ref()?, it.spec.as_ref())
        }
        Write::UpdateSlot(it) => (store.service(&it.service_id)?.name().to_owned(), None),
        Write::UpdateTask(it) => (store.task(&it.task_id)?.name(), None),
        Write::RemoveService(it) => (store.service(&it.service_id)?.name().to_owned(), None),
        Write::RemoveNode(it) => (store.node(&it.node_id)?.hostname().to_owned(), None),
        Write::RemoveNetwork(it) => (store.network(&it.network_id)?.name().to_owned(), None),
        Write::RemoveSecret(it) => (store.secret(&it.secret_id)?.name().to_owned(), None),
        Write::RemoveConfig(it) => (store.config(&it.config_id)?.name().to_owned(), None),
        Write::RemoveAddress(it) => (store.address(&it.address_id)?.name().to_owned(), None),
        _ => return None,
    };
    Some(Subject { name, specs })
}

/// An update never changes the data, and need not repeat it.
fn file(old: &FileSpec, new: Option<&FileSpec>) -> (String, Option<[Vec<u8>; 2]>) {
    let bare = |spec: &FileSpec| FileSpec { data: <_>::default(), ..spec.clone() };
    (old.name.clone(), encoded(Some(&bare(old)), new.map(bare).as_ref()))
}

fn encoded<T: Message>(old: Option<&T>, new: Option<&T>) -> Option<[Vec<u8>; 2]> {
    Some([old?, new?].map(Message::encode_to_vec))
}
