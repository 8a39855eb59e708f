//! The life of a forwarder: a task that runs nothing, and stands for an external backend.
//!
//! All that it has is in the kernel's maps, so one that a reboot has cleared is written again.

use std::pin::pin;
use std::time::Duration;

use shoal_api::TaskState;
use shoal_api::external::Server;
use shoal_loops::Backoff;
use shoal_routing::Condition;
use shoal_runtime::native::access_log_receiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::context::TaskLoop;
use super::failover::Failover;
use super::status::End;
use super::waiting::RETRY;
use crate::network;
use crate::task_state::desired_state::{DesiredState, reached};
use crate::traffic::{Findings, Monitors};

/// Without a packet for so long, handshakes and UDP sessions count as ended.
const QUIET_TIME: Duration = Duration::from_secs(10);
/// The longest that open connections delay the host's shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl TaskLoop {
    pub(super) async fn forward(&mut self) -> End {
        let server: Server = match self.task.external_backend().unwrap_or_default().parse() {
            Ok(server) => server,
            Err(why) => return End::rejected(format!("invalid external backend: {why}")),
        };
        let is_adopted = self.status.state() >= TaskState::Starting;
        let receiver = match access_log_receiver(&self.task, &self.context.node.hostname) {
            Ok(receiver) => receiver,
            Err(why) => return End::rejected(format!("invalid access log: {why}")),
        };
        match network::forward(&self.context.dataplane, &self.task, server).await {
            Err(error) if !is_adopted => {
                return End::rejected(format!("cannot forward to {server}: {error}"));
            }
            Err(_) => self.paths.mark_changed(),
            Ok(()) => {}
        }
        self.advance(TaskState::Starting, "starting", 0);
        self.context.measured.begin(&self.task, 0, is_adopted);
        let access_log = receiver.map(|it| self.context.measured.open_access_log(&self.task, it));
        let (latest, findings) = watch::channel(Findings::default());
        let failover = Failover::new(&self.context, &self.task.id, server, findings);
        tokio::select! {
            () = self.serve(server, &latest) => {}
            () = failover.run() => {}
        }
        if let Some(access_log) = access_log {
            access_log.close().await;
        }
        End::shutdown(None)
    }

    /// Checks the backend until the forwarder is drained.
    async fn serve(&mut self, server: Server, latest: &watch::Sender<Findings>) {
        let is_unchecked = self.status.state() < TaskState::Running;
        let mut monitors = Monitors::new(
            &self.task,
            0,
            Findings { is_unchecked, ..Findings::recall(&self.status) },
        );
        let (measured, routes) = (&self.context.measured, self.context.dataplane.routes.clone());
        let (backend, peers) = ((server, &self.context.server_ports), self.context.peers.as_ref());
        monitors.start_external(&self.task, backend, peers, measured, routes);
        let (mut desired, mut backoff) = (self.desired.clone(), Backoff::new(RETRY.0, RETRY.1));
        loop {
            tokio::select! {
                findings = monitors.changed() => {
                    self.report_findings(&findings);
                    latest.send_replace(findings);
                }
                () = reached(&mut desired, DesiredState::Stop) => break,
                // Encryption changes the MSS.
                Ok(()) = self.paths.changed() => {
                    if let Err(error) = network::forward(&self.context.dataplane, &self.task, server).await {
                        tracing::warn!(%error, "cannot update the forwarder to {server}; retrying");
                        sleep(backoff.next_delay()).await;
                        self.paths.mark_changed();
                    }
                }
            }
        }
        let (conditions, id) = (self.context.conditions.clone(), self.task.id.clone());
        let mut drained = pin!(self.drain());
        loop {
            tokio::select! {
                () = &mut drained => return,
                findings = monitors.changed() => {
                    conditions.observe(&id, findings.condition().max(Some(Condition::Draining)));
                    latest.send_replace(findings);
                }
            }
        }
    }

    /// Waits until its flows have ended, or its grace period.
    async fn drain(&mut self) {
        let began = Instant::now();
        let (measured, id) = (&self.context.measured, &self.task.id);
        let (mut seen, mut quiet_since, mut deadline) = (0, None, Duration::MAX);
        let is_quiet = |since: Option<Instant>| since.is_none_or(|it| it.elapsed() >= QUIET_TIME);
        loop {
            // Before the bytes, which show any connection that is younger than this result.
            let was_idle =
                is_quiet(quiet_since) && !measured.has_connections(id, QUIET_TIME / 2).await;
            let bytes = measured.forwarded_bytes(id);
            if std::mem::replace(&mut seen, bytes) != bytes {
                quiet_since = Some(Instant::now());
            }
            let desired = self.desired.borrow().clone();
            let limit = match desired.state {
                // It has no routes any more.
                DesiredState::Remove => Duration::ZERO,
                _ if self.context.shutdown.has_begun() => desired.grace.min(SHUTDOWN_TIMEOUT),
                _ => desired.grace,
            };
            // A limit counts from when it is set.
            deadline = deadline.min(began.elapsed().saturating_add(limit));
            if was_idle && is_quiet(quiet_since) || began.elapsed() >= deadline {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
