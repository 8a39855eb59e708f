//! Waits until a member of a clustered service may be stopped.

use std::time::Duration;

use anyhow::{Result, bail};
use shoal_api::ErrorReason;

use crate::service::WaitPolicy;
use crate::warn;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Repeats a request for as long as the managers refuse it because members are unavailable.
pub(super) async fn wait<T, F>(policy: WaitPolicy, request: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    loop {
        let outcome = request().await;
        let status = outcome.as_ref().err().and_then(|error| error.downcast_ref::<tonic::Status>());
        let waits =
            |status: &&tonic::Status| ErrorReason::of(status) == ErrorReason::MembersUnavailable;
        let Some(why) = status.filter(waits).map(|status| status.message().to_owned()) else {
            return outcome;
        };
        warn::print([format!("the move waits, because {why}")]);
        tokio::select! {
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
            _ = policy.over() => bail!("the move has not begun, because {why}"),
        }
    }
}
