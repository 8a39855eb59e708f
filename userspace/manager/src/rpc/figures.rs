//! The nodes' samples on their way to the leader, and what users and Prometheus read of them.
//!
//! The leader's loop sees only the samples that it decides by. All else is done beside it, on
//! threads that may block: an overview of a large cluster takes tens of milliseconds.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use openraft::async_runtime::WatchReceiver as _;
use shoal_api::{
    NodeSample, OverviewRequest, OverviewResponse, ReportUsageResponse, SummaryResponse,
};
use shoal_control::{Heard, Samples, Store, scrape_targets, summarize};
use tokio::task::spawn_blocking;
use tonic::Status;

use super::shared::Shared;
use crate::consensus::members;
use crate::leader::Command;
use crate::platform::wall;

/// Takes a node's sample, as the leader.
pub async fn heard(
    shared: &Shared,
    node_id: String,
    sample: NodeSample,
) -> Result<ReportUsageResponse, Status> {
    let caller = node_id.clone();
    let hear =
        move |samples: &mut Samples, store: &Store| samples.heard(store, &node_id, sample, wall());
    let Heard { period, deciding, local_budgets, lacks_calls } = with_samples(shared, hear).await?;
    if !deciding.is_empty() {
        let (reply, taken) = tokio::sync::oneshot::channel();
        // If the loop does not take them, the autoscaler counts them as missing.
        if shared.mailbox.send(Command::Usage { caller, samples: deciding, reply }).is_ok() {
            // Until then the call counts against the node's quota.
            let _ = taken.await;
        }
    }
    let period_ns = u64::try_from(period.as_nanos()).unwrap_or(u64::MAX);
    Ok(ReportUsageResponse { period_ns, local_budgets, lacks_calls })
}

/// See [`HeartbeatResponse::sample_period_ns`](shoal_api::HeartbeatResponse). A heartbeat does not
/// wait for the samples: the next one asks again.
pub fn sample_period_ns(shared: &Shared) -> u64 {
    let samples = shared.samples.try_lock().ok();
    let period = samples.and_then(|it| it.watched_period(&shared.view.store(), wall()));
    period.and_then(|it| it.as_nanos().try_into().ok()).unwrap_or_default()
}

/// Answers a request for an overview, as the leader.
pub async fn overview(
    shared: &Shared,
    request: OverviewRequest,
) -> Result<OverviewResponse, Status> {
    let leader_id = shared.node_id.clone();
    with_samples(shared, move |samples, store| {
        samples.overview(store, &request, &leader_id, wall())
    })
    .await
}

async fn with_samples<T: Send + 'static>(
    shared: &Shared,
    work: impl FnOnce(&mut Samples, &Store) -> T + Send + 'static,
) -> Result<T, Status> {
    let mut samples = Arc::clone(&shared.samples).lock_owned().await;
    let store = shared.view.store();
    let done = spawn_blocking(move || work(&mut samples, &store)).await;
    done.map_err(|error| Status::internal(error.to_string()))
}

/// This manager's part in Raft and, if it leads, the counts of the store.
pub async fn summary(shared: &Shared) -> Result<SummaryResponse, Status> {
    let (store, is_leader) = (shared.view.store(), shared.mailbox.is_open());
    let of_store = spawn_blocking(move || SummaryResponse {
        targets: scrape_targets(&store),
        ..if is_leader { summarize(&store, wall()) } else { SummaryResponse::default() }
    });
    let of_store = of_store.await.map_err(|error| Status::internal(error.to_string()))?;
    let metrics = shared.raft.metrics();
    let raft = metrics.borrow_watched();
    let count = |managers: usize| u32::try_from(managers).unwrap_or(u32::MAX);
    let reachable = is_leader.then(|| members::reachable(&raft, shared.timing.current().lease));
    Ok(SummaryResponse {
        is_leader,
        term: raft.current_term,
        applied_index: raft.last_applied.map_or(0, |applied| applied.index),
        managers: count(raft.membership_config.membership().voter_ids().count()),
        reachable_managers: count(reachable.map_or(0, |it| it.len())),
        commits: shared.view.commits.count.load(Relaxed),
        commit_ns: shared.view.commits.nanos.load(Relaxed),
        ..of_store
    })
}
