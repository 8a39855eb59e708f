//! A session's heartbeats.

use std::sync::Arc;
use std::time::Duration;

use shoal_api::dispatcher_client::DispatcherClient;
use shoal_api::{
    HeartbeatRequest, HeartbeatResponse, Obstacle, SessionStart, StampOrder, VolumeReport,
};
use shoal_runtime::host::Runtimes;
use shoal_transport::Credentials;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Interval, MissedTickBehavior, interval};
use tonic::transport::Channel;

use super::call::{Ended, MISSED, answer, refused};
use crate::data_path::Paths;
use crate::dataplane::DataplaneClient;
use crate::host::obstacle::EngineFault;
use crate::leader::reporter::Reporter;
use crate::peers::Peers;

/// Between heartbeats, whatever a manager says: no node is to flood it.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// How far the daemon is with announcing its restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RestartNotice {
    #[default]
    None,
    Due,
    Heard,
}

/// What heartbeats tell of.
pub(super) struct Heartbeat {
    pub(super) dataplane: DataplaneClient,
    pub(super) reporter: Reporter,
    pub(super) credentials: Credentials,
    pub(super) obstacles: watch::Receiver<Obstacle>,
    pub(super) engine_warning: watch::Receiver<Option<EngineFault>>,
    pub(super) docker_user_rules: watch::Receiver<Vec<String>>,
    pub(super) volumes: watch::Receiver<Option<VolumeReport>>,
    pub(super) runtimes: Runtimes,
    pub(super) paths: watch::Receiver<Paths>,
    pub(super) peers: Peers,
    pub(super) restart_notice: watch::Sender<RestartNotice>,
    /// Gets the time between two samples while somebody watches the cluster.
    pub(super) sample_period: watch::Sender<Duration>,
}

impl Heartbeat {
    /// Says every period that this node lives and which others it reaches, and at once that its
    /// kernel, its certificate, or what keeps it from running new tasks is another.
    pub(super) async fn run(
        mut self,
        mut client: DispatcherClient<Channel>,
        start: SessionStart,
    ) -> Ended {
        let (mut held, mut reports) = (self.dataplane.held.clone(), self.dataplane.report.clone());
        // What this manager knows of the kernel.
        let mut told = None;
        let mut told_volumes = None;
        let mut period = start.heartbeat_period_ns;
        let mut ticks = every(period);
        let mut certificates = self.credentials.changes();
        let mut restart_notice = self.restart_notice.subscribe();
        let mut encryption = self.peers.encryption();
        let mut missed = 0;
        let mut stamping: Option<JoinHandle<()>> = None;
        loop {
            let changed = tokio::select! {
                _ = ticks.tick() => Ok(()),
                changed = held.changed() => changed,
                changed = reports.changed() => changed,
                changed = certificates.changed() => changed,
                changed = self.obstacles.changed() => changed,
                changed = self.paths.changed() => changed,
                Ok(()) = self.volumes.changed() => Ok(()),
                Ok(()) = self.docker_user_rules.changed() => Ok(()),
                changed = encryption.changed() => changed,
                changed = restart_notice.changed() => changed,
            };
            if changed.is_err() {
                return Ended::Closed;
            }
            ticks.reset();
            let mut report = reports.borrow_and_update().clone();
            report.encryption.clone_from(&encryption.borrow_and_update());
            self.paths.borrow_and_update().tell(&mut report);
            report.docker_user_rules.clone_from(&self.docker_user_rules.borrow_and_update());
            if let Some(fault) = *self.engine_warning.borrow() {
                fault.add_to(&mut report);
            }
            if let Some(encryption) = &mut report.encryption {
                let (routes, paths) =
                    (Arc::clone(&self.dataplane.routes.borrow()), self.paths.borrow());
                let peer = |number: u32| routes.peers.get(&number.try_into().ok()?);
                let is_reached = |number| peer(number).is_some_and(|it| paths.reaches(it.address));
                encryption.unreached_in_clear.retain(|number| !is_reached(*number));
            }
            let restarts = *restart_notice.borrow_and_update() == RestartNotice::Due;
            let volumes = self
                .volumes
                .borrow_and_update()
                .as_ref()
                .filter(|it| told_volumes.as_ref() != Some(*it))
                .cloned();
            let request = HeartbeatRequest {
                session_id: start.session_id.clone(),
                held_index: *held.borrow_and_update(),
                issuer_digest: self.credentials.issuer_digest(),
                kernel: Some(&report).filter(|report| told.as_ref() != Some(*report)).cloned(),
                obstacle: i32::from(*self.obstacles.borrow_and_update()),
                reachability: self.peers.report(),
                restarts,
                volumes: volumes.clone(),
                members_unchecked: self.reporter.has_doubts(),
            };
            match answer(client.heartbeat(request)).await {
                Ok(Ok(answered)) => {
                    missed = 0;
                    told = Some(report);
                    told_volumes = volumes.or(told_volumes);
                    if restarts {
                        self.restart_notice.send_replace(RestartNotice::Heard);
                    }
                    let HeartbeatResponse {
                        heartbeat_period_ns: wanted,
                        stamp_orders,
                        sample_period_ns,
                    } = answered.into_inner();
                    if sample_period_ns != 0 {
                        self.sample_period.send_replace(Duration::from_nanos(sample_period_ns));
                    }
                    // A slow disk must not delay heartbeats. The next response repeats the orders.
                    if !stamp_orders.is_empty()
                        && stamping.as_ref().is_none_or(JoinHandle::is_finished)
                    {
                        stamping = Some(tokio::spawn(stamp(self.runtimes.clone(), stamp_orders)));
                    }
                    // None is told by a manager that does not know how.
                    if wanted != 0 && wanted != period {
                        period = wanted;
                        ticks = every(period);
                        ticks.reset();
                    }
                }
                Ok(Err(status)) => return refused(status),
                Err(_) => missed += 1,
            }
            if missed == MISSED {
                return Ended::Silent;
            }
        }
    }
}

async fn stamp(runtimes: Runtimes, orders: Vec<StampOrder>) {
    for order in orders {
        let volume = order.name.clone();
        if let Err(error) = runtimes.stamp(order).await {
            tracing::warn!(volume, %error, "failed to stamp a volume; retrying");
        }
    }
}

/// Ticks, the first one at once.
pub(super) fn every(period_ns: u64) -> Interval {
    let mut ticks = interval(Duration::from_nanos(period_ns).max(MIN_INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
