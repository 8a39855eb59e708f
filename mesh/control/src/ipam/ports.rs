//! Published ports: checks what a service wants, and chooses what it leaves open.
//!
//! * In ingress mode every node answers on the port, so only one service can have it.
//! * In host mode only the nodes of the service's tasks answer. Services may share the port, and
//!   the scheduler keeps their tasks on different nodes.
//! * A port is never published in both modes.
//! * A port on one address conflicts only with the same on that address. There it wins over one
//!   that is published on all.
//!
//! A port that the spec leaves open is chosen here for ingress mode, and by the scheduler, for each
//! task, in host mode.
//!
//! Source: `SwarmKit`, manager/controlapi/service.go, `checkPortConflicts`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use shoal_api::limits::MOST_BOUND_PORTS;
use shoal_api::{Node, PortConfig, Protocol, Service, single_ports};

use crate::draft::Draft;
use crate::encryption::reserved_ports;
use crate::ipam::allocator::{cursors, move_cursors};
use crate::ipam::taken_numbers::next_free;
use crate::refusal::Refusal;
use crate::store::{Claim, Store};

/// The range that ports are chosen from when the spec names none.
pub(crate) const DYNAMIC_PORTS: RangeInclusive<u32> = 30_000..=32_767;

/// Protocol, by its protobuf number, and port.
type Key = (i32, u32);

/// The ports of a service, before they are taken.
#[derive(Debug)]
pub(crate) struct Chosen {
    /// All ports in ingress mode have a number.
    pub(crate) ports: Vec<PortConfig>,
    last: Option<u32>,
}

/// Checks the ports that a service wants, and chooses numbers where it names none.
///
/// * `id` - of the service, whose own ports are free to it; empty for a new service.
/// * `given` - the ports that the service has now. A port without a number keeps the one it was
///   given.
///
/// The ports of a service that is being removed are free.
pub(crate) fn choose(
    store: &Store,
    id: &str,
    requested: &[PortConfig],
    given: &[PortConfig],
) -> Result<Chosen, Refusal> {
    let mut chosen = Chosen { ports: requested.to_vec(), last: None };
    if requested.is_empty() {
        return Ok(chosen);
    }
    check_bound_count(store, requested, given)?;
    let taken = TakenPorts::of(store, id, requested);
    let mut named = single_ports(requested).filter(|port| port.published_port != 0);
    named.try_for_each(|port| taken.check(&port))?;
    for index in 0..requested.len() {
        let port = chosen.ports[index];
        if port.published_port != 0 || port.is_host() {
            continue;
        }
        let with = |published_port| PortConfig { published_port, ..port };
        let free = |number| {
            let is_chosen =
                |it: &PortConfig| it.protocol == port.protocol && it.is_published_as(number);
            // Nobody has asked for one port to win over another.
            let is_shared = store.publisher(port.protocol, number).is_some_and(|other| {
                other != id && store.service(other).is_some_and(|it| !it.pending_delete)
            });
            let everywhere = PortConfig { host_ip: None, ..with(number) };
            !is_shared && taken.check(&everywhere).is_ok() && !chosen.ports.iter().any(is_chosen)
        };
        let alike = |old: &&PortConfig| {
            !old.is_host()
                && (old.protocol, old.target_port) == (port.protocol, port.target_port)
                && free(old.published_port)
        };
        let kept = given.iter().find(alike).map(|old| old.published_port);
        let last = chosen.last.unwrap_or_else(|| cursors(store).port);
        let fresh = || next_free(last, *DYNAMIC_PORTS.start(), *DYNAMIC_PORTS.end(), free);
        let number = kept.or_else(fresh).ok_or_else(|| Refusal::NoPortFree {
            first: *DYNAMIC_PORTS.start(),
            last: *DYNAMIC_PORTS.end(),
            protocol: port.protocol().word(),
        })?;
        if kept.is_none() {
            chosen.last = Some(number);
        }
        chosen.ports[index] = with(number);
    }
    Ok(chosen)
}

/// Checks that the nodes' table has room for a service's additional ports on one address.
fn check_bound_count(
    store: &Store,
    requested: &[PortConfig],
    given: &[PortConfig],
) -> Result<(), Refusal> {
    let count = |ports: &[PortConfig]| -> usize {
        ports.iter().filter(|it| it.host_ip.is_some()).map(|it| it.ports() as usize).sum()
    };
    let added = count(requested).saturating_sub(count(given));
    let held = store.services().filter(|it| !it.pending_delete).map(|it| count(&it.ports));
    if added > 0 && added + held.sum::<usize>() > MOST_BOUND_PORTS {
        let what = "ports that are published on one address";
        return Err(Refusal::TooMany { what, most: MOST_BOUND_PORTS });
    }
    Ok(())
}

/// The cluster's health port; 0 if it has none.
pub(crate) fn health_port(store: &Store) -> u32 {
    store.cluster().and_then(|cluster| cluster.spec.as_ref()).map_or(0, |spec| spec.health_port)
}

/// Checks that no service and no manager has the port that is to be the health port.
pub(crate) fn check_health_port(store: &Store, port: u32) -> Result<(), Refusal> {
    if port == 0 || port == health_port(store) {
        return Ok(());
    }
    let is_it = |it: &PortConfig| it.protocol() == Protocol::Tcp && it.is_published_as(port);
    let mut services = store.services().filter(|service| !service.pending_delete);
    let service = services.find(|service| service.ports.iter().any(is_it));
    let service = service.map(|it| format!("published by service '{}'", it.name()));
    let node = store.nodes().find(|node| node.manager_port() == Some(port));
    let node = node.map(|it| format!("the manager port of node {}", it.hostname()));
    service.or(node).map_or(Ok(()), |user| Err(Refusal::HealthPortTaken { port, user }))
}

impl Chosen {
    /// Takes the ports away from services that are being removed, and stores which one was chosen
    /// last.
    pub(crate) fn take_over(self, draft: &mut Draft<'_>, id: &str) -> Vec<PortConfig> {
        for port in self.ports.iter().filter(|port| !port.is_host()) {
            let claims = port.each().map(|it| Claim::Port(it.protocol, it.published_port, it.ip()));
            let holders = claims.filter_map(|claim| draft.holder(&claim).map(str::to_owned));
            let others: BTreeSet<String> = holders.filter(|holder| *holder != id).collect();
            for holder in others {
                let Some(service) = draft.service(&holder) else { continue };
                let mut service = Service::clone(service);
                let left = |held: PortConfig| match held.is_host() {
                    true => vec![held],
                    false => held.without(port).collect(),
                };
                service.ports = service.ports.into_iter().flat_map(left).collect();
                draft.put(service);
            }
        }
        if let Some(last) = self.last {
            move_cursors(draft, |cursors| cursors.port = last);
        }
        self.ports
    }
}

/// The ports that a service cannot have, and who has them.
struct TakenPorts<'s> {
    store: &'s Store,
    id: &'s str,
    /// Ports of the nodes themselves: what each is for, and on which node.
    own: BTreeMap<Key, (&'static str, &'s Node)>,
    /// Ports in host mode, each with one service that has it.
    host: BTreeMap<Key, &'s Service>,
}

impl<'s> TakenPorts<'s> {
    /// Reads all nodes and services. Tasks are read only where the scheduler chose their ports.
    fn of(store: &'s Store, id: &'s str, requested: &[PortConfig]) -> Self {
        let mut taken = Self { store, id, own: BTreeMap::new(), host: BTreeMap::new() };
        if requested.iter().all(PortConfig::is_host) {
            return taken;
        }
        for node in store.nodes() {
            if let Some(port) = node.manager_port() {
                taken.own.entry((Protocol::Tcp.into(), port)).or_insert(("manager", &**node));
            }
            let data_path = (Protocol::Udp.into(), node.data_path_port());
            taken.own.entry(data_path).or_insert(("data path", &**node));
        }
        for service in store.services().filter(|service| !service.pending_delete) {
            let host = || service.ports.iter().filter(|port| port.is_host());
            if service.id != id {
                let named = host().filter(|port| port.published_port != 0);
                let singles = named.flat_map(|port| port.each());
                taken.host.extend(singles.map(|port| (key_of(&port), &**service)));
            }
            if host().any(|port| port.published_port == 0) {
                let tasks = store.tasks_of_service(&service.id);
                let live = tasks.filter(|task| !task.state().is_terminal());
                let ports = live.flat_map(|task| &task.ports).filter(|port| port.is_host());
                let singles = ports.flat_map(|port| port.each());
                taken.host.extend(singles.map(|port| (key_of(&port), &**service)));
            }
        }
        taken
    }

    fn check(&self, port: &PortConfig) -> Result<(), Refusal> {
        let key = key_of(port);
        let number = port.published_port;
        let refused = |service: &Service, mode| Refusal::PortTaken {
            port: number,
            service: service.name().to_owned(),
            id: service.id.clone(),
            mode,
        };
        let everywhere = match port.protocol() {
            Protocol::Tcp => (number == health_port(self.store)).then_some("health"),
            Protocol::Udp => {
                reserved_ports(self.store).filter(|it| it.contains(&number)).map(|_| "WireGuard")
            }
        };
        if let Some(what) = everywhere {
            let node = self.store.nodes().next().map_or("", |node| node.hostname()).to_owned();
            return Err(Refusal::PortReserved {
                port: number,
                protocol: port.protocol().word(),
                what,
                node,
            });
        }
        // In host mode the scheduler avoids the nodes that use the port themselves.
        if let Some((what, node)) = self.own.get(&key).filter(|_| !port.is_host()) {
            return Err(Refusal::PortReserved {
                port: number,
                protocol: port.protocol().word(),
                what,
                node: node.hostname().to_owned(),
            });
        }
        let holder = self.store.holder(&Claim::Port(port.protocol, number, port.ip()));
        let holder = holder.filter(|holder| *holder != self.id);
        let holder = holder.and_then(|holder| self.store.service(holder));
        if let Some(service) = holder.filter(|service| !service.pending_delete) {
            return Err(refused(service, "an ingress port"));
        }
        match self.host.get(&key).filter(|_| !port.is_host() && port.host_ip.is_none()) {
            Some(service) => Err(refused(service, "a host-published port")),
            None => Ok(()),
        }
    }
}

fn key_of(port: &PortConfig) -> Key {
    (port.protocol, port.published_port)
}
