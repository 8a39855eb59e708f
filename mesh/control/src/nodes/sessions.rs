//! The open sessions, and which Raft index the kernels of all ready nodes hold.
//!
//! Most nodes hold all that the last look at the store gave. So it is enough to remember that
//! index, and the few nodes that lag behind it: those that hold less than they were sent, and ready
//! nodes that were not sent anything yet.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use shoal_api::SessionRequest;
use shoal_api::time::Timestamp;

use crate::id::{Hasher, Id};
use crate::nodes::certificate_policy::CertificatePolicy;

/// How long drains wait for a node that has missed its heartbeats: enough for its daemon to
/// restart. Its kernel forwards by its last rings meanwhile.
pub(crate) const RESTART_GRACE: Duration = Duration::from_secs(15);

/// The open sessions, and the nodes that are ready.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    /// Each session's node.
    nodes: HashMap<String, Id, Hasher>,
    tracked: HashMap<Id, TrackedNode, Hasher>,
    /// Nodes with a session.
    open: BTreeSet<Id>,
    /// Nodes with a session that was not sent anything yet.
    fresh: BTreeSet<Id>,
    /// Ready nodes that hold less than they should, by the index that they hold.
    laggards: BTreeSet<(u64, Id)>,
    /// Nodes that have been silent and have not caught up, with the end of their grace.
    restarting: BTreeMap<Id, Timestamp>,
    ready: usize,
    /// Index of the store at the last look for what to send.
    through: u64,
}

/// A node that has a session or is ready.
#[derive(Debug, Default)]
struct TrackedNode {
    session: Option<NodeSession>,
    ready: bool,
    /// The index with which it is among the laggards, if it is.
    lag: Option<u64>,
}

/// One node's session.
#[derive(Debug)]
pub(crate) struct NodeSession {
    pub(crate) id: String,
    pub(crate) request: SessionRequest,
    /// The certificate policy that the node was last told.
    pub(crate) told_policy: Option<CertificatePolicy>,
    /// Raft index that the node's kernel holds, as the node reported it.
    held: u64,
    /// Index of the last message sent.
    sent: Option<u64>,
}

impl TrackedNode {
    /// The index that the node holds, if it should hold more.
    fn lags(&self) -> Option<u64> {
        if !self.ready {
            return None;
        }
        let held = match &self.session {
            None | Some(NodeSession { sent: None, .. }) => 0,
            Some(NodeSession { sent: Some(sent), held, .. }) if held < sent => *held,
            Some(_) => return None,
        };
        Some(held)
    }
}

impl Sessions {
    /// Opens a node's session. Returns the session that it replaces.
    pub(crate) fn open(&mut self, id: String, request: SessionRequest) -> Option<NodeSession> {
        let node = Id::of(&request.node_id);
        self.nodes.insert(id.clone(), node);
        self.fresh.insert(node);
        self.open.insert(node);
        let session = NodeSession { id, request, told_policy: None, held: 0, sent: None };
        let older = self.with(node, |tracked| tracked.session.replace(session));
        if let Some(older) = older.as_ref().filter(|older| self.of(&node) != Some(&older.id)) {
            self.nodes.remove(&older.id);
        }
        older
    }

    /// The id of the node's session.
    pub(crate) fn of(&self, node: &Id) -> Option<&String> {
        self.get(node).map(|session| &session.id)
    }

    /// The node's session.
    pub(crate) fn get(&self, node: &Id) -> Option<&NodeSession> {
        self.tracked.get(node)?.session.as_ref()
    }

    /// The node of the session of that id.
    pub(crate) fn node(&self, session_id: &str) -> Option<Id> {
        self.nodes.get(session_id).copied()
    }

    /// The nodes with a session, by id.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = Id> {
        self.open.iter().copied()
    }

    /// Ends the node's session, if it has one, and returns the session's id.
    pub(crate) fn end(&mut self, node: &Id) -> Option<String> {
        let session = self.with(*node, |tracked| tracked.session.take())?;
        self.nodes.remove(&session.id);
        self.fresh.remove(node);
        self.open.remove(node);
        Some(session.id)
    }

    /// The node reported that its kernel holds this index.
    pub(crate) fn holds(&mut self, node: &Id, index: u64) {
        if self.get(node).is_some_and(|session| session.held != index) {
            self.with(*node, |tracked| {
                if let Some(session) = &mut tracked.session {
                    session.held = index;
                }
            });
        }
        if self.tracked.get(node).is_some_and(|tracked| tracked.ready && tracked.lag.is_none()) {
            self.restarting.remove(node);
        }
    }

    /// Notes whether the node is `READY` in the draft.
    pub(crate) fn set_ready(&mut self, node: Id, ready: bool) {
        if self.tracked.get(&node).is_some_and(|tracked| tracked.ready) != ready {
            if ready {
                self.ready += 1;
            } else {
                self.ready -= 1;
            }
            self.with(node, |tracked| tracked.ready = ready);
        }
    }

    /// The node has missed its heartbeats. If it is ready, its [`RESTART_GRACE`] begins.
    pub(crate) fn set_silent(&mut self, node: Id, now: Timestamp) {
        if self.tracked.get(&node).is_some_and(|tracked| tracked.ready) {
            self.restarting.entry(node).or_insert(now + RESTART_GRACE);
        }
    }

    /// The node is down or removed, so nothing waits for it.
    pub(crate) fn set_gone(&mut self, node: Id) {
        self.set_ready(node, false);
        self.restarting.remove(&node);
    }

    /// The end of the last [`RESTART_GRACE`], if that lies ahead.
    pub(crate) fn grace_until(&self, now: Timestamp) -> Option<Timestamp> {
        self.restarting.values().copied().max().filter(|until| *until > now)
    }

    /// Takes all nodes for not ready, until [`set_ready`](Self::set_ready) says otherwise.
    pub(crate) fn none_ready(&mut self) {
        let ready: Vec<Id> = self
            .tracked
            .iter()
            .filter(|(_, tracked)| tracked.ready)
            .map(|(node, _)| *node)
            .collect();
        for node in ready {
            self.set_ready(node, false);
        }
    }

    /// Whether the node has a session that was sent its complete set.
    pub(crate) fn is_served(&self, node: &Id) -> bool {
        self.get(node).is_some_and(|session| session.sent.is_some())
    }

    /// Index of the last message to the node; `None` if its session was not sent anything yet.
    pub(crate) fn sent(&self, node: &Id) -> Option<u64> {
        self.get(node)?.sent
    }

    /// Nodes whose sessions were not sent anything yet.
    pub(crate) fn fresh(&self) -> &BTreeSet<Id> {
        &self.fresh
    }

    /// The node was sent everything up to this index.
    pub(crate) fn was_sent(&mut self, node: &Id, index: u64) {
        self.fresh.remove(node);
        self.with(*node, |tracked| {
            if let Some(session) = &mut tracked.session {
                session.sent = Some(index);
            }
        });
    }

    /// All sessions were sent what the store has at this index. A node that holds the last message
    /// to it also holds all later changes that do not concern it.
    pub(crate) fn looked(&mut self, index: u64) {
        self.through = index;
    }

    /// Raft index that the kernels of all ready nodes hold. It is 0 while a ready node has no
    /// session.
    ///
    /// * `index` - of the store: the answer if no node is ready.
    pub(crate) fn held_by_all(&self, index: u64) -> u64 {
        match self.laggards.first() {
            Some((held, _)) => *held,
            None if self.ready == 0 => index,
            None => self.through,
        }
    }

    /// The ready nodes whose kernels do not hold this index yet, the slowest first.
    pub(crate) fn behind(&self, index: u64) -> impl Iterator<Item = Id> {
        self.laggards.iter().take_while(move |(held, _)| *held < index).map(|(_, node)| *node)
    }

    /// The index that the node's kernel holds, and the one that it should hold.
    ///
    /// * `index` - of the store.
    pub(crate) fn progress(&self, node: &Id, index: u64) -> (u64, u64) {
        match self.get(node) {
            None => (0, index),
            // The store has changes that may concern the node and were not looked at yet.
            Some(session) if self.through != index => (session.held, index),
            Some(session) => (session.held, session.sent.unwrap_or(index)),
        }
    }

    /// Notes the certificate policy that a session was told.
    pub(crate) fn told_policy(&mut self, node: &Id, policy: CertificatePolicy) {
        if let Some(session) =
            self.tracked.get_mut(node).and_then(|tracked| tracked.session.as_mut())
        {
            session.told_policy = Some(policy);
        }
    }

    /// Changes a node's entry, and keeps the set of laggards up to date.
    fn with<T>(&mut self, node: Id, change: impl FnOnce(&mut TrackedNode) -> T) -> T {
        let tracked = self.tracked.entry(node).or_default();
        let result = change(tracked);
        let lag = tracked.lags();
        if lag != tracked.lag {
            if let Some(held) = tracked.lag {
                self.laggards.remove(&(held, node));
            }
            self.laggards.extend(lag.map(|held| (held, node)));
            tracked.lag = lag;
        }
        if tracked.session.is_none() && !tracked.ready {
            self.tracked.remove(&node);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(sessions: &mut Sessions, node: &str) {
        let request = SessionRequest { node_id: node.into(), ..SessionRequest::default() };
        sessions.open(format!("s-{node}"), request);
    }

    #[test]
    fn what_all_hold_is_what_the_last_of_them_holds() {
        let (a, b) = (Id::of("a"), Id::of("b"));
        let mut sessions = Sessions::default();
        assert_eq!(sessions.held_by_all(7), 7, "nobody is ready");
        sessions.set_ready(a, true);
        assert_eq!(sessions.held_by_all(7), 0, "it has no session");
        open(&mut sessions, "a");
        assert_eq!(sessions.held_by_all(7), 0, "it was sent nothing");
        sessions.was_sent(&a, 7);
        sessions.looked(7);
        assert_eq!(sessions.held_by_all(7), 0, "it holds nothing");
        sessions.holds(&a, 7);
        assert_eq!(sessions.held_by_all(7), 7);
        sessions.looked(9);
        assert_eq!(sessions.held_by_all(9), 9, "nothing since has concerned it");
        open(&mut sessions, "b");
        sessions.was_sent(&b, 9);
        assert_eq!(sessions.held_by_all(9), 9, "it is not ready");
        sessions.set_ready(b, true);
        assert_eq!(sessions.held_by_all(9), 0);
        sessions.holds(&b, 8);
        assert_eq!(sessions.held_by_all(9), 8);
        sessions.set_ready(b, false);
        assert_eq!(sessions.held_by_all(9), 9);
    }

    #[test]
    fn a_newer_session_takes_the_place_of_the_older() {
        let node = Id::of("a");
        let mut sessions = Sessions::default();
        open(&mut sessions, "a");
        sessions.was_sent(&node, 3);
        let request = SessionRequest { node_id: "a".into(), ..SessionRequest::default() };
        let older = sessions.open("newer".into(), request);
        assert_eq!(older.map(|session| session.id).as_deref(), Some("s-a"));
        assert_eq!((sessions.node("s-a"), sessions.node("newer")), (None, Some(node)));
        assert!(sessions.fresh().contains(&node) && !sessions.is_served(&node));
        assert_eq!(sessions.end(&node).as_deref(), Some("newer"));
        assert!(sessions.fresh().is_empty() && sessions.nodes().next().is_none());
    }
}
