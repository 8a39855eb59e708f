//! Silent nodes: the dispatcher collects the evidence, asks the
//! [classifier](crate::nodes::node_failure), and stores the verdict as the node's state.

use shoal_api::duration::HEARTBEATS_MISSED;
use shoal_api::time::Timestamp;
use shoal_api::{Node, NodeState, NodeStatus, Reachability};

use super::Dispatcher;
use crate::draft::Draft;
use crate::id::Id;
use crate::log::LogLine;
use crate::nodes::node_failure::{Case, HOST_RESPONDS, UNREACHABLE, Verdict, fresh};
use crate::nodes::node_liveness::{Liveness, ORPHANED_AFTER, period};
use crate::reconcilers::orphans;
use crate::refusal::Refusal;
use crate::role::StepContext;
use crate::store::{Claim, Store};

impl Dispatcher {
    /// A node reports which hosts its probes reach. Counts only from the node's own session.
    pub(crate) fn reachability(
        &mut self,
        draft: &mut Draft<'_>,
        session_id: &str,
        caller: &str,
        report: &Reachability,
    ) {
        let witness = self.own_session(session_id, caller).and_then(|id| draft.node(&id));
        let Some(witness) = witness.map(|node| node.number) else { return };
        let now = draft.now();
        let mut suspects = report.unreachable.iter().filter_map(|number| numbered(draft, *number));
        let suspects_leader = suspects.any(|node| self.is_own(node));
        for number in self.classifier.heard(witness, report, suspects_leader, (now, period(draft)))
        {
            let node = numbered(draft, number);
            let is_back = |node: &&Node| {
                node.state() == NodeState::Down
                    && node.silent_since().is_some()
                    && node.answers_probes()
                    && matches!(self.liveness.get(&Id::of(&node.id)), Some(Liveness::Down(_)))
            };
            if let Some(id) = node.filter(is_back).map(|node| Id::of(&node.id)) {
                self.liveness.set(id, Liveness::Silent { seen: now, next: next_look(draft) });
                set_state(draft, &id, NodeState::Unknown, HOST_RESPONDS);
            }
        }
    }

    /// A node's daemon says that it restarts. Returns the line for the log.
    pub(crate) fn restarts(
        &mut self,
        store: &Store,
        session_id: &str,
        caller: &str,
    ) -> Option<LogLine> {
        let id = self.own_session(session_id, caller)?;
        self.classifier.set_restarting(id, true);
        let name = store.node(&id)?.hostname();
        Some(LogLine::info(format!("the daemon of node {name} is restarting")))
    }

    /// Judges the nodes whose deadlines have passed, and gives up the tasks of nodes that have been
    /// down for a day, as far as the batch has room.
    pub(super) fn judge_silent_nodes(
        &mut self,
        draft: &mut Draft<'_>,
        context: &mut StepContext<'_>,
    ) {
        let mut counted = false;
        while draft.has_room()
            && let Some(id) = self.liveness.pop_due(self.now)
        {
            match self.liveness.get(&id) {
                Some(Liveness::Alive { seen, .. } | Liveness::Silent { seen, .. }) => {
                    if !std::mem::replace(&mut counted, true) {
                        self.count_silent(draft, context);
                    }
                    context.closed.extend(self.judge_node(draft, id, seen));
                }
                Some(Liveness::Down(Some(_))) => {
                    self.liveness.set(id, Liveness::Down(None));
                    self.orphans.give_up(&id, orphans::LONG_DOWN);
                }
                _ => {}
            }
        }
        if self.told_cut_off && !self.classifier.is_cut_off(self.now) {
            self.told_cut_off = false;
            let text =
                "heartbeats from most nodes have resumed: task rescheduling is enabled again";
            context.log.push(LogLine::info(text.to_owned()));
        }
        context.is_in_doubt = self.classifier.is_in_doubt(self.now);
    }

    fn count_silent(&mut self, store: &Store, context: &mut StepContext<'_>) {
        let counts = |id: &Id| !store.node(id).is_some_and(|it| it.is_missing_since_recovery());
        let (silent, all) = self.liveness.silent_of_all(self.now - fresh(period(store)), counts);
        // Agents need as long to give up on a dead leader.
        let is_new = self.now < self.began + period(store).saturating_mul(HEARTBEATS_MISSED);
        if silent * 2 <= all || is_new {
            return;
        }
        self.classifier.most_are_silent(self.now);
        // The only node of a cluster is not cut off from anybody.
        if all > 1 && !std::mem::replace(&mut self.told_cut_off, true) {
            context.log.push(LogLine::warning(format!(
                "{silent} of {all} nodes are missing heartbeats: the managers may be partitioned, \
                 so rescheduling is paused for 5 minutes, then limited to one unreachable node \
                 every 30 s"
            )));
        }
    }

    /// Returns the session to end.
    fn judge_node(
        &mut self,
        draft: &mut Draft<'_>,
        id: Id,
        seen: Timestamp,
    ) -> Option<(String, Refusal)> {
        self.liveness.set(id, Liveness::Silent { seen, next: next_look(draft) });
        let node = draft.node(&id)?;
        self.sessions.set_silent(id, self.now);
        let is_own = self.is_own(node);
        let refusal = self.refused.get(&id).map(String::as_str);
        match self.classifier.verdict(&Case { node, seen, period: period(draft), is_own }, self.now)
        {
            Verdict::Wait => None,
            Verdict::Unknown(why) => {
                set_state(draft, &id, NodeState::Unknown, refusal.unwrap_or(why));
                self.sessions.set_ready(id, false);
                None
            }
            Verdict::Down => {
                self.liveness.set(id, Liveness::Down(Some(self.now + ORPHANED_AFTER)));
                set_state(draft, &id, NodeState::Down, refusal.unwrap_or(UNREACHABLE));
                self.sessions.set_gone(id);
                let session_id = self.end(&id)?;
                let silent_ms = u64::try_from(self.now.since(seen).as_millis()).unwrap_or(u64::MAX);
                Some((session_id.clone(), Refusal::Expired { session_id, silent_ms }))
            }
        }
    }

    fn is_own(&self, node: &Node) -> bool {
        node.manager.as_ref().is_some_and(|manager| Some(manager.raft_id) == self.leader)
    }

    fn own_session(&self, session_id: &str, caller: &str) -> Option<Id> {
        self.sessions.node(session_id).filter(|node| &**node == caller)
    }
}

fn numbered(store: &Store, number: u32) -> Option<&Node> {
    store.node(store.holder(&Claim::NodeNumber(number))?).map(|node| &**node)
}

/// When silent nodes are judged again: twice in a period, and all at once, so that they are counted
/// once.
fn next_look(draft: &Draft<'_>) -> Timestamp {
    let step = u64::try_from((period(draft) / 2).as_nanos()).unwrap_or(u64::MAX).max(1);
    Timestamp((draft.now().nanos() / step).saturating_add(1).saturating_mul(step))
}

fn set_state(draft: &mut Draft<'_>, id: &Id, state: NodeState, message: &str) {
    let Some(node) = draft.node(id) else { return };
    let since =
        node.silent_since().filter(|_| node.state() == state).unwrap_or_else(|| draft.now());
    let status = NodeStatus {
        state: state.into(),
        message: message.into(),
        silent_since_ns: since.nanos(),
        missing_since_recovery: false,
        ..node.status.clone().unwrap_or_default()
    };
    draft.put(Node { status: Some(status), ..Node::clone(node) });
}
