//! `shoal network rm`, which waits for a network's tasks to stop.

use std::time::{Duration, Instant};

use anyhow::Result;
use shoal_api::{ErrorReason, RemoveNetworkRequest, Task};
use shoal_client::Client;
use shoal_docker_model::resolve::resolve;

use crate::each::each;

/// Between two attempts to remove a network.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Beside the time that tasks may take to stop: a node that is lost takes some seconds to be
/// noticed.
const NODE_LOSS_TIMEOUT: Duration = Duration::from_secs(30);

/// Removes networks by their IDs or names.
///
/// # Errors
/// A word that means no network, or what uses one.
pub async fn run(client: &Client, words: &[String]) -> Result<()> {
    let networks = client.networks().await?;
    each(words, async |word| {
        let id = &resolve(word, &networks)?.id;
        let refusal = match remove(client, id, Instant::now()).await {
            Err(error) if is_used_by_task(&error) => error,
            outcome => return outcome,
        };
        let grace =
            grace_period(&client.tasks_and_forwarders(&[], &[]).await?, id).ok_or(refusal)?;
        eprintln!("Waiting for the tasks on network {word} to stop");
        remove(client, id, deadline(grace)).await
    })
    .await
}

/// By when tasks with this stop grace period have stopped.
pub(crate) fn deadline(grace: Duration) -> Instant {
    Instant::now() + grace + NODE_LOSS_TIMEOUT
}

/// Removes a network, and retries while tasks are on it.
pub(crate) async fn remove(client: &Client, id: &str, deadline: Instant) -> Result<()> {
    let mut control = client.control().await?;
    loop {
        let request = RemoveNetworkRequest { network_id: id.to_owned() };
        match control.remove_network(request).await.map_err(anyhow::Error::from) {
            Err(error) if is_used_by_task(&error) && Instant::now() < deadline => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            outcome => return outcome.map(drop),
        }
    }
}

fn is_used_by_task(error: &anyhow::Error) -> bool {
    let status = error.downcast_ref::<tonic::Status>();
    status.is_some_and(|status| ErrorReason::of(status) == ErrorReason::NetworkHasTasks)
}

/// The longest of a network's tasks; `None` if one is an attached container, which keeps running.
fn grace_period(tasks: &[Task], network_id: &str) -> Option<Duration> {
    let is_on_it = |task: &&Task| task.attachment(network_id).is_some();
    let mut left = tasks.iter().filter(is_on_it).filter(|task| !task.state().is_terminal());
    left.try_fold(Duration::ZERO, |longest, task| {
        let grace = task.spec.as_ref().map_or(Duration::ZERO, |spec| spec.stop_grace_period());
        (!task.service_id.is_empty()).then_some(longest.max(grace))
    })
}
