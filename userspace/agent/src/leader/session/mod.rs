//! The node's session with the managers, for as long as the agent lives.
//!
//! One session at a time: a stream of assignments down, heartbeats and task statuses up. Whatever
//! breaks it, all managers are tried, and the new session starts with the complete set. A follower
//! names the leader. Without any manager tasks run and packets flow as before; only a
//! manager that says that this node was removed ends them.

mod call;
mod heartbeat;
mod placeholder;

use std::sync::Arc;
use std::time::Duration;

use shoal_api::dispatcher_client::DispatcherClient;
use shoal_api::pieces::Pieces;
use shoal_api::session_message::Message;
use shoal_api::{
    Assignments, AssignmentsType, REMOVED_NODE, SessionMessage, SessionRequest, SessionStart,
    UpdateTaskStatusRequest,
};
use shoal_loops::{Backoff, End};
use shoal_transport::Credentials;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use self::call::{Ended, MISSED, answer, open, refused};
use self::heartbeat::Heartbeat;
pub(crate) use self::heartbeat::RestartNotice;
pub use self::placeholder::hold_session;
use crate::data_path::DataPath;
use crate::host::host_shutdown::HostShutdown;
use crate::leader::dial::connect_any;
use crate::leader::managers::Managers;
use crate::leader::notifications::Notifications;
use crate::leader::publisher::Publisher;
use crate::leader::reporter::Reporter;
use crate::leader::reverse_tunnel::ReverseTunnel;
use crate::peers::Peers;
use crate::usage::{self, Sampler};
use crate::worker::Worker;

/// Delays between tries to find a manager. A node is silent after three seconds: several tries must
/// fit in that.
const RETRY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(500));
/// Delays between tries while the managers refuse this node: it was removed, or runs twice. That is
/// for a person to mend, and one who does sees the effect soon.
const REFUSED_RETRY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));
/// How long a manager that was found dead is passed over, also when others still name it the
/// leader: about an election. Not for ever: the link may have been cut, and it still leads.
const DEAD_MANAGER_BACKOFF: Duration = Duration::from_secs(2);
/// Followers in a row that may name another leader before the agent waits: managers that are
/// electing may point at each other.
const REDIRECTS: u32 = 3;

/// What a session needs.
pub(crate) struct Session {
    pub(crate) request: SessionRequest,
    pub(crate) credentials: Credentials,
    pub(crate) notifications: Notifications,
    pub(crate) managers: Managers,
    pub(crate) worker: Worker,
    pub(crate) publisher: Publisher,
    pub(crate) reverse_tunnel: ReverseTunnel,
    pub(crate) sampler: Sampler,
    pub(crate) volumes: watch::Receiver<Option<shoal_api::VolumeReport>>,
    pub(crate) docker_user_rules: watch::Receiver<Vec<String>>,
    pub(crate) data_path: DataPath,
    pub(crate) peers: Peers,
    pub(crate) restart_notice: watch::Sender<RestartNotice>,
}

impl Session {
    pub(crate) fn host_shutdown(&self) -> HostShutdown {
        HostShutdown {
            signal: self.worker.context.shutdown.clone(),
            obstacles: Arc::clone(&self.worker.context.obstacles),
            peers: self.peers.clone(),
            dataplane: self.worker.context.dataplane.clone(),
            reporter: self.worker.context.reporter.clone(),
        }
    }

    /// Keeps a session open until the tasks of this node are to be removed, and removes them then.
    pub(crate) async fn run(mut self, remove: oneshot::Receiver<()>) -> End {
        let removed = tokio::select! {
            removed = remove => removed,
            never = self.attend_all() => match never {},
        };
        // Nobody may ask for it any more; then this task is about to be ended.
        if removed.is_ok() {
            self.worker.remove_all().await;
        }
        End::Told
    }

    async fn attend_all(&mut self) -> std::convert::Infallible {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        let mut refused = Backoff::new(REFUSED_RETRY.0, REFUSED_RETRY.1);
        let mut redirects = 0;
        // Whether this node's tasks were given up since the last session.
        let mut removed = false;
        // Found dead last, and when: not tried because a follower still names it.
        let mut dead: Option<(String, Instant)> = None;
        // Those that responded and gave no session. The nearest manager may be one that is cut off.
        let mut tried = Vec::new();
        let mut epoch = 0;
        loop {
            if let Some(recovery) = self.credentials.recovery().filter(|it| it.epoch > epoch) {
                epoch = recovery.epoch;
                // What the superseded managers said is void, and they may be all that are known.
                self.notifications.standing.send_replace(None);
                let is_own = recovery.node_id == self.request.node_id;
                self.managers.recovered = (!is_own).then_some(recovery.addr);
            }
            let addrs = self.managers.next(&tried);
            if addrs.iter().any(|addr| tried.contains(addr)) && addrs.len() > 1 {
                tried.clear();
            }
            let Some((addr, connected)) = connect_any(&self.credentials, addrs).await else {
                self.notifications.alone("no manager is known");
                sleep(backoff.next_delay()).await;
                continue;
            };
            let mut served = false;
            let ended = match connected {
                Ok(channel) => self.attend(&addr, channel, &mut served).await,
                Err(error) => error.into(),
            };
            dead = dead.filter(|(_, since)| since.elapsed() < DEAD_MANAGER_BACKOFF);
            let shunned = dead.as_ref().map(|(addr, _)| addr.as_str());
            self.notifications.alone(&format!("{addr}: {ended}"));
            if served || matches!(ended, Ended::Unreachable(_)) {
                tried.clear();
            } else if !tried.contains(&addr) {
                tried.push(addr.clone());
            }
            if served {
                backoff.reset();
                refused.reset();
                redirects = 0;
                removed = false;
            }
            tracing::debug!(%addr, %ended, "failed to open a session");
            match ended {
                Ended::Redirected(leader)
                    if redirects < REDIRECTS && shunned != Some(leader.as_str()) =>
                {
                    redirects += 1;
                    self.managers.prefer(leader);
                    continue;
                }
                Ended::Unreachable(_) | Ended::Silent | Ended::Broken(_) => {
                    dead = Some((addr, Instant::now()));
                }
                Ended::Refused(status) if status.code() == Code::PermissionDenied => {
                    let is_removed = says_removed(&status, &self.request.node_id);
                    if is_removed && !removed {
                        self.give_up_tasks().await;
                    }
                    removed |= is_removed;
                    self.notifications.refuse(status.message());
                    redirects = 0;
                    sleep(refused.next_delay()).await;
                    continue;
                }
                // The connection has outlived a certificate; all else is well there. A manager that
                // refuses a new connection, too, may have a wrong clock.
                Ended::Refused(status) if served && status.code() == Code::Unauthenticated => {
                    self.managers.prefer(addr);
                }
                _ => {}
            }
            redirects = 0;
            sleep(backoff.next_delay()).await;
        }
    }

    /// Stops all tasks, each in its grace period, as if nothing were assigned to this node: the
    /// cluster has started others in their place, which may write to the same data.
    async fn give_up_tasks(&mut self) {
        tracing::warn!("this node was removed from the cluster: its tasks stop");
        let r#type = AssignmentsType::Complete.into();
        let nothing = Arc::new(Assignments { r#type, ..Assignments::default() });
        if let Err(gap) = self.worker.context.dataplane.assign(Arc::clone(&nothing)).await {
            tracing::error!(%gap, "failed to clear the assignments");
        }
        self.worker.assign(&nothing);
    }

    /// One session with one manager. `served` tells whether assignments arrived.
    async fn attend(&mut self, addr: &str, channel: Channel, served: &mut bool) -> Ended {
        self.request.set_obstacle(*self.worker.context.obstacles.seen.borrow());
        self.request.members_unchecked = self.worker.context.reporter.has_doubts();
        let (client, start, stream) = match open(channel.clone(), self.request.clone()).await {
            Ok(opened) => opened,
            Err(ended) => return ended,
        };
        tracing::info!(%addr, session.id = %start.session_id, "session open");

        let context = &self.worker.context;
        let (sample_period, watched) = watch::channel(Duration::MAX);
        let heartbeat = Heartbeat {
            sample_period,
            dataplane: context.dataplane.clone(),
            reporter: context.reporter.clone(),
            credentials: self.credentials.clone(),
            obstacles: context.obstacles.seen.clone(),
            engine_warning: context.obstacles.warning.clone(),
            docker_user_rules: self.docker_user_rules.clone(),
            volumes: self.volumes.clone(),
            runtimes: context.runtimes.clone(),
            paths: self.data_path.found.clone(),
            peers: self.peers.clone(),
            restart_notice: self.restart_notice.clone(),
        };
        // A task of its own: this one writes assignments to the disk, which may stall.
        let mut beats = JoinSet::new();
        beats.spawn(heartbeat.run(client.clone(), start.clone()));
        let reporter = context.reporter.clone();
        let samples = usage::report(self.sampler.clone(), client.clone(), watched);
        let traffic = usage::report_traffic(
            context.measured.clone(),
            context.dataplane.routes.clone(),
            client.clone(),
        );
        let reports = report(client, &start, &reporter);
        let (publisher, reverse_tunnel) = (self.publisher.clone(), self.reverse_tunnel.clone());
        let logs = publisher.run(channel.clone(), addr, &start.session_id);
        let users = reverse_tunnel.run(channel, addr);
        let assignments = self.receive(stream, served);
        let ended = tokio::select! {
            ended = beats.join_next() => ended.and_then(Result::ok).unwrap_or(Ended::Closed),
            ended = reports => ended,
            ended = assignments => ended,
            never = logs => match never {},
            never = traffic => match never {},
            never = samples => match never {},
            never = users => match never {},
        };
        tracing::info!(%addr, session.id = %start.session_id, %ended, "session closed");
        ended
    }

    /// Takes what the manager sends, in its order.
    async fn receive(&mut self, mut stream: Streaming<SessionMessage>, served: &mut bool) -> Ended {
        let mut pieces = Pieces::default();
        loop {
            let message = match stream.message().await {
                Ok(Some(message)) => message.message,
                Ok(None) => return Ended::Closed,
                Err(status) => return refused(status),
            };
            match message {
                Some(Message::Assignments(piece)) => {
                    let Some(assignments) = pieces.add(piece) else { continue };
                    let assignments = Arc::new(assignments);
                    // Tables first: a task that is to stop has left the rings when it hears of it.
                    if let Err(gap) =
                        self.worker.context.dataplane.assign(Arc::clone(&assignments)).await
                    {
                        return gap.into();
                    }
                    self.worker.assign(&assignments);
                    if !*served {
                        *served = true;
                        self.notifications.welcome();
                    }
                }
                Some(Message::Managers(list)) => {
                    self.managers.update(&list.addrs);
                    self.notifications.managers.send_replace(self.managers.all());
                }
                Some(Message::Standing(standing)) => self.notifications.stand(standing),
                // A newer manager may say more than we know.
                Some(Message::Start(_)) | None => {}
            }
        }
    }
}

/// Whether a manager refuses this node because it was removed.
fn says_removed(status: &Status, node_id: &str) -> bool {
    status.metadata().get(REMOVED_NODE).is_some_and(|named| named == node_id)
}

/// Says how the tasks are, until it is acknowledged.
async fn report(
    mut client: DispatcherClient<Channel>,
    start: &SessionStart,
    reporter: &Reporter,
) -> Ended {
    reporter.start_over();
    let mut missed = 0;
    loop {
        let updates = reporter.batch().await;
        let request = UpdateTaskStatusRequest {
            session_id: start.session_id.clone(),
            updates: updates.clone(),
        };
        match answer(client.update_task_status(request)).await {
            Ok(Ok(_)) => {
                missed = 0;
                reporter.acknowledge(&updates);
            }
            Ok(Err(status)) => return refused(status),
            Err(_) => missed += 1,
        }
        if missed == MISSED {
            return Ended::Silent;
        }
    }
}
