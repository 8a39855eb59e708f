//! Reads the records of who has called whom, once the nodes have reported what happened until now.

use std::time::Duration;

use anyhow::{Context as _, Result};
use shoal_api::{CallsRequest, CallsResponse, OverviewRequest};
use tokio::time::{Instant, sleep};

use crate::client::Client;

/// A node with many tasks reports only every 15 s.
const REPORT_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The calls to and from these services, or of all if there are none, and the leader's time.
///
/// # Errors
/// The leader's release keeps no records, or what the daemon answered.
pub async fn current(client: &Client, services: &[String]) -> Result<(CallsResponse, u64)> {
    let ask = async |limit, reported_after_ns| {
        let calls = Some(CallsRequest { services: services.to_vec(), limit, reported_after_ns });
        let overview = client.overview(OverviewRequest { calls, ..<_>::default() }).await?;
        let calls = overview.calls.context("the leader's release does not count calls: upgrade it");
        anyhow::Ok((calls?, overview.time_ns))
    };
    let (deadline, (_, began_ns)) = (Instant::now() + REPORT_TIMEOUT, ask(1, 0).await?);
    while ask(1, began_ns).await?.0.is_pending && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    ask(0, began_ns).await
}
