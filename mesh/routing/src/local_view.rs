//! A node's local view of reachability, found without managers, and its effect on rings.
//!
//! A backend that should get no new connections is treated as draining: the others take its ring
//! slots, and searches still find its connections. So a false alarm breaks none.

use std::collections::BTreeMap;

use shoal_api::BackendState;

use crate::ring::Member;

/// A node that does not respond to probes as it should.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// It responds again, but not for long enough yet.
    Recovering,
    /// It has just stopped responding.
    Silent,
    /// It has not responded for so long that clients are better refused than left to wait.
    Lost,
    /// The managers have declared it down. Only plans use this: probes never find it.
    Down,
}

/// A backend that its own node knows to be of no use for new connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Its task leaves connections in the accept queue.
    NotAccepting,
    /// Its task has closed a published port.
    Closed,
    /// It still serves, and is about to stop.
    Draining,
    /// Its task has ended.
    Ended,
}

/// Why a node fails health checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unhealthy {
    /// The operator takes it out of service.
    #[error("the node is drained")]
    Drained,
    /// It is about to be gone.
    #[error("the host is shutting down")]
    ShuttingDown,
    /// Other nodes are likely to serve what it cannot.
    #[error("it reaches fewer than half of the nodes, and no task of some published service")]
    Isolated,
    /// Other nodes know of changes that it has missed.
    #[error("it has no manager, and other nodes have newer routes")]
    Stale,
}

/// All that a node knows better than its assignments say. Empty while all is well.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalView {
    /// By node number.
    pub nodes: BTreeMap<u16, Reach>,
    /// By backend number.
    pub backends: BTreeMap<u32, Condition>,
    /// What keeps this node from passing health checks, whatever its routes are.
    pub unhealthy: Option<Unhealthy>,
}

impl LocalView {
    /// Leaves only the most promising members of a ring active; a ring is never emptied. Returns
    /// how these are reached, if not as they should be.
    ///
    /// * `node_of` - the node of a backend.
    pub(crate) fn choose(
        &self,
        members: &mut [Member],
        node_of: impl Fn(u32) -> u16,
    ) -> Option<Reach> {
        if self.nodes.is_empty() && self.backends.is_empty() {
            return None;
        }
        let condition = |member: &Member| self.backends.get(&member.number).copied();
        let is_closed = |member: &Member| condition(member) == Some(Condition::Closed);
        let active = members.iter().filter(|it| it.state == BackendState::Active && !is_closed(it));
        let ailing = active.clone().filter(|it| condition(it) == Some(Condition::NotAccepting));
        // Where most tasks do not accept, the service is overloaded: fewer would be worse.
        let ejects = ailing.count() * 2 <= active.count();
        let rank = |member: &Member| {
            let mut reach = self.nodes.get(&node_of(member.number)).copied();
            let mut is_leaving = member.state == BackendState::Draining;
            match condition(member) {
                Some(Condition::Ended) => reach = reach.max(Some(Reach::Lost)),
                Some(Condition::Draining) => is_leaving = true,
                Some(Condition::NotAccepting) => is_leaving |= ejects,
                Some(Condition::Closed) | None => {}
            }
            (reach.filter(|reach| *reach >= Reach::Silent), is_closed(member), is_leaving, reach)
        };
        let runs = |member: &Member| member.state != BackendState::Starting;
        let best = members.iter().filter(|it| runs(it)).map(rank).min()?;
        for member in members.iter_mut().filter(|it| runs(it)) {
            let is_best = rank(member) == best;
            member.state = if is_best { BackendState::Active } else { BackendState::Draining };
        }
        best.0
    }

    /// The nodes that do not respond.
    pub(crate) fn silent(&self) -> impl Iterator<Item = u16> {
        self.nodes.iter().filter(|(_, reach)| **reach >= Reach::Silent).map(|(node, _)| *node)
    }

    /// Whether this node reaches fewer than half of so many nodes, itself counted.
    pub(crate) fn is_in_minority(&self, nodes: usize) -> bool {
        nodes.saturating_sub(self.silent().count()) * 2 < nodes
    }
}

#[cfg(test)]
mod tests {
    use BackendState::{Active, Draining};
    use Condition::{Closed, Ended, NotAccepting};
    use Reach::{Lost, Recovering, Silent};

    use super::*;

    /// Backend N runs on node N. Gives the active backends, and how they are reached.
    fn chosen(
        states: &[BackendState],
        nodes: &[(u16, Reach)],
        backends: &[(u32, Condition)],
    ) -> (Vec<u32>, Option<Reach>) {
        let member =
            |(number, state): (u32, &_)| Member { number, place: number.into(), state: *state };
        let mut members: Vec<_> = (1..).zip(states).map(member).collect();
        let (nodes, backends) =
            (nodes.iter().copied().collect(), backends.iter().copied().collect());
        let local_view = LocalView { nodes, backends, unhealthy: None };
        let reach = local_view.choose(&mut members, |number| u16::try_from(number).unwrap());
        (members.iter().filter(|it| it.state == Active).map(|it| it.number).collect(), reach)
    }

    #[test]
    fn backends_of_suspected_nodes_and_ended_tasks_get_no_new_connections() {
        assert_eq!(chosen(&[Active; 3], &[(2, Silent)], &[]), (vec![1, 3], None));
        assert_eq!(chosen(&[Active; 3], &[(2, Recovering)], &[(3, Ended)]), (vec![1], None));
    }

    #[test]
    fn the_most_promising_backends_are_the_last_resort() {
        assert_eq!(chosen(&[Active, Draining], &[(1, Silent)], &[]), (vec![2], None));
        assert_eq!(chosen(&[Active, Draining], &[(1, Recovering)], &[]), (vec![1], None));
        assert_eq!(chosen(&[Active; 2], &[(1, Lost), (2, Silent)], &[]), (vec![2], Some(Silent)));
        assert_eq!(chosen(&[Active; 2], &[(1, Lost)], &[(2, Ended)]), (vec![1, 2], Some(Lost)));
    }

    #[test]
    fn tasks_that_do_not_accept_are_ejected_only_while_they_are_at_most_half() {
        let ailing = [(1, NotAccepting), (2, NotAccepting)];
        assert_eq!(chosen(&[Active; 4], &[], &ailing), (vec![3, 4], None));
        assert_eq!(chosen(&[Active; 3], &[], &ailing), (vec![1, 2, 3], None));
    }

    #[test]
    fn tasks_that_closed_their_port_are_ejected_unless_all_have() {
        let closed = [(1, Closed), (2, Closed)];
        assert_eq!(chosen(&[Active; 3], &[], &closed), (vec![3], None));
        assert_eq!(chosen(&[Active; 2], &[], &closed), (vec![1, 2], None));
        assert_eq!(chosen(&[Active; 3], &[], &[(1, Closed), (2, NotAccepting)]), (vec![3], None));
    }

    #[test]
    fn half_of_the_nodes_are_no_minority() {
        let silent = |count| LocalView {
            nodes: (1..=count).map(|number| (number, Silent)).collect(),
            ..LocalView::default()
        };
        assert!(!silent(1).is_in_minority(2) && !silent(2).is_in_minority(4));
        assert!(silent(2).is_in_minority(3) && silent(3).is_in_minority(5));
    }
}
