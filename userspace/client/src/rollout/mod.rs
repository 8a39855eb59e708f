//! Follows services until they have converged, as `docker service` does.
//!
//! All services are evaluated from one snapshot, so that fifty cost as many queries as one.

mod backends;
pub mod convergence;
mod failure;
mod monitor;
mod poll_interval;
mod unschedulable;

use std::time::{Duration, Instant};

use anyhow::Result;
use shoal_api::Service;

use self::convergence::{Convergence, Snapshot, evaluate};
use self::monitor::Monitor;
use self::poll_interval::PollInterval;
use crate::client::Client;
use crate::error::is_transient;

pub use backends::wait_for_backends;
pub use failure::explain_failure;
pub use monitor::{Decision, Operation};
pub use unschedulable::no_suitable_node;

/// How long the managers may fail to respond, as during an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(15);

/// A service to wait for.
pub struct Awaited {
    /// The service as it was last written.
    pub service: Service,
    /// Whether its tasks may be new, and must be monitored after they have started.
    pub changed: bool,
    /// Whether its tasks must have completed, and not only run.
    pub until_complete: bool,
}

impl Awaited {
    /// Waits for a service that has just been written.
    pub fn changed(service: Service) -> Self {
        Self { service, changed: true, until_complete: false }
    }

    /// Whether there is anything to wait for. A scheduled job runs later.
    pub fn starts_tasks(&self, operation: Operation) -> bool {
        let Service { spec, previous_spec, .. } = &self.service;
        let is_rollback = operation == Operation::Rollback;
        match self.changed {
            true => {
                spec.as_ref().is_none_or(|it| it.starts_run(previous_spec.as_ref(), is_rollback))
            }
            false => self.service.schedule().is_none(),
        }
    }
}

/// What a poll has found out about one service.
pub enum Report {
    /// The service no longer exists.
    Removed,
    /// The service was not changed, and has converged.
    Unchanged,
    /// How far the service is, and what follows from that.
    Progress(Box<Convergence>, Decision),
}

/// The rollouts of several services.
pub struct Rollout<'a> {
    client: &'a Client,
    pending: Vec<(&'a Awaited, Monitor)>,
    interval: PollInterval,
}

impl<'a> Rollout<'a> {
    /// Follows these services.
    pub fn new(client: &'a Client, services: &'a [Awaited], operation: Operation) -> Self {
        let monitored = |it: &'a Awaited| (it, Monitor::new(operation, it.service.spec_version));
        Self {
            client,
            pending: services.iter().map(monitored).collect(),
            interval: PollInterval::default(),
        }
    }

    /// Waits for the next poll, and reports on each service whose rollout had not ended before it.
    /// Returns `None` when all have ended.
    pub async fn poll(&mut self) -> Result<Option<Vec<(&'a Service, Report)>>> {
        if self.pending.is_empty() {
            return Ok(None);
        }
        let (client, began) = (self.client, Instant::now());
        let ids = Vec::from_iter(self.pending.iter().map(|(it, _)| it.service.id.as_str()));
        let (services, tasks, nodes, status) = loop {
            self.interval.tick().await;
            let queries = async {
                let (services, tasks) =
                    (client.services_of(&ids).await?, client.tasks_of(&ids, &[]).await?);
                // The status comes last, so that it is not older than the tasks.
                anyhow::Ok((services, tasks, client.nodes().await?, client.status().await?))
            };
            match queries.await {
                Err(error) if is_transient(&error) && began.elapsed() < LEADER_TIMEOUT => {}
                responses => break responses?,
            }
        };
        let (now, mut reports) = (Instant::now(), Vec::new());
        self.pending.retain_mut(|(awaited, monitor)| {
            let service = services.iter().find(|it| it.id == awaited.service.id);
            let report = service.map_or(Report::Removed, |service| {
                let state =
                    evaluate(&Snapshot { service, tasks: &tasks, nodes: &nodes, status: &status });
                let state = state.after(&awaited.service);
                let state = if awaited.until_complete { state.until_complete() } else { state };
                // The tasks of a paused update may all run, but not with the new spec.
                if !awaited.changed && state.converged() && !state.update.0.is_paused() {
                    return Report::Unchanged;
                }
                let next = monitor.next(&state, now);
                Report::Progress(Box::new(state), next)
            });
            let goes_on = matches!(
                report,
                Report::Progress(_, Decision::Wait | Decision::Watch(_) | Decision::Failed)
            );
            reports.push((&awaited.service, report));
            goes_on
        });
        Ok(Some(reports))
    }
}
