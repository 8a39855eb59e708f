//! Ends the flows of a forwarder whose server has failed, so that its clients move to another.
//!
//! UDP sessions end as soon as the server is not ready, because nothing else tells their clients.
//! TCP connections may outlast a failed check or a short outage, so they are reset only if the
//! service asks for that, or if the server's host has been silent for [`DEAD_AFTER`].

use std::time::Duration;

use shoal_api::Protocol;
use shoal_api::external::Server;
use shoal_routing::{LocalView, Reach};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::context::TaskContext;
use crate::dataplane::DataplaneClient;
use crate::traffic::Findings;
use crate::usage::MeasuredTasks;

/// Until the rings have changed, and once more for the flows of a node that was late.
const FAILOVER_DELAYS: [Duration; 2] = [Duration::from_millis(700), Duration::from_secs(6)];
/// Longer than a switch's failover or the pause of a virtual machine that migrates.
const DEAD_AFTER: Duration = Duration::from_secs(20);
/// So many rounds of keepalives fall into that time.
const KEEPALIVES: u32 = 4;

pub(super) struct Failover {
    dataplane: DataplaneClient,
    measured: MeasuredTasks,
    local_view: watch::Receiver<LocalView>,
    task_id: String,
    server: Server,
    findings: watch::Receiver<Findings>,
}

impl Failover {
    pub(super) fn new(
        context: &TaskContext,
        task_id: &str,
        server: Server,
        findings: watch::Receiver<Findings>,
    ) -> Self {
        let (dataplane, measured) = (context.dataplane.clone(), context.measured.clone());
        let local_view = context.local_view.clone();
        Self { dataplane, measured, local_view, task_id: task_id.to_owned(), server, findings }
    }

    /// Runs for as long as there are findings.
    pub(super) async fn run(self) {
        let fails_check = |it: &Findings| it.not_ready.is_some();
        let fails_udp = |it: &Findings| {
            it.not_ready.is_some() || matches!(it.missing_port, Some((Protocol::Udp, _)))
        };
        tokio::join!(
            self.whenever(fails_udp, || self.end_sessions()),
            self.whenever(fails_check, || self.reset_unready()),
            self.reset_dead(),
        );
    }

    /// Acts after each of the [`FAILOVER_DELAYS`] from the beginning of a failure, while it lasts.
    async fn whenever<F: Future<Output = ()>>(
        &self,
        fails: fn(&Findings) -> bool,
        act: impl Fn() -> F,
    ) -> Option<()> {
        let mut findings = self.findings.clone();
        loop {
            findings.wait_for(fails).await.ok()?;
            let acts = async {
                for delay in FAILOVER_DELAYS {
                    sleep(delay).await;
                    act().await;
                }
                std::future::pending().await
            };
            let has_ended = async { findings.wait_for(|it| !fails(it)).await.is_ok() };
            let goes_on: bool = tokio::select! {
                never = acts => never,
                goes_on = has_ended => goes_on,
            };
            goes_on.then_some(())?;
        }
    }

    async fn end_sessions(&self) {
        if let Err(error) = self.dataplane.end_sessions(self.task_id.clone()).await {
            tracing::warn!(%error, "cannot end the UDP sessions of backend {}", self.server);
        }
    }

    async fn reset_unready(&self) {
        let routes = self.dataplane.routes.borrow().clone();
        if routes.own_forwarders.get(&self.task_id).is_some_and(|it| it.resets_unready) {
            self.reset("it is not ready").await;
        }
    }

    /// A server whose accept queue is full ignores probes, but still responds on its connections.
    async fn reset_dead(&self) -> Option<()> {
        let is_silent = |it: &Findings| it.response.is_silent && !it.responds_elsewhere;
        let mut findings = self.findings.clone();
        'silence: loop {
            findings.wait_for(is_silent).await.ok()?;
            let bytes = self.measured.response_bytes(&self.task_id);
            let mut has_asked = false;
            for round in 1..=KEEPALIVES {
                let responds = findings.wait_for(|it| !is_silent(it));
                let has_responded = timeout(DEAD_AFTER / KEEPALIVES, responds).await.is_ok();
                if has_responded
                    || self.is_cut_off()
                    || self.measured.response_bytes(&self.task_id) != bytes
                {
                    findings.has_changed().ok()?;
                    continue 'silence;
                }
                if round < KEEPALIVES {
                    let sent =
                        self.measured.with_meter(&self.task_id, |it, key| it.send_keepalives(key));
                    has_asked |= sent.await.contains(&true);
                }
            }
            // The host's firewall may block what the daemon sends, and never sees forwarded flows.
            if has_asked {
                self.reset(&format!("it has not responded for {DEAD_AFTER:?}")).await;
            }
        }
    }

    /// Whether no other node responds either, so that the fault is likely to be this node's link.
    fn is_cut_off(&self) -> bool {
        let (routes, view) = (self.dataplane.routes.borrow().clone(), self.local_view.borrow());
        let is_silent = |node| view.nodes.get(node) >= Some(&Reach::Silent);
        !routes.peers.is_empty() && routes.peers.keys().all(is_silent)
    }

    async fn reset(&self, why: &str) {
        let results = self.measured.with_meter(&self.task_id, |it, key| it.abort_connections(key));
        let server = self.server;
        match results.await.into_iter().sum::<Result<u64, _>>() {
            Ok(0) => {}
            Ok(count) => tracing::warn!("reset {count} connections to backend {server}: {why}"),
            Err(error) => {
                tracing::warn!(%error, "cannot reset the connections to backend {server}");
            }
        }
    }
}
