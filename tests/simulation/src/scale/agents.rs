//! Simulated agents: each decodes what it is sent, runs it at once, and says so.
//!
//! An agent holds a session, beats as often as the cluster says and at once when it holds another
//! index, as the real one does. Its tasks run, or end, in the instant in which it hears of them.
//! It keeps only their states, because the memory of this process is measured.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use prost::Message as _;
use shoal_api::assignment_change::Item;
use shoal_api::time::Timestamp;
use shoal_api::{Assignments, NodeDescription, SessionRequest, Task, TaskState, TaskStatusUpdate};
use shoal_control::Input;

use crate::agent::{Behavior, Stream, status_update};
use crate::rng::Rng;

/// How often an agent says that it lives: what the cluster asks for where its spec says nothing.
const PERIOD: Duration = Duration::from_secs(1);

/// All agents.
pub(super) struct Agents {
    agents: Vec<Agent>,
    by_session: HashMap<String, usize>,
    by_node: HashMap<String, usize>,
    /// Who beats next, and when: one period for all, so the order never changes.
    beats: VecDeque<(Timestamp, usize)>,
    tickets: u64,
    /// It is healed, so no task fails.
    rng: Rng,
}

struct Agent {
    node_id: String,
    session_id: String,
    alive: bool,
    stream: Stream,
    bytes: u64,
    /// What it runs, and whether it was asked to stop it.
    tasks: HashMap<String, TaskState>,
}

/// What agents say after a message.
pub(super) struct Said {
    /// To put before control.
    pub(super) inputs: Vec<Input>,
    /// Ticket of the report among them, and how many tasks it says run now.
    pub(super) report: Option<(u64, usize)>,
}

impl Agents {
    /// An agent for each node; they open their sessions with what this gives.
    pub(super) fn of(
        node_ids: &[String],
        description: &NodeDescription,
        now: Timestamp,
    ) -> (Self, Vec<Input>) {
        let (agents, by_session, by_node, beats) = Default::default();
        let mut all = Self { agents, by_session, by_node, beats, tickets: 0, rng: Rng::new(0) };
        all.rng.heal();
        let nodes = u32::try_from(node_ids.len()).unwrap_or(u32::MAX).max(1);
        let opened = node_ids.iter().enumerate().map(|(number, node_id)| {
            let session_id = format!("session-{number:06}-of-{node_id}");
            all.by_session.insert(session_id.clone(), number);
            all.by_node.insert(node_id.clone(), number);
            // Evenly over the period, as agents that started at any time.
            let phase = PERIOD / nodes * u32::try_from(number).unwrap_or_default();
            all.beats.push_back((now + phase, number));
            all.agents.push(Agent {
                node_id: node_id.clone(),
                session_id: session_id.clone(),
                alive: true,
                stream: Stream::default(),
                bytes: 0,
                tasks: HashMap::new(),
            });
            let request = SessionRequest {
                node_id: node_id.clone(),
                description: Some(description.clone()),
                ..SessionRequest::default()
            };
            Input::SessionOpened { session_id, caller: node_id.clone(), request }
        });
        let opened = opened.collect();
        (all, opened)
    }

    /// Bytes that each agent was sent.
    pub(super) fn bytes(&self) -> impl Iterator<Item = u64> {
        self.agents.iter().map(|agent| agent.bytes)
    }

    /// The node goes silent. Gives how many tasks run there.
    pub(super) fn fail(&mut self, node_id: &str) -> usize {
        let Some(number) = self.by_node.get(node_id) else { return 0 };
        let agent = &mut self.agents[*number];
        agent.alive = false;
        agent.tasks.values().filter(|state| **state == TaskState::Running).count()
    }

    /// When the next agent beats.
    pub(super) fn next_beat(&self) -> Option<Timestamp> {
        self.beats.front().map(|(at, _)| *at)
    }

    /// The signs of life that are due.
    pub(super) fn beats(&mut self, now: Timestamp, inputs: &mut Vec<Input>) {
        while let Some((at, number)) = self.beats.front().copied()
            && at <= now
        {
            self.beats.pop_front();
            let agent = &self.agents[number];
            if agent.alive {
                inputs.push(agent.beat());
                self.beats.push_back((at + PERIOD, number));
            }
        }
    }

    /// Takes a message in as its node's agent would.
    pub(super) fn receive(&mut self, session_id: &str, bytes: &[u8]) -> Result<Said> {
        let number = self.by_session.get(session_id).context("a message for nobody")?;
        let agent = &mut self.agents[*number];
        agent.bytes += bytes.len() as u64;
        let mut said = Said { inputs: Vec::new(), report: None };
        if !agent.alive {
            return Ok(said);
        }
        let message = Assignments::decode(bytes).context("an agent reads what it is sent")?;
        let Some(message) = agent.stream.add(message)? else { return Ok(said) };
        let updates = agent.apply(message, &self.rng);
        said.inputs.push(agent.beat());
        if !updates.is_empty() {
            let running = updates
                .iter()
                .filter_map(|update| update.status.as_ref())
                .filter(|status| status.state() == TaskState::Running)
                .count();
            self.tickets += 1;
            said.report = Some((self.tickets, running));
            said.inputs.push(agent.report(self.tickets, updates));
        }
        Ok(said)
    }

    /// A task ends of itself.
    pub(super) fn kill(&mut self, task: &Task) -> Result<Input> {
        let number = self.by_node.get(&task.node_id).context("the task's node has an agent")?;
        let agent = &mut self.agents[*number];
        ensure!(agent.tasks.contains_key(&task.id), "the agent runs the task");
        agent.tasks.insert(task.id.clone(), TaskState::Failed);
        self.tickets += 1;
        Ok(agent.report(self.tickets, vec![status_update(task.id.clone(), TaskState::Failed)]))
    }
}

impl Agent {
    fn beat(&self) -> Input {
        Input::Heartbeat {
            session_id: self.session_id.clone(),
            caller: self.node_id.clone(),
            held_index: self.stream.held,
            issuer_digest: String::new(),
        }
    }

    fn report(&self, id: u64, updates: Vec<TaskStatusUpdate>) -> Input {
        let (session_id, caller) = (self.session_id.clone(), self.node_id.clone());
        Input::TaskStatuses { id, session_id, caller, updates }
    }

    fn apply(&mut self, message: Assignments, rng: &Rng) -> Vec<TaskStatusUpdate> {
        let mut updates = Vec::new();
        for change in message.changes {
            let Some(Item::Task(task)) = change.item else { continue };
            if change.remove {
                self.tasks.remove(&task.id);
                continue;
            }
            let known = self.tasks.get(&task.id).copied();
            let next = Behavior::default().settle(&task, known.unwrap_or(TaskState::Assigned), rng);
            if known != Some(next) {
                self.tasks.insert(task.id.clone(), next);
                updates.push(status_update(task.id, next));
            }
        }
        updates
    }
}
