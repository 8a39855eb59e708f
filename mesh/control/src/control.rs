//! One leader's control: takes inputs, runs the roles, makes the next batch.
//!
//! The roles run in the order of [`crate::roles`], and again while one of them still changes
//! something, so that a batch leaves nothing to do but wait. Control remembers only what may be
//! lost with a leader: sessions, what was sent on them, and what each role still has to look at.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::id::IdSource;
use shoal_api::time::Timestamp;
use shoal_api::{
    Assignments, Batch, EncryptionReport, JoinRequest, NodeProgress, Obstacle, Reachability,
    SessionRequest, TaskSample, TaskStatusUpdate, TrafficReport, VolumeReport, Write,
};

use crate::answer::WriteAnswer;
use crate::bootstrap::{self, Founding};
use crate::dispatcher::{Dispatcher, Heartbeat};
use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::log::{self, LogLine};
use crate::nodes::certificate_policy::CertificatePolicy;
use crate::nodes::membership::{self, Reachable};
use crate::nodes::{node_input, node_registration};
use crate::refusal::Refusal;
use crate::requests;
use crate::role::StepContext;
use crate::roles::Roles;
use crate::services::backend_names::{self, Lookup};
use crate::store::Store;
use crate::volumes;

/// What the leader's loop tells control.
#[derive(Clone, Debug)]
pub enum Input {
    /// The first manager's first write: cluster, ingress network and its own node. Where a cluster
    /// exists already, only the node is written.
    Bootstrap {
        /// Ticket: the answer carries the same number.
        id: u64,
        /// What the manager brings.
        founding: Box<Founding>,
    },
    /// The operator started this manager with `--force-new-cluster`: it is Raft's only member now,
    /// and the other managers become workers.
    ForceNew {
        /// Ticket: the answer carries the same number.
        id: u64,
        /// The manager's own node, with its present address.
        node: JoinRequest,
        /// The manager's present id in Raft: one more than the last that the store gave.
        raft_id: u64,
    },
    /// A write that a user or a joining node asked for.
    Write {
        /// Ticket: the answer carries the same number.
        id: u64,
        /// What to write.
        write: Write,
    },
    /// A node opened a session. The node is ready from now on, and its older session ends.
    SessionOpened {
        /// New and unique.
        session_id: String,
        /// Node id of the caller's certificate.
        caller: String,
        /// What the node says about itself.
        request: SessionRequest,
    },
    /// The stream of a session broke. The node is marked down only when it has missed its
    /// heartbeats.
    SessionClosed {
        /// The session.
        session_id: String,
    },
    /// A heartbeat of a node.
    Heartbeat {
        /// The session.
        session_id: String,
        /// Node id of the caller's certificate. A heartbeat for another node's session is ignored.
        caller: String,
        /// Raft index that the node's kernel holds.
        held_index: u64,
        /// Digest in hex of the root that issued the node's certificate; empty when unknown.
        issuer_digest: String,
    },
    /// Something else than before, or nothing any more, keeps a node from running new tasks.
    Obstacle {
        /// The session.
        session_id: String,
        /// Node id of the caller's certificate.
        caller: String,
        /// What it is.
        obstacle: Obstacle,
    },
    /// XDP runs on other NICs of a node than before.
    Xdp {
        /// Node id of the caller's certificate.
        caller: String,
        /// Their names.
        nics: Vec<String>,
    },
    /// A node has got its first IPv6 address for published ports, or has lost its last.
    ServesIpv6 {
        /// Node id of the caller's certificate.
        caller: String,
        /// Whether it has one now.
        serves: bool,
    },
    /// A node whose daemon has started has reported which of its members still run.
    MembersChecked {
        /// The session.
        session_id: String,
        /// Node id of the caller's certificate.
        caller: String,
    },
    /// A node reports which hosts its probes reach.
    Reachability {
        /// The session.
        session_id: String,
        /// Node id of the caller's certificate.
        caller: String,
        /// What the probes found.
        report: Reachability,
    },
    /// A node reports how far it is with encryption.
    Encryption {
        /// Node id of the caller's certificate.
        caller: String,
        /// Its keys, and whom it reaches.
        report: EncryptionReport,
    },
    /// A node reports which volumes it has.
    Volumes {
        /// Node id of the caller's certificate.
        caller: String,
        /// Their names.
        report: VolumeReport,
    },
    /// A node's daemon stops in order, and is expected back soon.
    Restarts {
        /// The session.
        session_id: String,
        /// Node id of the caller's certificate.
        caller: String,
    },
    /// A node reports the states of its tasks.
    TaskStatuses {
        /// Ticket: the answer carries the same number, and comes once the statuses are committed.
        id: u64,
        /// The session.
        session_id: String,
        /// Node id of the caller's certificate.
        caller: String,
        /// Statuses of the node's own tasks. Those of other nodes' tasks, and those that would go
        /// back to an earlier state, are ignored.
        updates: Vec<TaskStatusUpdate>,
    },
    /// A node reports what its tasks of autoscaled services carry.
    Usage {
        /// Node id of the caller's certificate. Samples of other nodes' tasks are ignored.
        caller: String,
        /// One for each task.
        samples: Vec<TaskSample>,
    },
    /// A node reports the traffic that the leader steers new connections by.
    Traffic {
        /// Node id of the caller's certificate. Figures of other nodes' tasks are ignored.
        caller: String,
        /// The figures.
        report: TrafficReport,
    },
    /// The leader has looked up the DNS name of an external backend.
    Resolved {
        /// The service that has the backend.
        service_id: String,
        /// The name.
        name: String,
        /// The result.
        lookup: Lookup,
    },
    /// The managers that answered this leader within its lease, the leader among them. Until the
    /// first of these inputs all managers count as reachable.
    Reachable {
        /// Their node ids.
        node_ids: BTreeSet<String>,
    },
    /// Whose control this is: that manager's own node may be silent for longer than others.
    Leader {
        /// The manager's id in Raft.
        raft_id: u64,
    },
    /// Raft's committed membership no longer has a manager that was being demoted.
    MemberRemoved {
        /// The manager's id in Raft.
        raft_id: u64,
    },
}

/// What one step of control results in.
#[derive(Debug, Default)]
pub struct Step {
    /// The batch to propose. Its outcome must be reported before the next step.
    pub batch: Option<Batch>,
    /// Requests to refuse at once, by ticket.
    pub refused: Vec<(u64, Refusal)>,
    /// Requests to answer when the batch is committed, by ticket. Without a batch they are answered
    /// at once; if the batch is lost, with an error.
    pub on_commit: Vec<(u64, WriteAnswer)>,
    /// Sessions to end at once, and why. The node must open a new one.
    pub closed: Vec<(String, Refusal)>,
    /// Lines to log when the batch is committed.
    pub log: Vec<LogLine>,
}

impl Step {
    fn answer(&mut self, answers: impl IntoIterator<Item = (u64, Result<WriteAnswer, Refusal>)>) {
        for (id, answer) in answers {
            match answer {
                Ok(answer) => self.on_commit.push((id, answer)),
                Err(refusal) => self.refused.push((id, refusal)),
            }
        }
    }
}

/// One leader's control.
#[derive(Debug)]
pub struct Control {
    ids: IdSource,
    roles: Roles,
    reachable: Reachable,
    /// Index of the store that the roles have seen.
    known: u64,
    /// The next step must look at everything: the leader is new, a proposal was lost, or somebody
    /// else wrote to the store.
    full_pass: bool,
    in_flight: bool,
    /// The objects that the proposed batch touches.
    staged: Vec<Touched>,
    /// The last step stopped before all was done, and the next one is due at this instant.
    more_at: Option<Timestamp>,
    /// When the next removed node may be forgotten.
    forget_at: Option<Timestamp>,
    #[cfg(feature = "planted-faults")]
    ignores_volumes: bool,
}

impl Control {
    /// The control of a new leader. Its first step looks at everything.
    ///
    /// * `ids` - each leader needs one with another key.
    /// * `last_seen` - when each node was last heard of, where that is known. A node is silent
    ///   three missed heartbeats after that, or after `now`.
    #[must_use]
    pub fn new(
        store: &Store,
        ids: IdSource,
        now: Timestamp,
        last_seen: &BTreeMap<String, Timestamp>,
    ) -> Self {
        Self {
            ids,
            roles: Roles::new(Dispatcher::new(store, now, last_seen)),
            reachable: None,
            known: store.index(),
            full_pass: true,
            in_flight: false,
            staged: Vec::new(),
            more_at: None,
            forget_at: None,
            #[cfg(feature = "planted-faults")]
            ignores_volumes: false,
        }
    }

    /// Takes the inputs and makes the next batch.
    pub fn step(&mut self, store: &Store, inputs: Vec<Input>, now: Timestamp) -> Step {
        if self.in_flight || self.known != store.index() {
            self.full_pass = true;
        }
        self.in_flight = false;
        self.known = store.index();
        if std::mem::take(&mut self.full_pass) {
            self.roles.reset(store);
            self.forget_at = membership::next_forgotten(store);
        }
        let mut draft = Draft::new(store, now);
        let mut step = Step::default();
        step.answer(self.roles.dispatcher_mut().begin(&mut draft));
        for input in inputs {
            self.take_in(&mut draft, &mut step, input, now);
        }
        if self.forget_at.is_some_and(|at| at <= now) {
            membership::forget_removed(&mut draft);
        }
        let mut context = StepContext::new(&mut self.ids);
        #[cfg(feature = "planted-faults")]
        {
            context.ignores_volumes = self.ignores_volumes;
        }
        self.roles.run(&mut draft, &mut context);
        step.closed.append(&mut context.closed);
        step.log.append(&mut context.log);
        step.answer(self.roles.dispatcher_mut().fill(&mut draft));
        self.roles.end_step(&draft);
        self.more_at = self.roles.has_more().then_some(now);
        if draft.touched_since(0).contains(&Touched::Cluster) {
            self.forget_at = membership::next_forgotten(&draft);
        }
        step.log.extend(log::of_changes(&draft));
        step.log.extend(volumes::log_lines(&draft));
        step.log.extend(self.roles.dispatcher().drain_timeouts(store));
        (step.batch, self.staged) = draft.finish();
        self.in_flight = step.batch.is_some();
        step
    }

    /// The step's batch is committed, and the store has it at this index.
    pub fn committed(&mut self, index: u64) {
        self.in_flight = false;
        self.known = index;
        self.roles.dispatcher_mut().committed(index, &std::mem::take(&mut self.staged));
    }

    /// The step's batch was not committed. The next step looks at everything again.
    pub fn lost(&mut self) {
        self.in_flight = false;
        self.staged.clear();
        self.full_pass = true;
    }

    /// From now on, the scheduler places tasks as if they had no volumes.
    #[cfg(feature = "planted-faults")]
    pub fn ignore_volumes(&mut self) {
        self.ignores_volumes = true;
    }

    /// Whether the next step looks at everything.
    #[cfg(test)]
    pub(crate) fn looks_at_everything(&self) -> bool {
        self.full_pass
    }

    /// When the next step is due if no input comes.
    #[must_use]
    pub fn deadline(&self) -> Option<Timestamp> {
        [self.more_at, self.forget_at, self.roles.deadline()].into_iter().flatten().min()
    }

    /// What to send on each open session now: first the complete set of assignments, then changes.
    /// To be called after every step, committed or without a batch.
    pub fn assignments(&mut self, store: &Store) -> Vec<(String, Assignments)> {
        let steering = self.roles.traffic.role.take_changes();
        self.roles.dispatcher_mut().assignments(store, steering)
    }

    /// Certificate policies that changed since each open session was told: what the node's
    /// certificate should say, and which roots the node should trust. To be called after every
    /// step, as [`assignments`](Self::assignments) is.
    pub fn certificate_policies(&mut self, store: &Store) -> Vec<CertificatePolicy> {
        self.roles.dispatcher_mut().certificate_policies(store)
    }

    /// For each node, the Raft index that its kernel holds, and the one that it should hold.
    #[must_use]
    pub fn progress(&self, store: &Store) -> Vec<NodeProgress> {
        let mut holdups = self.roles.encryptor.role.holdups(store);
        let mut nodes = self.roles.dispatcher().progress(store);
        for node in &mut nodes {
            node.holds_up_encryption = holdups.remove(node.node_id.as_str()).unwrap_or_default();
        }
        crate::features::report_skew(store, &mut nodes);
        nodes
    }

    fn take_in(&mut self, draft: &mut Draft<'_>, step: &mut Step, input: Input, now: Timestamp) {
        let (id, result) = match input {
            Input::Bootstrap { id, founding } => {
                (id, bootstrap::bootstrap(draft, &mut self.ids, *founding))
            }
            Input::ForceNew { id, node, raft_id } => {
                (id, bootstrap::force_new(draft, node, raft_id))
            }
            Input::Write { id, write, .. } => {
                (id, requests::write(draft, &mut self.ids, write, &self.reachable))
            }
            Input::TaskStatuses { id, session_id, caller, updates } => {
                let dispatcher = self.roles.dispatcher_mut();
                return step.answer(dispatcher.statuses(draft, id, session_id, &caller, updates));
            }
            Input::SessionOpened { session_id, caller, request } => {
                let dispatcher = self.roles.dispatcher_mut();
                step.closed.extend(dispatcher.opened(draft, session_id, &caller, request, now));
                return;
            }
            Input::SessionClosed { session_id } => {
                return self.roles.dispatcher_mut().closed(&session_id);
            }
            Input::Heartbeat { session_id, caller, held_index, issuer_digest } => {
                let heartbeat = Heartbeat { held_index, issuer_digest, now };
                let dispatcher = self.roles.dispatcher_mut();
                step.closed.extend(dispatcher.heartbeat(draft, session_id, &caller, heartbeat));
                return;
            }
            Input::Obstacle { session_id, caller, obstacle } => {
                let dispatcher = self.roles.dispatcher_mut();
                return dispatcher.obstacle(draft, &session_id, &caller, obstacle);
            }
            Input::Xdp { caller, nics } => {
                return node_registration::runs_xdp(draft, &caller, node_input::xdp_nics(&nics));
            }
            Input::ServesIpv6 { caller, serves } => {
                return node_registration::serves_ipv6(draft, &caller, serves);
            }
            Input::MembersChecked { session_id, caller } => {
                return self.roles.dispatcher_mut().members_checked(draft, &session_id, &caller);
            }
            Input::Reachability { session_id, caller, report } => {
                let dispatcher = self.roles.dispatcher_mut();
                return dispatcher.reachability(draft, &session_id, &caller, &report);
            }
            Input::Encryption { caller, report } => {
                let node = draft.node(&caller).map(|node| Id::of(&node.id));
                return node.map_or((), |node| self.roles.encryptor.role.heard(node, report));
            }
            Input::Volumes { caller, report } => {
                return self.roles.inventory.role.heard(Id::of(&caller), report);
            }
            Input::Restarts { session_id, caller } => {
                let dispatcher = self.roles.dispatcher_mut();
                return step.log.extend(dispatcher.restarts(draft, &session_id, &caller));
            }
            Input::Usage { caller, samples } => {
                step.log.extend(self.roles.canaries.heard(draft, &caller, &samples));
                return self.roles.autoscaler_mut().heard(draft, &caller, samples);
            }
            Input::Traffic { caller, report } => {
                return self.roles.traffic.role.heard(draft, &caller, &report);
            }
            Input::Resolved { service_id, name, lookup } => {
                return backend_names::resolved(draft, &service_id, &name, lookup);
            }
            Input::Reachable { node_ids } => {
                self.reachable = Some(node_ids);
                return;
            }
            Input::Leader { raft_id } => return self.roles.dispatcher_mut().runs_on(raft_id),
            Input::MemberRemoved { raft_id } => return membership::member_removed(draft, raft_id),
        };
        step.answer([(id, result)]);
    }
}
