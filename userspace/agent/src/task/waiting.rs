//! The two ways in which a task's loop waits: until a step succeeds, and until the task must stop.

use std::fmt::Display;
use std::time::Duration;

use futures::future::BoxFuture;
use shoal_loops::Backoff;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::task_state::desired_state::{DesiredState, DesiredTask, reached};

/// The first and the longest delay between attempts.
pub(super) const RETRY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));

/// The task was told to stop before a step had finished.
pub(super) struct Stopped;

/// Repeats `attempt` until it succeeds, and logs `failure` each time that it does not.
///
/// `state` is lent to each attempt, because rustc cannot prove that an async closure is `Send`.
pub(super) async fn retry<S, T, E: Display>(
    task_id: &str,
    failure: &str,
    state: &mut S,
    attempt: impl Fn(&mut S) -> BoxFuture<'_, Result<T, E>>,
) -> T {
    let mut backoff = Backoff::new(RETRY.0, RETRY.1);
    loop {
        match attempt(state).await {
            Ok(value) => return value,
            Err(error) => tracing::warn!(task.id = %task_id, %error, "{failure}"),
        }
        sleep(backoff.next_delay()).await;
    }
}

/// Runs `step`, and cancels it when the task is told to stop.
pub(super) async fn until_stopped<T>(
    mut desired: watch::Receiver<DesiredTask>,
    step: impl Future<Output = T>,
) -> Result<T, Stopped> {
    tokio::select! {
        biased;
        () = reached(&mut desired, DesiredState::Stop) => Err(Stopped),
        value = step => Ok(value),
    }
}
