//! The one loop that runs while this manager leads, and the only writer of the store.
//!
//! It takes in what came by RPC, steps the control plane, proposes the batch, tells the control
//! plane how that went, answers, and sends each agent what changed for it; then it sleeps until
//! something comes in or a deadline is due. When leadership is lost the loop is dropped: whoever
//! waits for an answer learns that there is none, and every session ends.
//!
//! A step also judges which nodes are silent. So all signs of life that wait are taken in first,
//! however many they are, and a loop that was held up listens for a moment before.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ReadPolicy;
use prost::Message;
use shoal_api::id::IdSource;
use shoal_api::{
    Batch, HeartbeatRequest, Managers, SessionMessage, SessionStart, Standing, Write, WriteResult,
    session_message, write,
};
use shoal_control::{Claim, ClockCorrection, Control, Input, Refusal, Store};
use tonic::Status;
use tracing::{debug, error, info, warn};

pub use self::clock::Clocks;
use self::clock::{CORRECTION_DELAY, Clock};
use self::kernels::Kernels;
pub use self::leadership::Leadership;
use self::mailbox::Inbox;
pub use self::mailbox::{Command, LastHeard, Mailbox, Messages, NotServing, Reply};
use self::reports::Reports;
use self::stall::detect_stall;
pub use self::supervisor::has_quorum;
use crate::consensus::members;
use crate::consensus::state_machine::Raft;
use crate::consensus::state_machine::View;
use crate::consensus::timing::AdaptiveTiming;
use crate::consensus::types::{Outcome, Proposal};
use crate::observation::Observation;
use crate::platform::{Env, Platform};
use crate::rpc::status;

mod clock;
mod kernels;
mod leadership;
mod mailbox;
mod reports;
mod stall;
mod supervisor;
mod users;

/// Commands that one step takes in, so that their changes share a batch. A report counts as many
/// as it has tasks, a write as one for every KiB: the batch must fit in a message.
const TAKEN: usize = 400;
/// Bytes of a node's report on encryption: two keys, and four lists of all nodes.
const ENCRYPTION_BYTES: usize = 40 << 10;
/// Messages that may wait for one agent. One that is further behind gets a full set anew.
pub const SESSION_QUEUE: usize = 1024;
/// Between two tries to propose while the leader's lease is in doubt.
const RETRY_INTERVAL: Duration = Duration::from_millis(30);
/// How long a loop that was held up listens before it judges who is silent: what nodes said
/// meanwhile is still on its way through this process.
const STALL_GRACE_PERIOD: Duration = Duration::from_millis(200);

/// Largest report of probes: two bytes for each node of the largest cluster, and some to spare.
const REACHABILITY_BYTES: usize = 10 << 10;

/// One agent's stream.
struct Session {
    node_id: String,
    messages: Messages,
}

struct Leader<P: Platform> {
    raft: Raft<P>,
    env: Env,
    /// In which it leads: no other's proposals are its own.
    term: u64,
    view: Arc<View>,
    clock: Clock,
    control: Control,
    /// Where the cluster's spec says nothing.
    usual_heartbeat: Duration,
    timing: AdaptiveTiming,
    sessions: BTreeMap<String, Session>,
    kernels: Kernels,
    /// Who waits for the answer to a ticket.
    waiting: BTreeMap<u64, Reply>,
    tickets: u64,
    users: users::Users,
    managers: Vec<String>,
    inputs: Vec<Input>,
    reports: Reports,
    /// Since it listened last.
    stalled: bool,
}

/// The cluster's time has changed, so the loop's timers are void and a new loop must follow.
struct Restart;

impl<P: Platform> Leader<P> {
    fn new(leadership: &Leadership<P>, term: u64) -> Self {
        let view = leadership.view.clone();
        let store = view.store();
        let clock = Clock::start(&store, &leadership.clocks);
        let last_seen = leadership.last_seen(&store, &clock);
        let ids = IdSource::keyed(leadership.env.random());
        let control = Control::new(&store, ids, clock.now(), &last_seen);
        let mut leader = Self {
            raft: leadership.raft.clone(),
            env: leadership.env.clone(),
            term,
            view,
            clock,
            control,
            usual_heartbeat: leadership.agent_heartbeat,
            timing: leadership.timing.clone(),
            sessions: BTreeMap::new(),
            kernels: Kernels::default(),
            waiting: BTreeMap::new(),
            tickets: 0,
            users: users::Users::default(),
            managers: store.manager_addrs(),
            inputs: vec![Input::Leader { raft_id: leadership.raft_id }],
            reports: Reports::default(),
            stalled: false,
        };
        if store.cluster().is_none()
            && let Some(founding) = leadership.bootstrap.clone()
        {
            // After a restart nobody waits for it.
            let waiting = leadership.founding.lock().take();
            let id = leader.ticket(waiting);
            let founding = Box::new(founding);
            leader.inputs.push(Input::Bootstrap { id, founding });
        }
        if let Some(node) = leadership.forced.clone()
            && !knows(&store, leadership.raft_id)
        {
            let id = leader.ticket(None);
            leader.inputs.push(Input::ForceNew { id, node, raft_id: leadership.raft_id });
        }
        leader
    }

    /// Ends with `None` when the Raft node cannot go on.
    async fn run(mut self, mut inbox: Inbox) -> Option<Restart> {
        loop {
            self.step().await?;
            if let Some(correction) = self.clock.correction(&self.view) {
                if let ClockCorrection::Back(batch) = correction {
                    self.propose(batch).await?;
                }
                return Some(Restart);
            }
            let deadlines = [self.control.deadline(), self.reports.deadline()];
            let deadline = deadlines.into_iter().flatten().min();
            let wait = deadline.map_or(Duration::MAX, |deadline| deadline.since(self.clock.now()));
            let (next, stalled) =
                detect_stall(&self.env, self.env.timeout(wait.min(CORRECTION_DELAY), inbox.next()))
                    .await;
            let mut next = match next {
                Some(None) => return None,
                Some(first) => first,
                // A deadline is due.
                None => None,
            };
            if std::mem::take(&mut self.stalled) || stalled {
                self.env.sleep(STALL_GRACE_PERIOD).await;
            }
            for beat in inbox.beats() {
                self.take(beat);
            }
            let mut taken = self.reports.weight();
            while let Some(command) = next {
                taken += weight(&command);
                self.take(command);
                next = if taken < TAKEN { inbox.command() } else { None };
            }
        }
    }

    fn ticket(&mut self, reply: Option<Reply>) -> u64 {
        self.tickets += 1;
        if let Some(reply) = reply {
            self.waiting.insert(self.tickets, reply);
        }
        self.tickets
    }

    /// Whoever asked may have gone away since, so answers may find nobody.
    fn take(&mut self, command: Command) {
        let weight = weight(&command);
        match command {
            Command::Write { write, user, reply } => {
                let id = self.ticket(Some(reply));
                self.users.add(id, user, &write);
                self.inputs.push(Input::Write { id, write: *write });
            }
            Command::Statuses { session_id, caller, updates, reply } => {
                let id = self.ticket(Some(reply));
                let report = Input::TaskStatuses { id, session_id, caller, updates };
                self.reports.add(report, weight);
            }
            Command::Open { session_id, request, messages } => {
                let start = session_message::Message::Start(SessionStart {
                    session_id: session_id.clone(),
                    heartbeat_period_ns: self.heartbeat_ns(),
                });
                // The queue is new and empty.
                drop(messages.try_send(message(start)));
                drop(messages.try_send(message(managers(&self.managers))));
                let node_id = request.node_id.clone();
                let session = Session { node_id: node_id.clone(), messages };
                self.sessions.insert(session_id.clone(), session);
                self.take_reports();
                self.inputs.push(Input::SessionOpened { session_id, caller: node_id, request });
            }
            Command::Close { session_id } => {
                // One that was ended here is closed for control already.
                if self.sessions.remove(&session_id).is_some() {
                    self.take_reports();
                    self.inputs.push(Input::SessionClosed { session_id });
                }
            }
            Command::Heartbeat { caller, request, reply } => {
                let obstacle = request.obstacle();
                let (report, restarts) = (request.reachability, request.restarts);
                let HeartbeatRequest { session_id, held_index, issuer_digest, kernel, .. } =
                    request;
                let session = self.sessions.get(&session_id);
                let known = session.is_some_and(|session| session.node_id == caller);
                reply.send(known.then(|| self.heartbeat_ns())).ok();
                if known {
                    let store = self.view.store();
                    if store.node(&caller).is_some_and(|node| node.obstacle() != obstacle) {
                        let (session_id, caller) = (session_id.clone(), caller.clone());
                        self.inputs.push(Input::Obstacle { session_id, caller, obstacle });
                    }
                    if !request.members_unchecked
                        && store.node(&caller).is_some_and(|node| node.has_unchecked_members())
                    {
                        let (session_id, caller) = (session_id.clone(), caller.clone());
                        self.inputs.push(Input::MembersChecked { session_id, caller });
                    }
                    if let Some(report) = report.filter(|it| it.encoded_len() <= REACHABILITY_BYTES)
                    {
                        let (session_id, caller) = (session_id.clone(), caller.clone());
                        self.inputs.push(Input::Reachability { session_id, caller, report });
                    }
                    if restarts {
                        let (session_id, caller) = (session_id.clone(), caller.clone());
                        self.inputs.push(Input::Restarts { session_id, caller });
                    }
                    if let Some(report) = request.volumes {
                        self.inputs.push(Input::Volumes { caller: caller.clone(), report });
                    }
                    let encryption = kernel.as_ref().and_then(|kernel| kernel.encryption.as_ref());
                    if let Some(report) =
                        encryption.filter(|it| it.encoded_len() <= ENCRYPTION_BYTES)
                    {
                        let (caller, report) = (caller.clone(), report.clone());
                        self.inputs.push(Input::Encryption { caller, report });
                    }
                    // A daemon that has not attached its programs yet knows no NIC.
                    if let Some(kernel) = kernel.as_ref().filter(|it| !it.is_detached())
                        && store.node(&caller).is_some_and(|it| kernel.xdp_nics().ne(it.xdp_nics()))
                    {
                        let nics = kernel.xdp_nics().map(str::to_owned).collect();
                        self.inputs.push(Input::Xdp { caller: caller.clone(), nics });
                    }
                    if let Some(kernel) = kernel.as_ref().filter(|it| !it.is_detached())
                        && store
                            .node(&caller)
                            .is_some_and(|it| it.serves_ipv6 != kernel.serves_ipv6)
                    {
                        let (caller, serves) = (caller.clone(), kernel.serves_ipv6);
                        self.inputs.push(Input::ServesIpv6 { caller, serves });
                    }
                    kernel.into_iter().for_each(|kernel| self.kernels.heard(&caller, kernel));
                    let beat = Input::Heartbeat { session_id, caller, held_index, issuer_digest };
                    self.inputs.push(beat);
                }
            }
            Command::Usage { caller, samples, reply } => {
                reply.send(()).ok();
                self.inputs.push(Input::Usage { caller, samples });
            }
            Command::Traffic { caller, report, reply } => {
                reply.send(()).ok();
                self.inputs.push(Input::Traffic { caller, report });
            }
            Command::Resolved { service_id, name, lookup } => {
                self.inputs.push(Input::Resolved { service_id, name, lookup });
            }
            Command::MemberRemoved { raft_id } => {
                self.inputs.push(Input::MemberRemoved { raft_id });
            }
            Command::Progress { kernels, reply } => {
                let progress = self.control.progress(&self.view.store());
                drop(reply.send(if kernels { self.kernels.join(progress) } else { progress }));
            }
        }
    }

    /// Lets no report wait any longer: what comes next may end its session.
    fn take_reports(&mut self) {
        self.inputs.append(&mut self.reports.take(self.clock.now()));
    }

    /// How often an agent must send a heartbeat, as the cluster's spec says.
    fn heartbeat_ns(&self) -> u64 {
        let store = self.view.store();
        let period = store.cluster().map_or(self.usual_heartbeat, |now| now.heartbeat_period());
        u64::try_from(period.as_nanos()).unwrap_or(u64::MAX)
    }

    /// Which managers' nodes answer this leader.
    fn reachable(&self, store: &Store) -> BTreeSet<String> {
        let metrics = self.raft.metrics();
        let lease = self.timing.current().lease;
        let reachable = members::reachable(&metrics.borrow_watched(), lease);
        let nodes = store.managers().filter(|node| {
            node.manager.as_ref().is_some_and(|manager| reachable.contains(&manager.raft_id))
        });
        nodes.map(|node| node.id.clone()).collect()
    }

    /// One step of the control plane and what follows from it. `None`: Raft has stopped.
    async fn step(&mut self) -> Option<()> {
        let now = self.clock.now();
        let writes = |input: &Input| matches!(input, Input::Write { .. });
        let is_due = self.reports.deadline().is_some_and(|due| due <= now);
        if is_due || self.reports.weight() >= TAKEN || self.inputs.iter().any(writes) {
            self.take_reports();
        }
        let mut inputs = vec![Input::Reachable { node_ids: self.reachable(&self.view.store()) }];
        inputs.append(&mut self.inputs);
        let step = self.control.step(&self.view.store(), inputs, self.clock.now());
        for (session_id, reason) in step.closed {
            if let Some(session) = self.sessions.remove(&session_id) {
                drop(session.messages.try_send(Err(status::refused(&reason))));
            }
        }
        let mut committed = None;
        let users = self.users.take(&step.on_commit, step.refused.iter().map(|(id, _)| *id));
        if let Some(batch) = step.batch.map(|it| Batch { users, ..it }) {
            let proposed_at = self.env.now();
            let (outcome, stalled) = detect_stall(&self.env, self.propose(batch)).await;
            self.stalled |= stalled;
            let outcome = outcome?;
            self.view.commits.add(self.env.since(proposed_at));
            if let Some(conflict) = outcome.conflict {
                // Only a fault in a role can do this; what it staged is dropped and made anew.
                error!(conflict, "the store refused the leader's own batch");
                self.control.lost();
                let lost = step.on_commit.iter().map(|(id, _)| id);
                for id in lost.chain(step.refused.iter().map(|(id, _)| id)) {
                    self.waiting.remove(id);
                }
                self.env.sleep(RETRY_INTERVAL).await;
                return Some(());
            }
            self.control.committed(outcome.index);
            committed = Some(outcome.index);
        }
        for line in step.log {
            if line.is_warning { warn!("{}", line.text) } else { info!("{}", line.text) }
        }
        let store = self.view.store();
        let stored = step.on_commit.into_iter().map(|(id, answer)| (id, Ok(answer.result(&store))));
        let refused = step.refused.into_iter().map(|(id, refusal)| (id, Err(refusal)));
        let answers = stored.chain(refused).collect();
        self.answer(answers, committed);
        self.tell_managers(&store);
        self.tell_certificate_policies(&store);
        self.tell_assignments(&store);
        Some(())
    }

    /// Answers what a step decided. A refusal speaks of the step's batch as of the store, so it is
    /// told once that has committed; where there was none, once a quorum has confirmed that nobody
    /// else leads. The loop does not wait for that.
    ///
    /// * `committed` - index of the step's batch.
    fn answer(
        &mut self,
        answers: Vec<(u64, Result<WriteResult, Refusal>)>,
        committed: Option<u64>,
    ) {
        let answers: Vec<_> = answers
            .into_iter()
            .filter_map(|(id, answer)| Some((self.waiting.remove(&id)?, answer)))
            .collect();
        if answers.is_empty() {
            return;
        }
        let tell = move || {
            for (reply, answer) in answers {
                // Whoever asked may be gone.
                drop(reply.send(answer));
            }
        };
        if let Some(index) = committed {
            self.env.witness(&Observation::Answers { term: self.term, index });
            return tell();
        }
        let raft = self.raft.clone();
        self.env.spawn(Box::pin(async move {
            if raft.ensure_linearizable(ReadPolicy::ReadIndex).await.is_ok() {
                tell();
            }
        }));
    }

    /// Proposes until Raft takes the batch: a starved machine's lease may be in doubt for a moment.
    async fn propose(&self, batch: Batch) -> Option<Outcome> {
        self.env.witness(&Observation::Proposes(self.term, &batch));
        loop {
            let (responder, complete) = ProgressResponder::complete_only();
            let write = self.raft.write(Proposal(batch.clone()));
            if let Err(ended) = write.with_leader(self.term).responder(responder).await {
                warn!(%ended, "the proposal failed");
                return None;
            }
            match complete.await {
                Ok(Ok(response)) => return Some(response.data),
                // It was refused before it entered the log, so it may be proposed again.
                Ok(Err(ClientWriteError::ForwardToLeader(reason))) => {
                    debug!(%reason, "proposal deferred");
                    self.env.witness(&Observation::Waits);
                    self.env.sleep(RETRY_INTERVAL).await;
                }
                Ok(Err(failure)) => {
                    warn!(%failure, "the proposal failed");
                    return None;
                }
                Err(_dropped) => {
                    warn!("Raft dropped the proposal");
                    return None;
                }
            }
        }
    }

    fn tell_managers(&mut self, store: &Store) {
        let now = store.manager_addrs();
        if now != self.managers {
            self.managers = now;
            for session in self.sessions.values() {
                // One whose queue is full is ended with its next assignments.
                drop(session.messages.try_send(message(managers(&self.managers))));
            }
        }
    }

    /// Tells nodes what their certificates should say, and which roots to trust.
    fn tell_certificate_policies(&mut self, store: &Store) {
        let policies = self.control.certificate_policies(store);
        if policies.is_empty() {
            return;
        }
        let root_ca = store.cluster().and_then(|cluster| cluster.root_ca.as_ref());
        let roots_pem = root_ca.map(shoal_identity::roots_pem).unwrap_or_default();
        for policy in policies {
            let told = session_message::Message::Standing(Standing {
                role: policy.role.into(),
                issuer_digest: policy.issuer_digest,
                roots_pem: roots_pem.clone(),
                raft_id: policy.raft_id,
            });
            self.send(&policy.session_id, told);
        }
    }

    fn tell_assignments(&mut self, store: &Store) {
        for (session_id, assignments) in self.control.assignments(store) {
            self.send(&session_id, session_message::Message::Assignments(assignments));
        }
    }

    /// A session that cannot take what it must know ends: the agent opens a new one and gets all of
    /// it anew, which is less than what it has missed.
    fn send(&mut self, session_id: &str, what: session_message::Message) {
        let Some(session) = self.sessions.get(session_id) else { return };
        if session.messages.try_send(message(what)).is_err() {
            debug!(session_id, "closing the session of a disconnected or slow agent");
            self.sessions.remove(session_id);
            self.take_reports();
            self.inputs.push(Input::SessionClosed { session_id: session_id.to_owned() });
        }
    }
}

/// Whether the store has a manager of this Raft id.
fn knows(store: &Store, raft_id: u64) -> bool {
    store.holder(&Claim::RaftId(raft_id)).is_some()
}

/// How much a command adds to a batch at most, as [`TAKEN`] counts it.
fn weight(command: &Command) -> usize {
    match command {
        // It names a large object in a few words.
        Command::Write { write, .. } if changes_labels(write) => TAKEN,
        Command::Write { write, .. } => 1 + (write.encoded_len() >> 10),
        Command::Statuses { updates, .. } => 1 + updates.len(),
        _ => 1,
    }
}

/// Of a secret or a config, which is written whole.
fn changes_labels(write: &Write) -> bool {
    use write::Write::{UpdateConfig, UpdateSecret};
    matches!(write.write, Some(UpdateConfig(_) | UpdateSecret(_)))
}

fn message(message: session_message::Message) -> Result<SessionMessage, Status> {
    Ok(SessionMessage { message: Some(message) })
}

fn managers(addrs: &[String]) -> session_message::Message {
    session_message::Message::Managers(Managers { addrs: addrs.to_vec() })
}

#[cfg(test)]
mod tests;
