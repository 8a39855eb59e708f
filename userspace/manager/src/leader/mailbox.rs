//! Mailbox of the leader's loop, to which the RPC services send commands; and the time of the
//! leader's last sign of life.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use shoal_api::{
    HeartbeatRequest, NodeProgress, SessionMessage, SessionRequest, TaskSample, TaskStatusUpdate,
    Write, WriteResult,
};
use shoal_control::Refusal;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use crate::platform::Env;

/// Commands that may wait for the loop; beyond it callers are told to come back later.
const QUEUE: usize = 4096;
/// Signs of life that may wait beside them: an agent gives its session up after three that nobody
/// answered, and there are at most 4,095 nodes.
const BEATS: usize = 4 * 4096;

/// Whoever waits for a write.
pub type Reply = oneshot::Sender<Result<WriteResult, Refusal>>;
/// Where an agent's messages go.
pub type Messages = mpsc::Sender<Result<SessionMessage, Status>>;

/// What the loop is asked to do.
#[expect(clippy::large_enum_variant, reason = "the largest, the heartbeat, is the most frequent")]
pub enum Command {
    /// A user's or node's write.
    Write {
        /// What for.
        write: Box<Write>,
        /// Who asked for it; empty for a node.
        user: String,
        /// Answered when the write has committed or was refused.
        reply: Reply,
    },
    /// An agent opens a session.
    Open {
        /// The session's id, made by the RPC.
        session_id: String,
        /// What the agent says of its node, which is that of its certificate.
        request: SessionRequest,
        /// Where its messages go, and in the end why there are no more.
        messages: Messages,
    },
    /// An agent's stream broke.
    Close {
        /// Which.
        session_id: String,
    },
    /// A sign of life.
    Heartbeat {
        /// Node id of the caller's certificate.
        caller: String,
        /// Of which session, and what the node holds.
        request: HeartbeatRequest,
        /// Until the next one, in nanoseconds; `None` when the session is not known.
        reply: oneshot::Sender<Option<u64>>,
    },
    /// States that tasks have reached.
    Statuses {
        /// Of which session.
        session_id: String,
        /// Node id of the caller's certificate.
        caller: String,
        /// The tasks.
        updates: Vec<TaskStatusUpdate>,
        /// Answered when the states have committed.
        reply: Reply,
    },
    /// What tasks carry whose service is autoscaled or judges a canary.
    Usage {
        /// Node id of the caller's certificate.
        caller: String,
        /// The tasks.
        samples: Vec<TaskSample>,
        /// Answered when the loop has taken them.
        reply: oneshot::Sender<()>,
    },
    /// The traffic that the leader steers new connections by.
    Traffic {
        /// Node id of the caller's certificate.
        caller: String,
        /// The figures.
        report: shoal_api::TrafficReport,
        /// Answered when the loop has taken them.
        reply: oneshot::Sender<()>,
    },
    /// The DNS name of a service's external backend was looked up.
    Resolved {
        /// The service.
        service_id: String,
        /// The name.
        name: String,
        /// Its addresses, or why it has none.
        lookup: Result<Vec<IpAddr>, String>,
    },
    /// Raft has let a member go that the store wants no more.
    MemberRemoved {
        /// Its Raft id.
        raft_id: u64,
    },
    /// Where every node's kernel stands.
    Progress {
        /// Also how those kernels are.
        kernels: bool,
        /// The answer.
        reply: oneshot::Sender<Vec<NodeProgress>>,
    },
}

/// Commands for the loop, while it runs.
#[derive(Clone, Default)]
pub struct Mailbox(Arc<Mutex<Option<Queues>>>);

#[derive(Clone)]
struct Queues {
    commands: mpsc::Sender<Command>,
    beats: mpsc::Sender<Command>,
}

/// What waits for the loop.
pub(super) struct Inbox {
    commands: mpsc::Receiver<Command>,
    /// Signs of life do not wait behind other commands: whoever is heard late would be taken for
    /// dead.
    beats: mpsc::Receiver<Command>,
}

/// This manager does not lead, or cannot keep up.
#[derive(Debug)]
pub struct NotServing;

impl Mailbox {
    /// Hands a command to the loop.
    ///
    /// # Errors
    /// [`NotServing`]: there is no loop, or its queue is full.
    pub fn send(&self, command: Command) -> Result<(), NotServing> {
        let Queues { commands, beats } = self.0.lock().clone().ok_or(NotServing)?;
        let queue = if matches!(command, Command::Heartbeat { .. }) { beats } else { commands };
        queue.try_send(command).map_err(|_full_or_closed| NotServing)
    }

    /// Whether the loop runs here.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|queues| !queues.commands.is_closed())
    }

    /// The loop starts: where it gets its commands from.
    pub(super) fn open(&self) -> Inbox {
        let (commands, waiting) = mpsc::channel(QUEUE);
        let (beats, heard) = mpsc::channel(BEATS);
        *self.0.lock() = Some(Queues { commands, beats });
        Inbox { commands: waiting, beats: heard }
    }

    /// The loop has ended.
    pub(super) fn close(&self) {
        *self.0.lock() = None;
    }
}

impl Inbox {
    /// The next of either kind; `None` when the mailbox is closed and nothing waits any more.
    pub(super) async fn next(&mut self) -> Option<Command> {
        tokio::select! {
            biased;
            Some(command) = self.commands.recv() => Some(command),
            Some(beat) = self.beats.recv() => Some(beat),
            else => None,
        }
    }

    /// The next command, if one waits.
    pub(super) fn command(&mut self) -> Option<Command> {
        self.commands.try_recv().ok()
    }

    /// All signs of life that wait.
    pub(super) fn beats(&mut self) -> Vec<Command> {
        (0..self.beats.len()).map_while(|_| self.beats.try_recv().ok()).collect()
    }
}

/// When this manager last heard a leader, and which.
#[derive(Clone)]
pub struct LastHeard {
    heard: Arc<Mutex<Heard>>,
    env: Env,
}

#[derive(Default)]
struct Heard {
    last: Option<(u64, Instant)>,
    /// `last` was made use of.
    taken: bool,
}

impl LastHeard {
    /// None was heard yet.
    #[must_use]
    pub fn new(env: Env) -> Self {
        Self { heard: Arc::default(), env }
    }

    /// The leader with this Raft id was heard now.
    pub fn note(&self, raft_id: u64) {
        *self.heard.lock() = Heard { last: Some((raft_id, self.env.now())), taken: false };
    }

    /// When a leader was heard last.
    #[must_use]
    pub fn at(&self) -> Option<Instant> {
        self.heard.lock().last.map(|(_, heard)| heard)
    }

    /// Whether a leader was heard within that time.
    #[must_use]
    pub fn within(&self, time: Duration) -> bool {
        self.at().is_some_and(|heard| self.env.since(heard) < time)
    }

    /// Whether a leader with another Raft id was heard within that time.
    #[must_use]
    pub fn another_within(&self, raft_id: u64, time: Duration) -> bool {
        let last = self.heard.lock().last;
        last.is_some_and(|(id, heard)| id != raft_id && self.env.since(heard) < time)
    }

    /// Which leader was heard last, and when; once only.
    pub(super) fn take(&self) -> Option<(u64, Instant)> {
        let mut heard = self.heard.lock();
        let taken = std::mem::replace(&mut heard.taken, true);
        heard.last.filter(|_| !taken)
    }
}
