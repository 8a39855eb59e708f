//! The rings of a plan, and the policy that each gets at this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_api::balancing::{BUDGET_UNIT, DEFAULT_WEIGHT, weight_of};
use shoal_api::{Affinity, BackendState, Balancing, RouteNode};
use shoal_datapath::abi::{BACKENDS_MAX, Backend, Slot, ring_key};

use super::cached_ring::Moves;
use super::cached_ring::{Ring, Selection};
use super::state::State;
use super::tables::{Plan, is_same};
use crate::local_view::Condition;
use crate::ring::{self, Member, Policy};

/// What the assignments say of a service's ring, on any of its networks.
#[derive(Clone, Copy)]
pub(super) struct Assigned<'a> {
    pub(super) number: u16,
    pub(super) service_id: &'a str,
    pub(super) places: u64,
    pub(super) balancing: Option<&'a Balancing>,
    pub(super) members: &'a [Member],
    pub(super) selection: Selection,
}

impl State {
    /// Sets how much traffic this node may keep nearby, by service id. True if that is news.
    pub fn set_local_budgets(&mut self, budgets: BTreeMap<String, u32>) -> bool {
        std::mem::replace(&mut self.local_budgets, budgets) != self.local_budgets
    }

    /// Plans the ring of a virtual IP. Its clients never change their node, so it is a local one.
    pub(super) fn plan_overlay_ring(&mut self, plan: &mut Plan, assigned: Assigned<'_>) {
        let policy = self.local_policy(plan.node, assigned);
        self.plan_ring(plan, assigned.number.into(), assigned, policy);
    }

    /// Plans the rings of published ports.
    pub(super) fn plan_ingress_rings(&mut self, plan: &mut Plan, assigned: Assigned<'_>) {
        let [common, local] = [false, true].map(|is_local| ring_key(assigned.number, is_local));
        self.plan_ring(plan, common, assigned, self.policy(assigned));
        if assigned.selection.has_local_ring {
            // A new one takes over the common ring's connections, and so its owners as hints.
            let first = Ring::found(Arc::clone(&plan.rings[&common]));
            self.rings.entry(local).or_insert(first);
            self.plan_ring(plan, local, assigned, self.local_policy(plan.node, assigned));
        }
    }

    /// Lets the backends that get new flows keep their clients, if their service asks for that.
    pub(super) fn plan_affinity(&self, plan: &mut Plan, members: &BTreeMap<u32, Vec<Member>>) {
        for (number, service) in &self.services {
            let affinity = match service.affinity() {
                Affinity::None => continue,
                Affinity::UdpFlow => Backend::KEEPS_FLOWS,
                Affinity::ClientIp => {
                    let timeout = service.balancing.clone().unwrap_or_default().affinity_timeout();
                    let minutes = u16::try_from(timeout.as_secs().div_ceil(60)).unwrap_or(u16::MAX);
                    minutes.min(Backend::PASSES_CLIENTS - 1)
                }
            };
            let members = members.get(number).into_iter().flatten();
            if service.affinity() == Affinity::ClientIp {
                for member in members.clone() {
                    let backend = plan.backends.entry(member.number);
                    backend.and_modify(|it| it.affinity = Backend::PASSES_CLIENTS);
                }
            }
            // Canaries that stand in for all other tasks would keep far more than their share. But
            // a suspicion makes searches incomplete, and then they keep no new clients anyway.
            let has_stable = members.clone().any(|member| {
                let stable = self.backends.get(&member.number).filter(|backend| !backend.canary);
                stable.is_some_and(|it| it.state() == BackendState::Active)
            });
            let active = members.filter(|member| member.state == BackendState::Active);
            let active = active.filter_map(|member| self.backends.get(&member.number));
            for backend in active.filter(|_| has_stable) {
                plan.backends.entry(backend.number).and_modify(|it| it.affinity = affinity);
            }
        }
    }

    /// The policy that all nodes share.
    fn policy(&self, assigned: Assigned<'_>) -> Policy {
        let mut policy = Policy::default();
        for backend in assigned.members.iter().filter_map(|it| self.backends.get(&it.number)) {
            let weight = self.nodes.get(&backend.node).map(|node| weight_of(&node.labels));
            let weight = weight.filter(|weight| *weight != DEFAULT_WEIGHT);
            policy.weights.extend(weight.map(|weight| (backend.number, weight)));
            let cold = match self.local_view.backends.get(&backend.number) {
                Some(Condition::Recovering(cold)) => backend.cold.max((*cold).into()),
                _ => backend.cold,
            };
            policy.cold.extend((cold != 0).then_some((backend.number, cold)));
            policy.canaries.extend(backend.canary.then_some(backend.number));
            // Without a manager, nobody would take a shift back.
            if backend.load_percent != 0 && !self.local_view.is_alone {
                policy.load.insert(backend.number, backend.load_percent);
            }
        }
        policy.canary_share = assigned.balancing.map_or(0, |it| it.canary);
        policy
    }

    /// The same with what this node prefers.
    fn local_policy(&self, own: u16, assigned: Assigned<'_>) -> Policy {
        let policy = self.policy(assigned);
        let zone_of = |number: u32| {
            let RouteNode { node_id, labels, .. } = self.nodes.get(&number)?;
            assigned.balancing?.zone(node_id, labels)
        };
        let Some(zone) = zone_of(own.into()) else { return policy };
        let is_near = |number: &u32| {
            self.backends.get(number).is_some_and(|backend| zone_of(backend.node) == Some(zone))
        };
        // Until the leader has said otherwise, all nodes are taken to get the same load.
        let even = || {
            let near = self.nodes.keys().filter(|number| zone_of(**number) == Some(zone)).count();
            let budget = (self.nodes.len() * BUDGET_UNIT as usize).div_ceil(near.max(1));
            u32::try_from(budget).unwrap_or(u32::MAX)
        };
        Policy {
            near: assigned.members.iter().map(|member| member.number).filter(is_near).collect(),
            local_budget: self.local_budgets.get(assigned.service_id).copied().unwrap_or_else(even),
            ..policy
        }
    }

    /// Computes a ring only if its members or its policy have changed since the last plan.
    fn plan_ring(&mut self, plan: &mut Plan, key: u32, assigned: Assigned<'_>, mut policy: Policy) {
        // Limits the work if an assignment contains a wrong number.
        let places = assigned.places.min(BACKENDS_MAX.into());
        let mut members = assigned.members.to_vec();
        ring::activate_last_resort(&mut members);
        self.plan_external(&mut policy, plan.node, &members, assigned.balancing);
        if let Some(cookies) = plan.cookies.get(&assigned.number) {
            let backends = members.iter().filter_map(|it| self.backends.get(&it.number));
            // A forwarder needs the zero window, and a task would never open it.
            let backends = backends.filter(|it| {
                it.gets_cookies && it.external_backend.is_empty() == (cookies.holds_data == 0)
            });
            policy.cookies = backends.map(|it| it.number).collect();
            // A sticky client may be kept by any task, whichever owns its slot.
            if assigned.selection.is_by_client && policy.cookies.len() < members.len() {
                policy.cookies.clear();
            }
        }
        // Backend numbers are reused. A number that belongs to another task now did not own any
        // slots before.
        let is_other = |number: &u32| {
            let (before, now) = (self.named.get(number), plan.backends.get(number));
            before.is_some_and(|before| !now.is_some_and(|now| is_same(before, now)))
        };
        let others: BTreeSet<u32> = members.iter().map(|it| it.number).filter(is_other).collect();
        let held = self.rings.get(&key);
        let selection = Some(assigned.selection);
        let stands = |held: &&Ring| {
            (held.places, &held.members, &held.policy) == (places, &members, &policy)
                && held.selection == selection
                && others.is_empty()
        };
        if let Some(held) = held.filter(stands) {
            plan.rings.insert(key, Arc::clone(&held.slots));
            return;
        }
        let before = held.map(|held| without(&held.slots, &others));
        let before = before.as_ref().map(|ring| ring.as_slice());
        // The only seed is the service's number, so that all nodes compute the same ring, but two
        // services with the same backends have different ones.
        let seed = ring::mix(assigned.number.into());
        let mut slots = ring::next(before, &members, places, &policy, seed);
        let is_alike = held.is_some_and(|held| held.selection.or(selection) == selection);
        let has_moved =
            ring::mark_moved(&mut slots, before.filter(|_| is_alike).unwrap_or_default());
        let moves = held.filter(|_| !has_moved).map_or(Moves::New, |held| held.moves);
        let slots = Arc::new(slots);
        plan.rings.insert(key, Arc::clone(&slots));
        self.rings.insert(key, Ring { places, members, policy, selection, moves, slots });
    }
}

/// The ring without these backend numbers.
fn without(ring: &Arc<Vec<Slot>>, others: &BTreeSet<u32>) -> Arc<Vec<Slot>> {
    if others.is_empty() {
        return Arc::clone(ring);
    }
    let known = |number: u32| if others.contains(&number) { 0 } else { number };
    let slots = ring.iter().map(|slot| {
        Slot::new(known(slot.backend()), slot.previous_owners().map(known))
            .with(slot.0 & Slot::MOVED)
    });
    Arc::new(slots.collect())
}
