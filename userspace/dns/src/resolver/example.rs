//! A small network with names, for tests and fuzzing.

use shoal_api::assignment_change::Item;
use shoal_api::{
    AssignmentChange, Assignments, BackendNames, RouteBackend, RouteNetwork, RouteVirtualIp,
};
use shoal_routing::{Names, State};
use tokio::sync::watch;

/// The network's VNI.
pub(crate) const FRONT: u32 = 4096;

/// What is known of a network `front` with one service, which has an address of its own and two
/// tasks.
pub(crate) fn names(service: &str, internal: bool) -> watch::Receiver<Names> {
    make(service, RouteNetwork { internal, ..RouteNetwork::default() }, 2)
}

/// The same on a network with more to it.
#[cfg(test)]
pub(crate) fn names_in(service: &str, network: RouteNetwork) -> watch::Receiver<Names> {
    make(service, network, 2)
}

/// The same with more tasks.
#[cfg(test)]
pub(crate) fn many(service: &str, tasks: u32) -> watch::Receiver<Names> {
    make(service, RouteNetwork::default(), tasks)
}

fn make(service: &str, network: RouteNetwork, tasks: u32) -> watch::Receiver<Names> {
    let network = RouteNetwork { vni: FRONT, name: "front".into(), ..network };
    let (address, name) = ("10.1.0.9".to_owned(), service.to_owned());
    let virtual_ip = RouteVirtualIp { number: 7, vni: FRONT, address, name, ..<_>::default() };
    // Tasks have an address in the network's IPv6 subnet, if it has one.
    let subnet6 = network.subnet6.trim_end_matches("/64").to_owned();
    let backend = |number: u32| {
        let task = format!("{service}.{number}.id");
        let names =
            BackendNames { service: vec![service.to_owned()], task, ..BackendNames::default() };
        Item::Backend(RouteBackend {
            number,
            address: format!("10.1.0.{number}"),
            address6: subnet6.clone() + if subnet6.is_empty() { "" } else { "1" },
            vni: FRONT,
            service: 7,
            names: Some(names),
            ..RouteBackend::default()
        })
    };
    let items = [Item::Network(network), Item::VirtualIp(virtual_ip)].into_iter();
    let items = items.chain((1..=tasks).map(backend));
    let changes = items.map(|item| AssignmentChange { remove: false, item: Some(item) });
    let mut state = State::default();
    let assignments = Assignments { changes: changes.collect(), ..Assignments::default() };
    state.apply(&assignments).expect("they are the first");
    watch::channel(state.names().clone()).1
}
