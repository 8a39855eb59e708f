//! Sends the leader this node's samples, as often as it asks.

use std::convert::Infallible;
use std::time::Duration;

use shoal_api::dispatcher_client::DispatcherClient;
use shoal_api::{NodeSample, ReportUsageResponse};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::transport::Channel;

use super::Sampler;

/// Bounds of the time between two samples, whatever a leader says.
const PERIOD_MIN: Duration = Duration::from_secs(2);
const PERIOD_MAX: Duration = Duration::from_secs(15);
/// A node with many tasks samples less often, to spend about this fraction of a core on it.
/// Elapsed time would slow the reports of a busy host, which scaling and locality wait for.
const CPU_SHARE: u32 = 200;

/// Reports for the life of one session. No failure ends that: figures are worth less than tasks.
///
/// * `watched` - the period that a heartbeat's response has asked for, which ends a longer wait.
pub(crate) async fn report(
    sampler: Sampler,
    mut client: DispatcherClient<Channel>,
    mut watched: watch::Receiver<Duration>,
) -> Infallible {
    let mut wanted = PERIOD_MIN;
    // The version of the records of calls that the leader has.
    let mut seen = None;
    loop {
        let (sample, cost) = sampler.sample().await.unwrap_or_default();
        if let Some(sample) = sample {
            let (calls, version) = sampler.dataplane.calls(seen.take()).await.unzip();
            match timeout(PERIOD_MAX, client.report_usage(NodeSample { calls, ..sample })).await {
                Ok(Ok(response)) => {
                    let ReportUsageResponse { period_ns, local_budgets, lacks_calls } =
                        response.into_inner();
                    seen = version.filter(|_| !lacks_calls);
                    wanted = Duration::from_nanos(period_ns);
                    sampler.dataplane.set_local_budgets(local_budgets).await;
                }
                Ok(Err(status)) => tracing::debug!(%status, "a usage report was rejected"),
                Err(_late) => tracing::debug!("a usage report timed out"),
            }
        }
        let reported_at = Instant::now();
        loop {
            let period = wanted.max(cost * CPU_SHARE).clamp(PERIOD_MIN, PERIOD_MAX);
            tokio::select! {
                () = sleep_until(reported_at + period) => break,
                Ok(()) = watched.changed() => wanted = wanted.min(*watched.borrow()),
            }
        }
    }
}
