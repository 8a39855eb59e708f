//! Which forwarder a node uses for each external backend.
//!
//! Its own, which saves a hop. If that fails its check or runs short of SNAT ports, or the node has
//! none, it uses another node's. So a backend is out only when no node reaches it.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::balancing::{DEFAULT_WEIGHT, SLOW_START_STEPS};
use shoal_api::{BackendState, Balancing};

use super::state::State;
use crate::local_view::{Condition, LocalView};
use crate::ring::{ExternalShare, Member, Policy, mix};

impl State {
    /// Lets a server's refusal of one node's check count for all its forwarders that do not pass
    /// theirs. One that only cannot tell, because it has timed out, drains or has lost its daemon,
    /// would otherwise be the last resort, and lead clients to that server.
    pub(super) fn share_refusals(&self, view: &mut LocalView) {
        let silent = BTreeSet::from_iter(view.silent().map(u32::from));
        let ended = view.backends.iter().filter(|(_, it)| **it == Condition::Ended);
        let refusing: BTreeSet<_> = ended
            .filter_map(|(number, _)| self.backends.get(number))
            // Nobody withdraws the last report of a node that has died.
            .filter(|it| !it.external_backend.is_empty() && !silent.contains(&it.node))
            .map(|it| (it.service, &it.external_backend))
            .collect();
        if refusing.is_empty() {
            return;
        }
        for (number, it) in &self.backends {
            let passes = it.ring_state() == BackendState::Active
                && view.backends.get(number) < Some(&Condition::NotReady)
                && !silent.contains(&it.node);
            if !passes && refusing.contains(&(it.service, &it.external_backend)) {
                view.backends.insert(*number, Condition::Ended);
            }
        }
    }

    /// Adds a ring's forwarders to its policy.
    pub(super) fn plan_external(
        &self,
        policy: &mut Policy,
        own: u16,
        members: &[Member],
        balancing: Option<&Balancing>,
    ) {
        let mut by_backend = BTreeMap::<&str, Vec<_>>::new();
        for member in members {
            let route =
                self.backends.get(&member.number).filter(|it| !it.external_backend.is_empty());
            let Some(route) = route else { continue };
            policy.forwarders.insert(member.number);
            let condition = self.local_view.backends.get(&member.number);
            let shortage =
                condition.filter(|it| matches!(it, Condition::FewPorts | Condition::NoPorts));
            // The same order for all backends: outlier detection compares one node's forwarders.
            let order = mix(u64::from(own) << 32 | u64::from(route.node));
            let rank = (shortage, route.node != u32::from(own), order);
            by_backend.entry(&route.external_backend).or_default().push((rank, *member));
        }
        let is_active = |member: &Member| member.state == BackendState::Active;
        let is_ejected = |member: &Member| {
            // Nobody withdraws the last report of a node that has died.
            let is_reached = |node| !self.local_view.silent().any(|it| u32::from(it) == node);
            self.local_view.backends.get(&member.number) == Some(&Condition::Ejected)
                && (self.backends.get(&member.number))
                    .is_some_and(|it| it.state() == BackendState::Active && is_reached(it.node))
        };
        // An ejected backend would fail through another node, too.
        let choose = |forwarders: &[((Option<_>, bool, _), Member)], ejects: bool| {
            // This node's own forwarder shows that the backend works, even if it is short of ports.
            let has_own =
                forwarders.iter().any(|((_, is_remote, _), it)| !is_remote && is_active(it));
            let ejects = ejects && !has_own;
            let usable =
                forwarders.iter().filter(|(_, it)| is_active(it) || ejects && is_ejected(it));
            usable.min().map(|(_, it)| *it).filter(is_active).map(|it| it.number)
        };
        let tasks =
            || members.iter().filter(|it| is_active(it) && !policy.forwarders.contains(&it.number));
        let serving = |ejects| {
            tasks().count() + by_backend.values().filter_map(|it| choose(it, ejects)).count()
        };
        let ejects = !by_backend.is_empty() && serving(true) * 2 >= serving(false);
        for (address, forwarders) in &by_backend {
            let listed =
                balancing.and_then(|it| it.backends.iter().find(|it| it.address == *address));
            let (weight, forwarder) =
                (listed.map(|it| it.weight).filter(|it| *it != 0), choose(forwarders, ejects));
            // A backend that is drained or removed has a share only as a last resort.
            let Some(weight) = weight.or_else(|| forwarder.map(|_| DEFAULT_WEIGHT)) else {
                continue;
            };
            let weight =
                weight.saturating_mul(forwarder.map_or(SLOW_START_STEPS, |it| policy.warmth(it)));
            let key = address.bytes().fold(0, |hash, byte| mix(hash ^ u64::from(byte)));
            policy.external.push(ExternalShare { key, weight, forwarder });
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{RouteBackend, external};

    use super::*;

    /// Forwarder BN is that of backend B on node N. Gives those that a node uses.
    fn used(own: u16, conditions: &[(u32, Condition)]) -> Vec<Option<u32>> {
        let mut state = State::default();
        state.local_view.backends.extend(conditions.iter().copied());
        let mut members = [11, 12, 21, 22].map(|number| {
            let external_backend = format!("192.0.2.{}", number / 10);
            let mut route =
                RouteBackend { number, node: number % 10, external_backend, ..<_>::default() };
            route.set_state(BackendState::Active);
            state.backends.insert(number, route);
            Member { number, place: 0, state: BackendState::Active }
        });
        state.local_view.choose(&mut members, |_| 0);
        let backends = external::list("192.0.2.1 192.0.2.2").unwrap();
        let mut policy = Policy::default();
        state.plan_external(
            &mut policy,
            own,
            &members,
            Some(&Balancing { backends, ..<_>::default() }),
        );
        policy.external.iter().map(|it| it.forwarder).collect()
    }

    #[test]
    fn a_node_uses_its_own_forwarders_and_another_nodes_where_its_check_fails() {
        use Condition::NotReady;
        assert_eq!(used(2, &[]), [Some(12), Some(22)]);
        assert_eq!(used(1, &[(11, NotReady)]), [Some(12), Some(21)]);
        assert_eq!(used(1, &[(11, NotReady), (12, NotReady)]), [None, Some(21)]);
        assert_eq!(used(1, &[11, 12, 21, 22].map(|it| (it, NotReady))), [Some(11), Some(21)]);
    }

    #[test]
    fn new_flows_go_through_the_forwarder_that_has_most_ports_left() {
        use Condition::{Ejected, FewPorts, NoPorts, NotReady};
        assert_eq!(used(1, &[(11, FewPorts), (12, Ejected)]), [Some(11), Some(21)]);
        assert_eq!(used(1, &[(11, FewPorts)]), [Some(12), Some(21)]);
        assert_eq!(used(1, &[(11, FewPorts), (12, FewPorts)]), [Some(11), Some(21)]);
        assert_eq!(used(1, &[(11, NoPorts), (12, FewPorts)]), [Some(12), Some(21)]);
        assert_eq!(used(1, &[(11, NoPorts), (12, NotReady)]), [Some(11), Some(21)]);
    }

    #[test]
    fn an_ejection_holds_for_its_node_alone_and_never_empties_the_ring() {
        use Condition::Ejected;
        assert_eq!(used(1, &[(11, Ejected)]), [None, Some(21)]);
        assert_eq!(used(2, &[(11, Ejected)]), [Some(12), Some(22)]);
        assert_eq!(used(1, &[(11, Ejected), (21, Ejected)]), [Some(12), Some(22)]);
    }
}
