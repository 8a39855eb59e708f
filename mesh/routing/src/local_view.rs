//! A node's local view of reachability, found without managers, and its effect on rings.
//!
//! A backend that should get no new connections is treated as draining: the others take its ring
//! slots, and searches still find its connections. So a false alarm breaks none.

use std::collections::{BTreeMap, BTreeSet};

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

/// Why a backend should not get its share of new connections, from the mildest reason on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// It was ejected, and so many steps of a slow start are still to come.
    Recovering(u8),
    /// It is a forwarder that has used three quarters of its SNAT ports.
    FewPorts,
    /// It is a forwarder that has refused flows for lack of them.
    NoPorts,
    /// Its task is an [outlier](crate::outlier).
    Ejected,
    /// It is an external backend behind so many other standbys, or behind all with weight 0. Only
    /// the routes say this.
    Standby(u8),
    /// Its task fails its readiness check, or its external backend lacks a port.
    NotReady,
    /// Its task is of an update, and has never passed that check. Only the routes say this.
    Unproven,
    /// A user has drained its task. Only the routes say this.
    Drained,
    /// It still serves, and is about to stop.
    Draining,
    /// Its task has closed a published port.
    Closed,
    /// Its task has ended, or its external backend has refused its check. It gets no new
    /// connection, even if no other backend is left.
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
    #[error("it is disconnected from the managers, and other nodes have newer routes")]
    Stale,
}

/// All that a node knows better than its assignments say. Empty while all is well.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalView {
    /// By node number.
    pub nodes: BTreeMap<u16, Reach>,
    /// By backend number.
    pub backends: BTreeMap<u32, Condition>,
    /// Other nodes' backends that are not ready by the routes, but ready by their node's report.
    pub cleared: BTreeSet<u32>,
    /// What keeps this node from passing health checks, whatever its routes are.
    pub unhealthy: Option<Unhealthy>,
    /// It has no session with a manager.
    pub is_alone: bool,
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
        let standing = |member: &Member| {
            let known = self.backends.get(&member.number).copied();
            let drains = (member.state == BackendState::Draining).then_some(Condition::Draining);
            let reach = self.nodes.get(&node_of(member.number)).copied();
            match known.filter(|it| *it >= Condition::Ejected) {
                Some(Condition::Ended) => (reach.max(Some(Reach::Lost)), drains),
                known => (reach, known.max(drains)),
            }
        };
        let active = members.iter().filter(|it| it.state == BackendState::Active).map(standing);
        let usable =
            active.filter(|it| it.0 < Some(Reach::Silent) && it.1 <= Some(Condition::Ejected));
        // Nodes eject their tasks independently, and others may have failed since.
        let ejects = usable.clone().filter(|it| it.1.is_some()).count() * 2 <= usable.count();
        let rank = |member: &Member| {
            let (reach, condition) = standing(member);
            let condition = condition.filter(|it| ejects || *it != Condition::Ejected);
            (reach.filter(|reach| *reach >= Reach::Silent), condition, reach)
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
    use Condition::{Closed, Drained, Ejected, Ended, NotReady, Unproven};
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
        let local_view = LocalView { nodes, backends, ..LocalView::default() };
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
        let ailing = [(1, Ejected), (2, Ejected)];
        assert_eq!(chosen(&[Active; 4], &[], &ailing), (vec![3, 4], None));
        assert_eq!(chosen(&[Active; 3], &[], &ailing), (vec![1, 2, 3], None));
    }

    #[test]
    fn tasks_that_closed_their_port_are_ejected_unless_all_have() {
        let closed = [(1, Closed), (2, Closed)];
        assert_eq!(chosen(&[Active; 3], &[], &closed), (vec![3], None));
        assert_eq!(chosen(&[Active; 2], &[], &closed), (vec![1, 2], None));
        assert_eq!(chosen(&[Active; 3], &[], &[(1, Closed), (2, Ejected)]), (vec![3], None));
    }

    #[test]
    fn tasks_that_are_not_ready_get_traffic_only_if_none_is() {
        let failing = [(1, NotReady), (2, NotReady)];
        assert_eq!(chosen(&[Active; 3], &[], &failing), (vec![3], None));
        assert_eq!(chosen(&[Active; 2], &[], &failing), (vec![1, 2], None));
        assert_eq!(chosen(&[Active, Active, Draining], &[], &failing), (vec![1, 2], None));
        assert_eq!(chosen(&[Active; 3], &[(3, Silent)], &failing), (vec![1, 2], None));
        let worse = [(1, NotReady), (2, Unproven), (3, Drained)];
        assert_eq!(chosen(&[Active; 3], &[], &worse), (vec![1], None));
    }

    #[test]
    fn ejections_leave_half_of_the_tasks_that_are_otherwise_usable() {
        let conditions = [(1, Ejected), (2, Ejected), (3, Drained)];
        assert_eq!(chosen(&[Active; 5], &[], &conditions), (vec![4, 5], None));
        assert_eq!(chosen(&[Active; 5], &[(5, Lost)], &conditions), (vec![1, 2, 4], None));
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
