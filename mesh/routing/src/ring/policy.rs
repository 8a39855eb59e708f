//! Load-balancing policy: what makes the tasks' shares of a ring uneven.
//!
//! Each rule moves a slot only to one task that is fixed for that slot, and back. So a small change
//! of a weight, a budget or a share moves few slots.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::balancing::{BUDGET_UNIT, DEFAULT_WEIGHT, SLOW_START_STEPS, WHOLE};
use shoal_datapath::abi::RING_SIZE;

use super::external::ExternalShare;
use super::hash::mix;

/// A service's policy at one node, by backend number. The default treats all alike.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Those that differ from [`DEFAULT_WEIGHT`].
    pub weights: BTreeMap<u32, u32>,
    /// The steps of a slow start that are still to come.
    pub cold: BTreeMap<u32, u32>,
    /// Backends that run beside the one of their place.
    pub canaries: BTreeSet<u32>,
    /// What these get together, in parts of [`WHOLE`].
    pub canary_share: u32,
    /// The backends that this node prefers.
    pub near: BTreeSet<u32>,
    /// The share of slots that it may keep there, in [`BUDGET_UNIT`]s of their share of weights.
    pub local_budget: u32,
    /// The backends that stand for external ones.
    pub forwarders: BTreeSet<u32>,
    /// What those external backends get.
    pub external: Vec<ExternalShare>,
    /// The percentage of its share that a backend gets, where its open connections change that.
    pub load: BTreeMap<u32, u32>,
    /// The backends whose SYNs get a cookie.
    pub cookies: BTreeSet<u32>,
}

/// What a slot's random numbers are for.
#[derive(Clone, Copy)]
enum Rule {
    Weight = 1,
    Canary,
    Locality,
    SlowStart,
    /// The first of several.
    Partner,
}

/// Tries to find a partner that is not the slot's own place. With two places, each fails by half.
const PARTNER_DRAWS: u64 = 16;

/// A policy, applied to one ring.
pub(super) struct Rules<'a> {
    policy: &'a Policy,
    /// By slot, the index of its place.
    homes: &'a [usize],
    seed: u64,
    /// By index of a place. Empty if there are no weights.
    weights: Vec<f64>,
    /// The difference of two weights at which all slots of the pair go to the heavier place.
    span: f64,
    near: Vec<(u32, f64)>,
    /// As `span`, among those.
    near_span: f64,
    /// The share of the other slots that go to those.
    kept: f64,
    /// The steps that the task has taken which is furthest in its slow start.
    warmest: u32,
}

impl Policy {
    fn weight(&self, backend: u32) -> f64 {
        self.weights.get(&backend).copied().unwrap_or(DEFAULT_WEIGHT).into()
    }

    /// In the unit of [`ExternalShare::weight`].
    pub(super) fn warm_weight(&self, backend: u32) -> f64 {
        self.weight(backend) * f64::from(self.warmth(backend))
    }

    pub(crate) fn warmth(&self, backend: u32) -> u32 {
        SLOW_START_STEPS.saturating_sub(self.cold.get(&backend).copied().unwrap_or(0)).max(1)
    }
}

impl<'a> Rules<'a> {
    /// * `holders` - by index of a place, its active backend.
    /// * `serving` - all active backends but canaries, also those that a newer one replaces.
    pub(super) fn of(
        policy: &'a Policy,
        homes: &'a [usize],
        holders: &[u32],
        serving: &BTreeSet<u32>,
        seed: u64,
    ) -> Self {
        let weigh = |backend: &u32| policy.weight(*backend);
        let is_weighted = !policy.weights.is_empty() && holders.len() > 1;
        let weights: Vec<f64> = holders.iter().filter(|_| is_weighted).map(weigh).collect();
        let active = holders.iter().copied();
        let near = active.clone().filter(|backend| policy.near.contains(backend));
        let near: Vec<_> = near.map(|backend| (backend, policy.weight(backend))).collect();
        let near_weight: f64 = near.iter().map(|(_, weight)| weight).sum();
        let capacity = near_weight / active.map(|backend| policy.weight(backend)).sum::<f64>();
        Self {
            policy,
            homes,
            seed,
            span: weights.iter().sum::<f64>() / (holders.len() as f64 - 1.0),
            weights,
            near_span: near_weight / (near.len() as f64 - 1.0),
            near,
            kept: capacity * f64::from(policy.local_budget) / f64::from(BUDGET_UNIT),
            warmest: serving.iter().map(|backend| policy.warmth(*backend)).max().unwrap_or(1),
        }
    }

    /// A slot's place by the weights.
    ///
    /// Each slot has a *home* and a *partner*. It goes to the partner with a probability that grows
    /// with the difference of their weights, so that each place's share follows its weight.
    pub(super) fn weighted(&self, slot: usize) -> usize {
        let home = self.homes[slot];
        let Some(partner) = self.partner(slot) else { return home };
        let pull = (self.weights[partner] - self.weights[home]) / self.span;
        if self.fraction(slot, Rule::Weight) < pull { partner } else { home }
    }

    /// The home of a random other slot: when a place is added, few slots get another partner.
    fn partner(&self, slot: usize) -> Option<usize> {
        let (parts, first) = (self.parts(), Rule::Partner as u64);
        let draws = if self.weights.is_empty() { 0 } else { PARTNER_DRAWS };
        let other = |draw| {
            let whole = usize::try_from(self.hash(slot, draw) % RING_SIZE as u64).unwrap_or(0);
            self.homes[whole * parts + slot % parts]
        };
        (first..first + draws).map(other).find(|place| *place != self.homes[slot])
    }

    /// The slots that canaries get, out of those of their own places.
    ///
    /// * `canary_of` - the active canary of a slot's place.
    pub(super) fn canary_slots(
        &self,
        canary_of: impl Fn(usize) -> Option<u32>,
    ) -> BTreeMap<usize, u32> {
        let all = (0..self.homes.len()).filter(|_| !self.policy.canaries.is_empty());
        let mut slots: Vec<_> = all.filter_map(|slot| Some((slot, canary_of(slot)?))).collect();
        slots.sort_by_key(|(slot, _)| self.hash(*slot, Rule::Canary as u64));
        let share = self.homes.len() * self.policy.canary_share as usize;
        slots.into_iter().take(share.div_ceil(WHOLE as usize)).collect()
    }

    /// The nearby backend that takes a slot from this one, or this one.
    pub(super) fn nearer(&self, slot: usize, backend: u32) -> u32 {
        if self.near.is_empty()
            || self.policy.near.contains(&backend)
            || self.fraction(slot, Rule::Locality) >= self.kept
        {
            return backend;
        }
        // The first two by rendezvous hashing are a pair, as home and partner are.
        let hash = self.hash(slot, Rule::Locality as u64);
        let first = |but: u32| {
            let others = self.near.iter().filter(|(near, _)| *near != but);
            others.max_by_key(|(near, _)| mix(hash ^ u64::from(*near))).copied()
        };
        let Some((home, own)) = first(0) else { return backend };
        let second = (!self.weights.is_empty()).then(|| first(home)).flatten();
        let pulls = |(_, weight): &(u32, f64)| {
            self.fraction(slot, Rule::Weight) < (weight - own) / self.near_span
        };
        second.filter(pulls).map_or(home, |(partner, _)| partner)
    }

    /// Whether a backend's slow start has reached a slot. Where all tasks are new, none waits.
    pub(super) fn is_warm_for(&self, slot: usize, backend: u32) -> bool {
        self.policy.cold.is_empty()
            || self.fraction(slot, Rule::SlowStart) * f64::from(self.warmest)
                < self.policy.warmth(backend).into()
    }

    fn parts(&self) -> usize {
        self.homes.len() / RING_SIZE
    }

    /// The same for all parts of a slot, so that it stays when the ring changes its size.
    fn hash(&self, slot: usize, rule: u64) -> u64 {
        mix(self.seed ^ (rule << 32 | (slot / self.parts()) as u64))
    }

    fn fraction(&self, slot: usize, rule: Rule) -> f64 {
        fraction(self.hash(slot, rule as u64))
    }
}

/// From 0 up to 1.
fn fraction(hash: u64) -> f64 {
    (hash >> 32) as f64 / (1_u64 << 32) as f64
}
