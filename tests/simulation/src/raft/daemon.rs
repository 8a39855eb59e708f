//! A node's daemon: it carries the agent's messages in a session that may break, and starts and
//! ends its manager as the cluster says.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use openraft::{AsyncRuntime, Instant as _};
use openraft_rt_sim::{SimInstant, SimRuntime};
use shoal_api::session_message::Message;
use shoal_api::time::Timestamp;
use shoal_api::{
    HeartbeatRequest, NodeRole, RenewWrite, SessionMessage, SessionRequest, Write, write,
    write_result,
};
use shoal_manager::parts::Command;
use tokio::sync::{mpsc, oneshot};

use super::front::{End, write_through};
use super::host::Host;
use super::manager::{self, Running, Start};
use super::network::{Sending, call};
use super::world::World;
use crate::agent::{Agent, Behavior};
use crate::bootstrap;

const TICK: Duration = Duration::from_millis(100);
const HEARTBEAT: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Messages that may wait for one agent: few, so that a queue overflows now and then.
const SESSION_QUEUE: usize = 64;
/// Runs are short and have few tasks, so these fail often.
const TASKS: Behavior = Behavior {
    step: Duration::from_millis(500),
    reject_one_in: 40,
    fail_one_in: 80,
    exit_one_in: 160,
};

/// What the leader's loop sends; an error ends the session.
type Messages = mpsc::Receiver<Result<SessionMessage, tonic::Status>>;

struct Session {
    id: String,
    leader: u32,
    messages: Messages,
    inbox: VecDeque<(SimInstant, Message)>,
    beat_at: SimInstant,
}

/// What became of the wish for a session.
enum Opened {
    Session(Messages),
    NotLeader,
    Removed,
}

struct Daemon {
    world: Arc<World>,
    host: Arc<Host>,
    node_id: String,
    boots: u64,
    starts: u64,
    session: Option<Session>,
    retry_at: SimInstant,
}

/// Runs the node of a host, whenever it has power and is a member.
pub(super) async fn run(world: Arc<World>, host: Arc<Host>) {
    let mut daemon: Option<Daemon> = None;
    loop {
        SimRuntime::sleep(TICK).await;
        let (powered, boots, starts, node_id) = {
            let state = host.state.lock();
            (state.powered, state.boots, state.starts, state.node_id.clone())
        };
        let Some(node_id) = node_id else {
            daemon = None;
            continue;
        };
        let daemon = match &mut daemon {
            Some(daemon) if daemon.node_id == node_id => daemon,
            other => other.insert(Daemon::new(&world, &host, node_id, boots)),
        };
        if std::mem::replace(&mut daemon.starts, starts) != starts {
            daemon.disconnect();
        }
        if std::mem::replace(&mut daemon.boots, boots) != boots {
            host.agent.lock().lose_power();
        }
        if powered {
            host.agent.lock().step_tasks(now(), &world.rng);
            if daemon.tick().await.is_none() {
                daemon.disconnect();
            }
        }
    }
}

/// The time by which tasks take their steps. Unlike a host's clock, it never jumps.
fn now() -> Timestamp {
    Timestamp(0) + SimInstant::now().elapsed_since_start()
}

impl Daemon {
    fn new(world: &Arc<World>, host: &Arc<Host>, node_id: String, boots: u64) -> Self {
        *host.agent.lock() = Agent::new(node_id.clone(), TASKS);
        Self {
            world: world.clone(),
            host: host.clone(),
            node_id,
            boots,
            starts: host.state.lock().starts,
            session: None,
            retry_at: SimInstant::now(),
        }
    }

    fn disconnect(&mut self) {
        if let Some(session) = self.session.take()
            && self.world.rng.coin()
        {
            // The leader may learn of the broken stream, or only miss the heartbeats.
            let session_id = session.id;
            if let Some(running) = self.world.running(session.leader) {
                drop(running.mailbox.send(Command::Close { session_id }));
            }
        }
        self.retry_at = SimInstant::now() + self.world.rng.between_ms(50, 800);
    }

    fn sending(&self, to: u32) -> Sending {
        Sending {
            from: self.host.number,
            to,
            ttl: CALL_TIMEOUT + self.world.rules.round_trip * 2,
            doubles: false,
        }
    }

    /// `None`: the session is over.
    async fn tick(&mut self) -> Option<()> {
        if self.session.is_none() {
            if SimInstant::now() >= self.retry_at {
                self.open().await?;
            }
            return Some(());
        }
        self.listen().await?;
        self.beat().await?;
        self.report().await
    }

    async fn open(&mut self) -> Option<()> {
        let to = self.world.any_host();
        let session_id = self.world.rng.id();
        let request = SessionRequest {
            node_id: self.node_id.clone(),
            instance: format!("{}-{}", self.node_id, self.starts),
            description: Some(bootstrap::description()),
            ..SessionRequest::default()
        };
        let id = session_id.clone();
        let asked = call(&self.world, self.sending(to), move |running: Arc<Running>| {
            let (session_id, request) = (session_id.clone(), request.clone());
            async move {
                // As every RPC does: a removed node is refused by whatever manager it asks.
                let store = running.view.store();
                if store.cluster().is_some_and(|cluster| cluster.has_removed(&request.node_id)) {
                    return Some(Opened::Removed);
                }
                let (messages, queue) = mpsc::channel(SESSION_QUEUE);
                let open = Command::Open { session_id, request, messages };
                let taken = running.mailbox.send(open).is_ok();
                Some(if taken { Opened::Session(queue) } else { Opened::NotLeader })
            }
        });
        let messages = match asked.await.ok()? {
            Opened::Session(messages) => messages,
            Opened::NotLeader => return None,
            Opened::Removed => {
                self.world.trace.note(format_args!("{} was removed", self.node_id));
                self.world.leave(&self.host);
                return None;
            }
        };
        let beat_at = SimInstant::now() + HEARTBEAT;
        self.host.agent.lock().stream.interrupt();
        self.session = Some(Session { id, leader: to, messages, inbox: VecDeque::new(), beat_at });
        Some(())
    }

    async fn listen(&mut self) -> Option<()> {
        let session = self.session.as_mut()?;
        let leader = session.leader;
        if self.world.net.passes(leader, self.host.number) {
            self.world.running(leader)?;
            loop {
                match session.messages.try_recv() {
                    Ok(Err(closed)) => {
                        let (node, why) = (&self.node_id, closed.message());
                        self.world.trace.note(format_args!("session of {node} closed: {why}"));
                        return None;
                    }
                    Ok(Ok(SessionMessage { message })) => {
                        let arrives = SimInstant::now() + self.world.rng.between_ms(0, 300);
                        let after = session.inbox.back().map_or(arrives, |(at, _)| *at);
                        session.inbox.push_back((arrives.max(after), message?));
                    }
                    Err(mpsc::error::TryRecvError::Empty) => break,
                    Err(mpsc::error::TryRecvError::Disconnected) => return None,
                }
            }
        }
        while let Some(session) = &mut self.session
            && session.inbox.front().is_some_and(|(at, _)| *at <= SimInstant::now())
        {
            match session.inbox.pop_front().expect("it was looked at").1 {
                Message::Assignments(assignments) => {
                    let applied =
                        self.host.agent.lock().receive(assignments, now(), &self.world.rng);
                    if let Err(error) = applied {
                        self.world.checker.complain(format!("{}: {error}", self.node_id));
                    }
                }
                Message::Standing(told) => self.follow(told.role() == NodeRole::Manager).await,
                _ => {}
            }
        }
        Some(())
    }

    async fn beat(&mut self) -> Option<()> {
        let session = self.session.as_mut()?;
        if SimInstant::now() < session.beat_at {
            return Some(());
        }
        session.beat_at = SimInstant::now() + self.host.clock.takes(HEARTBEAT);
        let (to, session_id) = (session.leader, session.id.clone());
        let request = {
            let (world, agent) = (&self.world, self.host.agent.lock());
            let responds =
                |host| !world.rules.probes_need_daemon || world.hosts[&host].is_powered();
            let report =
                world.probes.report(self.host.number, agent.routes.nodes.values(), responds);
            HeartbeatRequest {
                session_id,
                held_index: agent.stream.held,
                reachability: Some(report),
                ..HeartbeatRequest::default()
            }
        };
        let node_id = self.node_id.clone();
        let asked = call(&self.world, self.sending(to), move |running: Arc<Running>| {
            let (request, caller) = (request.clone(), node_id.clone());
            async move {
                let (reply, known) = oneshot::channel();
                running.mailbox.send(Command::Heartbeat { caller, request, reply }).ok()?;
                known.await.ok()
            }
        });
        asked.await.ok().flatten().map(drop)
    }

    async fn report(&mut self) -> Option<()> {
        let session = self.session.as_ref()?;
        let sent = self.host.agent.lock().updates();
        if sent.is_empty() {
            return Some(());
        }
        let updates = sent.clone();
        let (to, session_id, node_id) = (session.leader, session.id.clone(), self.node_id.clone());
        let asked = call(&self.world, self.sending(to), move |running: Arc<Running>| {
            let (session_id, caller) = (session_id.clone(), node_id.clone());
            let updates = updates.clone();
            async move {
                let (reply, answer) = oneshot::channel();
                running
                    .mailbox
                    .send(Command::Statuses { session_id, caller, updates, reply })
                    .ok()?;
                answer.await.ok().map(|result| result.is_ok())
            }
        });
        if asked.await.ok()? {
            self.host.agent.lock().confirm(&sent);
        }
        Some(())
    }

    /// Starts or ends the manager, as the cluster says; another raft id means another manager.
    async fn follow(&mut self, is_manager: bool) {
        let raft_id = self.host.state.lock().manager.as_ref().map(|start| start.raft_id);
        if !is_manager {
            if raft_id.is_some() {
                self.world.end_manager(&self.host);
            }
            return;
        }
        let renew = write::Write::Renew(RenewWrite {
            node_id: self.node_id.clone(),
            ..RenewWrite::default()
        });
        let to = self.session.as_ref().map_or(0, |session| session.leader);
        let write = Write { write: Some(renew) };
        let End::Stored(result) = write_through(&self.world, self.host.number, to, write).await
        else {
            // It asks again with its next session.
            self.disconnect();
            return;
        };
        let Some(write_result::Result::Joined(joined)) = result.result else { return };
        if joined.raft_id == 0 || raft_id == Some(joined.raft_id) || !self.host.is_powered() {
            return;
        }
        if raft_id.is_some() {
            self.world.end_manager(&self.host);
        }
        let node_id = self.node_id.clone();
        let start = Start { node_id, raft_id: joined.raft_id, founding: None };
        self.host.state.lock().manager = Some(start.clone());
        self.world.trace.note(format_args!("{} becomes manager {}", self.node_id, joined.raft_id));
        if let Err(failure) = manager::start(&self.world, &self.host, start).await {
            self.world.checker.complain(failure);
        }
    }
}
