//! Supervision of the loops that live as long as the daemon.
//!
//! A daemon that has lost one of them looks alive and leaves a part of its work undone. So whoever
//! starts such a loop wraps it in [`supervise`]: when it ends unasked, by a panic or by an error,
//! the daemon hears the reason from [`failed`] and ends, and its service manager starts it again.
//! Tasks and forwarding outlive that. What serves one call, one connection or one task is no such
//! loop: its fault stays with it.

mod backoff;
mod end;
#[cfg(debug_assertions)]
mod fault;
mod watchdog;

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;

use futures::FutureExt as _;
use tokio::sync::watch;

pub use backoff::Backoff;
pub use watchdog::Watchdog;

pub use self::end::End;

/// Why this process cannot go on; the first reason stays.
static FAILURE: LazyLock<watch::Sender<Option<String>>> = LazyLock::new(watch::Sender::default);

/// Runs a loop that is to live as long as the daemon. One that is aborted was told to end.
///
/// * `name` - what people read when it fails: "the loop NAME".
pub async fn supervise(name: &'static str, work: impl Future<Output = End>) {
    #[cfg(debug_assertions)]
    let work = fault::among(name, work);
    ended(name, AssertUnwindSafe(work).catch_unwind().await);
}

/// [`supervise`] for a loop that has a thread of its own.
pub fn supervise_thread(name: &'static str, work: impl FnOnce() -> End) {
    ended(name, catch_unwind(AssertUnwindSafe(work)));
}

/// Tests can have a supervised thread fail here; in a release nothing happens.
pub fn may_fail(name: &'static str) {
    #[cfg(debug_assertions)]
    fault::strike(name);
    #[cfg(not(debug_assertions))]
    let _ = name;
}

/// Ends the daemon for this reason.
pub fn fail(reason: String) {
    FAILURE.send_if_modified(|first| {
        let is_first = first.is_none();
        first.get_or_insert(reason);
        is_first
    });
}

/// Returns once this process cannot go on, with the reason.
pub async fn failed() -> String {
    let mut failure = FAILURE.subscribe();
    let reason = failure.wait_for(Option::is_some).await;
    reason.expect("the sender is never dropped").clone().unwrap_or_default()
}

fn ended(name: &str, end: Result<End, Box<dyn Any + Send>>) {
    let reason = match end {
        Ok(End::Told) => return,
        Ok(End::Failed(reason)) => reason,
        Err(panic) => text(&*panic),
    };
    tracing::error!(name, reason, "a critical background task of the daemon has failed");
    fail(format!("background task {name:?} has failed: {reason}"));
}

/// What a panic said.
fn text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("it panicked").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_loop_that_ends_unasked_ends_the_daemon_and_the_first_reason_stays() {
        supervise("told", async { End::Told }).await;
        let aborted = tokio::spawn(supervise("aborted", std::future::pending()));
        aborted.abort();
        assert!(aborted.await.is_err());
        assert!(failed().now_or_never().is_none());

        supervise("leader", async { panic!("no entry {}", 7) }).await;
        supervise_thread("log", || panic!("too late"));
        supervise("port", async { End::Failed("too late".into()) }).await;
        assert_eq!(failed().await, "background task \"leader\" has failed: no entry 7");
    }
}
