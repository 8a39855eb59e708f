//! Every writing call of the API: how to draw one, and what it may do to a volume's data.
//!
//! A new call does not compile until it has a row here.

use shoal_api::write::Write;
use shoal_api::{
    AddressSpec, AttachRequest, AttachWrite, CreateAddressRequest, CreateConfigRequest,
    CreateNetworkRequest, FileSpec, JoinRequest, NetworkAttachmentConfig, NetworkSpec,
    RemoveAddressRequest, RemoveConfigRequest, RemoveNetworkRequest, RenewWrite, SlotAction,
    TaskSpec, UpdateConfigRequest, UpdateDenyListRequest, UpdateSecretRequest,
    UpdateServiceRequest, UpdateSlotRequest, UpdateTaskRequest,
};
use shoal_control::Store;

use super::{operator, user, volumes};
use crate::rng::Rng;

/// What a call may do to the data that a task finds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Nothing.
    Keeps,
    /// It may move the data, or allow a task to start without it: see [`volumes::Client::granted`].
    Decides,
}

/// Draws a call, though not always the same kind.
type Draw = fn(&Store, &Rng) -> Option<Write>;

macro_rules! calls {
    ($($call:ident $effect:ident $draw:expr;)*) => {
        pub const ALL: &[(&str, Draw)] = &[$((stringify!($call), $draw)),*];

        pub fn classify(write: &Write) -> (&'static str, Effect) {
            match write {
                $(Write::$call(_) => (stringify!($call), Effect::$effect),)*
            }
        }
    };
}

calls! {
    CreateService Keeps user::wish;
    UpdateService Keeps update_service;
    RemoveService Keeps user::wish;
    UpdateNode Keeps user::wish;
    Join Keeps join;
    RemoveNode Keeps operator::wish;
    UpdateCluster Keeps operator::wish;
    Renew Keeps renew;
    Leave Keeps operator::wish;
    Moved Keeps operator::wish;
    CreateNetwork Keeps network;
    RemoveNetwork Keeps network;
    CreateSecret Keeps user::wish;
    UpdateSecret Keeps update_secret;
    RemoveSecret Keeps user::wish;
    CreateConfig Keeps config;
    UpdateConfig Keeps config;
    RemoveConfig Keeps config;
    Attach Keeps attach;
    CreateAddress Keeps address;
    RemoveAddress Keeps address;
    UpdateDenyList Keeps deny;
    UpdateVolumeLocation Decides volumes::wish;
    UpdateTask Keeps drain_task;
    UpdateSlot Keeps update_slot;
}

/// A call of any kind, each as likely as the others.
pub fn any(store: &Store, rng: &Rng) -> Option<Write> {
    let (name, draw) = rng.of(ALL);
    (0..32).filter_map(|_| draw(store, rng)).find(|write| classify(write).0 == name)
}

fn one_of<T>(mut all: impl Iterator<Item = T>, rng: &Rng) -> Option<T> {
    all.nth(rng.below(6))
}

fn update_service(store: &Store, rng: &Rng) -> Option<Write> {
    let service = one_of(store.services(), rng)?;
    let (rebalance, promote) = rng.of(&[(true, false), (false, true)]);
    let (service_id, version) = (service.id.clone(), service.version());
    let request =
        UpdateServiceRequest { service_id, version, rebalance, promote, ..<_>::default() };
    Some(Write::UpdateService(request))
}

fn join(store: &Store, rng: &Rng) -> Option<Write> {
    let token = store.cluster()?.root_ca.as_ref()?.tokens.as_ref()?.worker.clone();
    Some(Write::Join(JoinRequest { token, ..super::daemon::join_request(rng.of(&[98, 99])) }))
}

fn renew(store: &Store, rng: &Rng) -> Option<Write> {
    let node_id = one_of(store.nodes(), rng)?.id.clone();
    Some(Write::Renew(RenewWrite { node_id, ..RenewWrite::default() }))
}

fn network(store: &Store, _: &Rng) -> Option<Write> {
    store.cluster()?;
    let (name, subnet) = ("open".to_owned(), "10.9.0.0/26".to_owned());
    Some(match store.network_named(&name) {
        Some(_) => Write::RemoveNetwork(RemoveNetworkRequest { network_id: name }),
        None => {
            let spec = NetworkSpec { name, subnet, attachable: true, ..NetworkSpec::default() };
            Write::CreateNetwork(CreateNetworkRequest { spec: Some(spec) })
        }
    })
}

fn attach(store: &Store, rng: &Rng) -> Option<Write> {
    let networks = vec![NetworkAttachmentConfig { target: "open".into(), ..<_>::default() }];
    let spec = TaskSpec { attached_container: "c".repeat(64), networks, ..TaskSpec::default() };
    let request = AttachRequest { name: "box".into(), spec: Some(spec.into()), ..<_>::default() };
    let node_id = one_of(store.nodes(), rng)?.id.clone();
    Some(Write::Attach(AttachWrite { node_id, request: Some(request) }))
}

fn relabelled(name: &str, rng: &Rng) -> FileSpec {
    let labels = [("l".to_owned(), rng.below(9).to_string())].into();
    FileSpec { name: name.into(), labels, ..FileSpec::default() }
}

fn update_secret(store: &Store, rng: &Rng) -> Option<Write> {
    let secret = store.secrets().next()?;
    let (secret_id, spec) = (secret.id.clone(), Some(relabelled(secret.name(), rng)));
    Some(Write::UpdateSecret(UpdateSecretRequest { secret_id, version: secret.version(), spec }))
}

fn config(store: &Store, rng: &Rng) -> Option<Write> {
    store.cluster()?;
    let spec = relabelled("conf", rng);
    let Some(config) = store.configs().next() else {
        let spec = Some(FileSpec { data: "data".into(), ..spec });
        return Some(Write::CreateConfig(CreateConfigRequest { spec }));
    };
    let (config_id, version) = (config.id.clone(), config.version());
    Some(match rng.below(2) {
        0 => Write::RemoveConfig(RemoveConfigRequest { config_id }),
        _ => Write::UpdateConfig(UpdateConfigRequest { config_id, version, spec: Some(spec) }),
    })
}

fn address(store: &Store, rng: &Rng) -> Option<Write> {
    store.cluster()?;
    let (name, ips) = ("front".to_owned(), vec!["192.0.2.80".to_owned()]);
    let spec = Some(AddressSpec { name: name.clone(), ips, ..AddressSpec::default() });
    Some(match rng.below(2) {
        0 => Write::RemoveAddress(RemoveAddressRequest { address_id: name }),
        _ => Write::CreateAddress(CreateAddressRequest { spec }),
    })
}

fn deny(store: &Store, rng: &Rng) -> Option<Write> {
    store.cluster()?;
    let add = vec![format!("203.0.113.{}", rng.below(256))];
    Some(Write::UpdateDenyList(UpdateDenyListRequest { add, ..<_>::default() }))
}

fn drain_task(store: &Store, rng: &Rng) -> Option<Write> {
    let task_id = one_of(store.tasks(), rng)?.id.clone();
    Some(Write::UpdateTask(UpdateTaskRequest { task_id, drained: rng.below(2) == 0 }))
}

fn update_slot(store: &Store, rng: &Rng) -> Option<Write> {
    let task = one_of(store.tasks(), rng)?;
    let actions = [SlotAction::Start, SlotAction::Start, SlotAction::Stop, SlotAction::Restart];
    Some(Write::UpdateSlot(UpdateSlotRequest {
        service_id: task.service_id.clone(),
        slot: task.slot,
        action: rng.of(&actions).into(),
        force: rng.one_in(2),
    }))
}
