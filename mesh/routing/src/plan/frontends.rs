//! Frontends: the published ports of services, on all addresses or on one, and of tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use shoal_api::{Affinity, BackendState, RouteService, single_ports};
use shoal_datapath::abi::{
    BOUND_MAX, BY_CLIENT_ADDRESS, BoundKey, Frontend, HAS_BOUND, HAS_LOCAL_RING, REFUSES_NEW,
};

use super::floating_ports::local_first;
use super::state::State;
use super::tables::Plan;
use super::tables::numbers;
use super::{Assigned, Problem, Selection};
use crate::keys::address_bytes;
use crate::local_view::Condition;
use crate::ring::{self, Member};

impl State {
    pub(super) fn plan_frontends(&mut self, plan: &mut Plan, members: &BTreeMap<u32, Vec<Member>>) {
        let (services, mut local) = (take(&mut self.services), BTreeSet::new());
        let (mut floating_ports, mut floating) = (self.floating_ports(), Vec::new());
        for (number, service) in &services {
            let Some(number) = u16::try_from(*number).ok().filter(|number| *number != 0) else {
                let name = service.name.clone();
                self.problems.push(Problem::Service { number: *number, name });
                continue;
            };
            self.plan_screening(plan, number, service);
            let members = members.get(&u32::from(number));
            let any = self.plan_ports(plan, number, service);
            let ports = floating_ports.remove(&number.into()).unwrap_or_default();
            let Some(members) = members.filter(|_| any || !ports.is_empty()) else { continue };
            let members = if any { members } else { &local_first(plan, members) };
            let frontend = self.frontend_of(number, service);
            floating.extend(
                ports
                    .into_iter()
                    .map(|(key, target_port)| (key, Frontend { target_port, ..frontend })),
            );
            let RouteService { service_id, places, balancing, .. } = service;
            let (places, balancing) = (*places, balancing.as_ref());
            let selection = Selection {
                is_by_client: service.affinity() == Affinity::ClientIp,
                has_local_ring: balancing.is_some_and(|it| !it.prefer.is_empty()),
            };
            let assigned = Assigned { number, service_id, places, balancing, members, selection };
            self.plan_ingress_rings(plan, assigned);
            local.extend(selection.has_local_ring.then_some(number));
        }
        // Last: a port that is published on the IP, or on all addresses, wins.
        floating.retain(|(key, _)| !plan.frontends.contains_key(&key.index));
        for (key, frontend) in floating {
            if plan.bound.len() == BOUND_MAX as usize {
                let name = services[&frontend.service.into()].name.clone();
                self.problems.push(Problem::TooManyBound { name });
                break;
            }
            plan.bound.entry(key).or_insert(frontend);
        }
        let frontends = plan.frontends.values_mut().chain(plan.bound.values_mut());
        for frontend in frontends.filter(|frontend| local.contains(&frontend.service)) {
            frontend.flags |= HAS_LOCAL_RING;
        }
        self.services = services;
    }

    /// What the frontends of a service's ring have in common.
    fn frontend_of(&self, number: u16, service: &RouteService) -> Frontend {
        let affine = if service.affinity() == Affinity::ClientIp { BY_CLIENT_ADDRESS } else { 0 };
        Frontend { service: number, flags: affine | self.screening(service), ..Frontend::default() }
    }

    /// Plans a service's frontends. Returns whether there are any.
    ///
    /// They stay while it has no task, without a ring, so that the programs refuse its clients. The
    /// host's firewall would drop them, or another service on all addresses would get them.
    fn plan_ports(&mut self, plan: &mut Plan, number: u16, service: &RouteService) -> bool {
        let mut any = false;
        let frontend = self.frontend_of(number, service);
        let ports = single_ports(&service.ports).chain(single_ports(&service.bound_ports));
        for port in ports.filter(|port| !port.is_host()) {
            let name = || service.name.clone();
            let Some((index, target_port)) = numbers(&port) else {
                self.problems.push(Problem::Port {
                    name: name(),
                    published: port.published_port,
                    target: port.target_port,
                    protocol: port.protocol,
                });
                continue;
            };
            let frontend = Frontend { target_port, ..frontend };
            let held = match port.ip() {
                None => *plan.frontends.entry(index).or_insert(frontend),
                Some(_) if plan.bound.len() == BOUND_MAX as usize => {
                    self.problems.push(Problem::TooManyBound { name: name() });
                    break;
                }
                Some(ip) => {
                    let key = BoundKey { index, pad: 0, address: address_bytes(ip) };
                    *plan.bound.entry(key).or_insert(frontend)
                }
            };
            any |= held == frontend;
            if held != frontend {
                let (port, owner) = (port.published_port, held.service);
                self.problems.push(Problem::PortTaken { name: name(), port, owner });
            }
        }
        any
    }

    /// Plans the ports in host mode of this node's tasks. Managers give each port to one task at a
    /// time. While a task is replaced, two may have the port: then the one that takes new
    /// connections gets it, or else the newer one.
    pub(super) fn plan_host_ports(&mut self, plan: &mut Plan) {
        let mut holders: BTreeMap<u32, (bool, Frontend)> = BTreeMap::new();
        for (number, backend) in &self.backends {
            let planned = plan.backends.get(number);
            let Some(planned) =
                planned.filter(|planned| planned.node == plan.node && planned.service != 0)
            else {
                continue;
            };
            let active = backend.state() == BackendState::Active;
            let has_ended = self.local_view.backends.get(number) == Some(&Condition::Ended);
            let flags =
                self.services.get(&planned.service.into()).map_or(0, |it| self.screening(it))
                    | if has_ended { REFUSES_NEW } else { 0 };
            for port in single_ports(&backend.host_ports) {
                let Some((key, target_port)) = numbers(&port) else {
                    self.problems.push(Problem::HostPort {
                        task_id: backend.task_id.clone(),
                        published: port.published_port,
                        target: port.target_port,
                        protocol: port.protocol,
                    });
                    continue;
                };
                let frontend =
                    Frontend { service: planned.service, target_port, backend: *number, flags };
                let holder = holders.entry(key).or_insert((active, frontend));
                let wins = match (active, holder.0) {
                    (true, false) => true,
                    (false, true) => false,
                    _ => ring::is_later(*number, holder.1.backend),
                };
                if wins {
                    *holder = (active, frontend);
                }
            }
        }
        for (key, (_, frontend)) in holders {
            plan.frontends.entry(key).or_insert(frontend);
        }
    }
}

/// Has the programs look for ports on one address. All other frontends must be planned.
pub(super) fn mark_bound(plan: &mut Plan) {
    for key in plan.bound.keys() {
        plan.frontends.entry(key.index).or_insert(Frontend::ONLY_BOUND).flags |= HAS_BOUND;
    }
}
