//! Overlay networks as users ask for them, and the virtual IP of a service on each.
//!
//! A network gets its subnet and number (VNI) when it is created. A subnet that the cluster chooses
//! overlaps with no other. A subnet that a user names may overlap with others as long as no service
//! is on both networks, since packets are told apart by the VNI and not by the address. IPv6
//! addresses follow from the IPv4 ones ([`shoal_api::ipv6_of`]), so for IPv6 a network only needs a
//! subnet.
//!
//! Source: `SwarmKit`, manager/controlapi/network.go.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnetwork::{Ipv4Network, Ipv6Network};
use shoal_api::id::IdSource;
use shoal_api::validate::{self, Invalid, InvalidNetwork};
use shoal_api::{
    CreateNetworkRequest, Network, NetworkSpec, Predefined, RemoveNetworkRequest, ServiceSpec,
    VNI_MAX, VNI_MIN, VirtualIp, encryption, ipv6_of,
};

use crate::answer::WriteAnswer;
use crate::draft::Draft;
use crate::encryption::check_ports;
use crate::id::digest64;
use crate::ipam::allocator::{cursors, move_cursors, number_rings};
use crate::ipam::pool::Subnet;
use crate::ipam::subnets::free_subnet;
use crate::ipam::taken_numbers::next_free;
use crate::refusal::Refusal;
use crate::store::{Claim, Store};

/// Length of a unique local prefix, and mask of its global id (RFC 4193, section 3.1).
const LOCAL_PREFIX: u8 = 64;
const GLOBAL_ID: u64 = (1 << 40) - 1;

pub(crate) fn create(
    draft: &mut Draft<'_>,
    ids: &mut IdSource,
    request: CreateNetworkRequest,
) -> Result<WriteAnswer, Refusal> {
    let mut spec = request.spec.ok_or(Refusal::Empty)?;
    // Clients use both versions of IP, so the ingress network always has IPv6.
    spec.ipv6 |= spec.ingress;
    validate::network_spec(&spec)?;
    validate::network_restrictions(&spec).map_err(Invalid::from)?;
    if let Some(ingress) = draft.ingress_network().filter(|_| spec.ingress) {
        return Err(Refusal::IngressNetworkExists { id: ingress.id.clone() });
    }
    if draft.holder(&Claim::NetworkName(spec.name.clone())).is_some() {
        return Err(Refusal::NetworkExists { name: spec.name });
    }
    let subnet = match spec.subnet.parse::<Ipv4Network>() {
        Ok(subnet) => subnet,
        Err(_) => free_subnet(draft)?,
    };
    let id = draft.fresh_id(ids);
    let subnet6 = spec.ipv6.then(|| match spec.subnet6.parse() {
        Ok(subnet) => subnet,
        Err(_) => local_subnet6(draft, &id),
    });
    let gateway = match spec.gateway.parse() {
        Ok(gateway) => gateway,
        Err(_) => subnet.nth(1).unwrap_or_else(|| subnet.network()),
    };
    check_gateway6(&spec, gateway, subnet6)?;
    let prefix = subnet.prefix();
    let cluster_spec = draft.cluster().and_then(|cluster| cluster.spec.as_ref());
    if let Some(cluster_spec) = cluster_spec.filter(|_| spec.is_encrypted()) {
        check_ports(draft, cluster_spec)?;
    }
    let vni = if spec.ingress { 0 } else { number(draft, spec.is_encrypted())? };
    draft.put(Network {
        id: id.clone(),
        spec: Some(spec),
        gateway: format!("{gateway}/{prefix}"),
        // The first search goes on after the usual gateway's address.
        last_address: 1,
        vni,
        subnet: subnet.to_string(),
        subnet6: subnet6.map(|subnet| subnet.to_string()).unwrap_or_default(),
        ..Network::default()
    });
    Ok(WriteAnswer::Network(id))
}

fn check_gateway6(
    spec: &NetworkSpec,
    gateway: Ipv4Addr,
    subnet6: Option<Ipv6Network>,
) -> Result<(), Refusal> {
    let Some(expected) = subnet6.map(|subnet| ipv6_of(subnet, gateway)) else { return Ok(()) };
    let text = spec.gateway6.clone();
    if text.is_empty() || text.parse() == Ok(expected) {
        return Ok(());
    }
    Err(Invalid::from(InvalidNetwork::Gateway6 { text, gateway, expected }).into())
}

/// A unique local IPv6 subnet. RFC 4193 wants a random one; a digest of the network's id takes the
/// place of chance, so that the same inputs give the same network.
pub(crate) fn local_subnet6(store: &Store, id: &str) -> Ipv6Network {
    let digest = digest64(id);
    let candidate = |turn: u64| {
        let global_id = digest.wrapping_add(turn) & GLOBAL_ID;
        let network = Ipv6Addr::from_bits(0xfd << 120 | u128::from(global_id) << 80);
        Ipv6Network::new(network, LOCAL_PREFIX).expect("IPv6 has a prefix of this length")
    };
    let is_free = |subnet: &Ipv6Network| {
        let mut others = store.networks().filter_map(|network| network.cidr6());
        others.all(|other| other.network() != subnet.network())
    };
    (0..).map(candidate).find(is_free).expect("there are more subnets than networks")
}

pub(crate) fn remove(
    draft: &mut Draft<'_>,
    request: &RemoveNetworkRequest,
) -> Result<WriteAnswer, Refusal> {
    if let Some(network) = Predefined::of(&request.network_id) {
        return Err(Refusal::PredefinedNetwork { name: network.name() });
    }
    let network = find(draft, &request.network_id)?.clone();
    check_unused(draft, &network)?;
    draft.remove(shoal_api::Kind::Network, &network.id);
    Ok(WriteAnswer::Removed)
}

fn check_unused(store: &Store, network: &Network) -> Result<(), Refusal> {
    let used = |by, user| Err(Refusal::NetworkInUse { name: network.name().to_owned(), by, user });
    let mut services = store.services().filter(|service| !service.pending_delete);
    let user = services.find(|service| match &service.spec {
        Some(_) if network.is_ingress() => !service.ports.is_empty(),
        Some(spec) => is_on(store, spec, network),
        None => false,
    });
    match user.map(|service| service.name().to_owned()) {
        Some(service) if network.is_ingress() => {
            return Err(Refusal::IngressNetworkInUse { service });
        }
        Some(service) => return used("service", service),
        None => {}
    }
    let mut tasks = store.tasks().filter(|task| !task.state().is_terminal());
    match tasks.find(|task| task.attachment(&network.id).is_some()) {
        Some(task) => used("task", task.id.clone()),
        None => Ok(()),
    }
}

fn is_on(store: &Store, spec: &ServiceSpec, network: &Network) -> bool {
    overlays(spec).filter_map(|target| store.network_named(target)).any(|it| it.id == network.id)
}

/// The ids or names of a service's networks that the store must have.
fn overlays(spec: &ServiceSpec) -> impl Iterator<Item = &String> {
    spec.networks().iter().filter(|it| !it.is_bridge()).map(|it| &it.target)
}

fn find<'s>(store: &'s Store, target: &str) -> Result<&'s Arc<Network>, Refusal> {
    let missing = || Refusal::NotFound { what: "network", id: target.to_owned() };
    store.network_named(target).ok_or_else(missing)
}

/// Tasks that publish ports have an address on the ingress network, so there must be one.
pub(crate) fn needs_ingress_network(store: &Store, spec: &ServiceSpec) -> Result<(), Refusal> {
    let needs = !spec.ports().is_empty() && spec.predefined_network().is_none();
    let missing = needs && store.ingress_network().is_none();
    if missing { Err(Refusal::NoIngressNetwork) } else { Ok(()) }
}

/// Chooses a VNI for a new overlay network. It tells the data plane whether to encrypt.
fn number(draft: &mut Draft<'_>, is_encrypted: bool) -> Result<u32, Refusal> {
    let (cursor, first, last) = match is_encrypted {
        true => (cursors(draft).encrypted_vni, encryption::VNI_MIN, VNI_MAX),
        false => (cursors(draft).vni, VNI_MIN, encryption::VNI_MIN - 1),
    };
    let free = |vni| draft.holder(&Claim::Vni(vni)).is_none();
    let vni = next_free(cursor, first, last, free)
        .ok_or(Refusal::Full { what: "networks", most: last - first + 1 })?;
    move_cursors(draft, |cursors| match is_encrypted {
        true => cursors.encrypted_vni = vni,
        false => cursors.vni = vni,
    });
    Ok(vni)
}

/// Whether a task on the `known` networks can be on one more, which its spec calls `target`.
pub(crate) fn check_beside(
    known: &[&Arc<Network>],
    network: &Network,
    target: &str,
) -> Result<(), Refusal> {
    if known.iter().any(|other| other.id == network.id) {
        return Err(Invalid::from(InvalidNetwork::Twice { target: target.to_owned() }).into());
    }
    let overlaps = |other: &&&Arc<Network>| {
        other.cidr().zip(network.cidr()).is_some_and(|(one, other)| one.overlaps(other))
    };
    if let Some(other) = known.iter().find(overlaps) {
        let (name, other) = (network.name().to_owned(), other.name().to_owned());
        return Err(Refusal::SubnetsOverlap { name, other });
    }
    Ok(())
}

/// Checks the networks of a service and chooses its virtual IP on each. The service keeps the
/// addresses that it has. New ones have no number yet.
fn choose(
    store: &Store,
    spec: &ServiceSpec,
    given: &[VirtualIp],
) -> Result<Vec<VirtualIp>, Refusal> {
    let mut known: Vec<&Arc<Network>> = Vec::new();
    let mut chosen = Vec::new();
    if spec.predefined_network().is_some() {
        return Ok(chosen);
    }
    for target in overlays(spec) {
        let network = find(store, target)?;
        if network.is_ingress() {
            return Err(Refusal::IngressNetworkNamed { name: network.name().to_owned() });
        }
        check_beside(&known, network, target)?;
        known.push(network);
        if spec.has_virtual_ips() {
            let kept = given.iter().find(|it| it.network_id == network.id);
            chosen.push(kept.cloned().map_or_else(|| virtual_ip(store, network), Ok)?);
        }
    }
    Ok(chosen)
}

/// As [`choose`], and also gives the new addresses their numbers. If that fails, nothing was
/// changed.
pub(crate) fn renew(
    draft: &mut Draft<'_>,
    spec: &ServiceSpec,
    given: &[VirtualIp],
) -> Result<Vec<VirtualIp>, Refusal> {
    let mut chosen = choose(draft, spec, given)?;
    let new = || chosen.iter().filter(|it| it.number == 0).count();
    let numbers = number_rings(draft, new())?;
    let new = chosen.iter_mut().filter(|it| it.number == 0);
    new.zip(numbers).for_each(|(it, number)| it.number = number);
    Ok(chosen)
}

fn virtual_ip(store: &Store, network: &Network) -> Result<VirtualIp, Refusal> {
    let subnet = Subnet::of(network);
    let found = subnet.as_ref().and_then(|it| it.next_free(store, network.last_address));
    let Some((subnet, offset)) = subnet.as_ref().zip(found) else {
        let cidr = subnet.map(|subnet| subnet.cidr().to_string()).unwrap_or_default();
        return Err(Refusal::NoAddressFree { name: network.name().to_owned(), subnet: cidr });
    };
    Ok(VirtualIp { network_id: network.id.clone(), address: subnet.text(offset), number: 0 })
}
