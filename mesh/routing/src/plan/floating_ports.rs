//! Ports in host mode at floating IPs. There they lead to their service's ring, on every node, so
//! the holder need not run a task.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::{BackendState, PortConfig, single_ports};
use shoal_datapath::abi::BoundKey;

use super::frontends::numbers;
use super::{Plan, State};
use crate::keys::{address_bytes, is_private};
use crate::ring::Member;

/// By service number, each with its target port.
pub(super) type FloatingPorts = BTreeMap<u32, Vec<(BoundKey, u16)>>;

impl State {
    /// Services may share a port on different nodes. It goes to the one that runs on the nodes that
    /// may announce the IP. If several do, it stays with the holder's own task.
    pub(super) fn floating_ports(&self) -> FloatingPorts {
        let mut all = FloatingPorts::new();
        if self.addresses.is_empty() {
            return all;
        }
        let mut services = BTreeMap::<u32, (Vec<PortConfig>, BTreeSet<u32>)>::new();
        for backend in self.backends.values().filter(|it| !it.host_ports.is_empty()) {
            let (ports, nodes) = services.entry(backend.service).or_default();
            nodes.insert(backend.node);
            let new: Vec<_> = backend.host_ports.iter().filter(|it| !ports.contains(it)).collect();
            ports.extend(new);
        }
        for address in &self.addresses {
            let Some(spec) = &address.spec else { continue };
            let mut rivals = BTreeMap::<u32, BTreeMap<(bool, u32), u16>>::new();
            for (service, (ports, nodes)) in &services {
                let is_remote = !spec.constraints.is_empty()
                    && !address.nodes.iter().any(|node| nodes.contains(node));
                for (index, target) in single_ports(ports).filter_map(|port| numbers(&port)) {
                    rivals.entry(index).or_default().insert((is_remote, *service), target);
                }
            }
            for task in self.host_network_tasks.values() {
                for (index, _) in single_ports(&task.ports).filter_map(|port| numbers(&port)) {
                    rivals.remove(&index);
                }
            }
            for (index, mut rivals) in rivals {
                let Some(((is_remote, service), target)) = rivals.pop_first() else { continue };
                if rivals.keys().all(|(other, _)| *other != is_remote) {
                    let key = |ip| (BoundKey { index, pad: 0, address: address_bytes(ip) }, target);
                    // A service that is kept off the edge nodes is not meant for the Internet.
                    let ips = spec.parsed_ips().filter(|ip| !is_remote || is_private(*ip));
                    all.entry(service).or_default().extend(ips.map(key));
                }
            }
        }
        all
    }
}

/// Host mode is chosen to spare the hop between nodes, so a node with a task keeps its clients.
pub(super) fn local_first(plan: &Plan, members: &[Member]) -> Vec<Member> {
    let is_local =
        |it: &Member| plan.backends.get(&it.number).is_some_and(|it| it.node == plan.node);
    let is_active = |it: &Member| it.state == BackendState::Active;
    let mut members = members.to_vec();
    if members.iter().any(|it| is_local(it) && is_active(it)) {
        for member in members.iter_mut().filter(|it| !is_local(it) && is_active(it)) {
            member.state = BackendState::Draining;
        }
    }
    members
}
