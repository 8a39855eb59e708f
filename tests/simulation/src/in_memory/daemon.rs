//! A node's daemon: it carries the agent's messages in a session that may break, and renews its
//! certificate.

use std::collections::VecDeque;
use std::time::Duration;

use shoal_api::id::IdSource;
use shoal_api::time::Timestamp;
use shoal_api::{
    Assignments, GenericResource, JoinRequest, NodeDescription, RenewWrite, SessionRequest,
    TaskStatusUpdate, Write, generic_resource, write,
};
use shoal_control::Input;

use crate::agent::{Agent, Behavior};
use crate::bootstrap::{self, Certificate};
use crate::rng::Rng;

const MEMORY: u64 = 4 << 30;

/// One node's daemon.
#[derive(Debug)]
pub struct Daemon {
    pub agent: Agent,
    pub certificate: Certificate,
    /// The root that the leader wants to have issued its certificate.
    pub wanted_issuer: Option<String>,
    /// Ticket of a renewal that is not answered yet.
    pub renewing: Option<u64>,
    pub session: Option<String>,
    /// Instance id of this start of its daemon.
    pub instance: String,
    memory_bytes: u64,
    /// Another daemon that runs on a copy of the node's state.
    pub copy: Option<Copied>,
    /// It is cut off or crashed until then.
    pub away_until: Timestamp,
    /// Messages on their way, with the time when they arrive.
    pub inbox: VecDeque<(Timestamp, Assignments)>,
    /// The report that is not answered yet: its ticket and statuses.
    in_flight: Option<(u64, Vec<TaskStatusUpdate>)>,
    retry_at: Timestamp,
    beat_at: Timestamp,
}

/// A daemon on a copy of a node's state. It only tries to open the node's session.
#[derive(Debug)]
pub struct Copied {
    pub instance: String,
    pub session: Option<String>,
    pub retry_at: Timestamp,
}

impl Copied {
    fn tick(&mut self, node: &str, now: Timestamp, ids: &mut IdSource) -> Option<Input> {
        if self.session.is_some() || now < self.retry_at {
            return None;
        }
        let session_id = ids.next_id();
        self.session = Some(session_id.clone());
        Some(open(session_id, node, &self.instance, MEMORY))
    }
}

/// The request of the node with this number to join, without a token.
pub fn join_request(number: u32) -> JoinRequest {
    bootstrap::join_request(&format!("n{number}"), number)
}

/// * `memory_bytes` - the memory that the node has now.
fn open(session_id: String, node: &str, instance: &str, memory_bytes: u64) -> Input {
    let (node_id, instance) = (node.to_owned(), instance.to_owned());
    let number = node.trim_start_matches('n');
    let odd = number.ends_with(['1', '3', '5', '7', '9']);
    let ssd =
        GenericResource { kind: "SSD".into(), value: Some(generic_resource::Value::Discrete(3)) };
    let description = NodeDescription {
        hostname: format!("h{number}"),
        os: "linux".into(),
        arch: "amd64".into(),
        nano_cpus: 4_000_000_000,
        memory_bytes,
        labels: [("disk".to_owned(), if odd { "ssd" } else { "hdd" }.to_owned())].into(),
        generic: if odd { vec![ssd] } else { Vec::new() },
        ..bootstrap::description()
    };
    let description = Some(description);
    let request = SessionRequest { node_id, instance, description, ..SessionRequest::default() };
    Input::SessionOpened { session_id, caller: node.to_owned(), request }
}

impl Daemon {
    pub fn new(node: String, certificate: Certificate) -> Self {
        Self {
            agent: Agent::new(node, Behavior::default()),
            certificate,
            wanted_issuer: None,
            renewing: None,
            session: None,
            instance: "first".into(),
            memory_bytes: MEMORY,
            copy: None,
            away_until: Timestamp(0),
            inbox: VecDeque::new(),
            in_flight: None,
            retry_at: Timestamp(0),
            beat_at: Timestamp(0),
        }
    }

    /// The daemon takes its session for broken.
    pub fn disconnect(&mut self, now: Timestamp, rng: &Rng) {
        self.session = None;
        self.inbox.clear();
        self.agent.stream.interrupt();
        self.in_flight = None;
        self.wanted_issuer = None;
        self.renewing = None;
        self.retry_at = now + rng.up_to(Duration::from_secs(1));
    }

    /// The node loses its power: all its tasks end, and its daemon starts anew.
    pub fn lose_power(&mut self, ids: &mut IdSource) {
        self.instance = ids.next_id();
        self.agent.lose_power();
    }

    /// One tick: what the node does, and what it tells the leader.
    pub fn tick(&mut self, now: Timestamp, rng: &Rng, ids: &mut IdSource) -> Vec<Input> {
        self.agent.step_tasks(now, rng);
        let copied = self.copy.as_mut().and_then(|copy| copy.tick(&self.agent.node, now, ids));
        let mut inputs = self.tick_session(now, rng, ids);
        inputs.extend(copied);
        inputs
    }

    fn tick_session(&mut self, now: Timestamp, rng: &Rng, ids: &mut IdSource) -> Vec<Input> {
        if now < self.away_until {
            return Vec::new();
        }
        let Some(session_id) = self.session.clone() else {
            if now < self.retry_at {
                return Vec::new();
            }
            let session_id = ids.next_id();
            self.session = Some(session_id.clone());
            self.beat_at = now + Duration::from_secs(1);
            // The host may have another amount of memory by now.
            if rng.one_in(8) {
                self.memory_bytes = if self.memory_bytes == MEMORY { MEMORY / 4 } else { MEMORY };
            }
            return vec![open(session_id, &self.agent.node, &self.instance, self.memory_bytes)];
        };
        while self.inbox.front().is_some_and(|(at, _)| *at <= now) {
            let (_, message) = self.inbox.pop_front().expect("it was looked at");
            self.agent.receive(message, now, rng).expect("the leader keeps to the protocol");
        }
        let mut inputs = Vec::new();
        if now >= self.beat_at {
            self.beat_at = now + Duration::from_secs(1);
            let held_index = self.agent.stream.held;
            inputs.push(Input::Heartbeat {
                session_id: session_id.clone(),
                caller: self.agent.node.clone(),
                held_index,
                issuer_digest: self.certificate.issuer.clone(),
            });
        }
        inputs.extend(self.renew(ids));
        inputs.extend(self.report(session_id, ids));
        inputs
    }

    /// Asks for a certificate from the present issuer.
    fn renew(&mut self, ids: &mut IdSource) -> Option<Input> {
        let wanted = self.wanted_issuer.as_ref()?;
        if self.renewing.is_some() || *wanted == self.certificate.issuer {
            return None;
        }
        let id = ids.next_u64();
        self.renewing = Some(id);
        let node_id = self.agent.node.clone();
        let write = write::Write::Renew(RenewWrite { node_id, ..RenewWrite::default() });
        let write = Write { write: Some(write) };
        Some(Input::Write { id, write })
    }

    /// A report was answered. If it was not stored, the agent sends it again.
    pub fn answered(&mut self, ticket: u64, stored: bool) {
        let answered = self.in_flight.take_if(|(open, _)| *open == ticket);
        if let Some((_, updates)) = answered.filter(|_| stored) {
            self.agent.confirm(&updates);
        }
    }

    fn report(&mut self, session_id: String, ids: &mut IdSource) -> Option<Input> {
        if self.in_flight.is_some() {
            return None;
        }
        let updates = self.agent.updates();
        if updates.is_empty() {
            return None;
        }
        let id = ids.next_u64();
        self.in_flight = Some((id, updates.clone()));
        let caller = self.agent.node.clone();
        Some(Input::TaskStatuses { id, session_id, caller, updates })
    }
}
