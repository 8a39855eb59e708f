//! Platform of a manager's core: clocks, timers, randomness, tasks, and the snapshot store.
//!
//! The leader's loop and its supervisor, the members, the Raft tick, the compaction and the state
//! machine reach the machine only through these. So `tests/simulation` runs the same code under a
//! seed. There, `tokio::select!` must be `biased`, and a `tokio::sync::watch` may have one waiter
//! only: both draw numbers that no seed governs.

use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::future::BoxFuture;
use shoal_api::time::Timestamp;

use crate::consensus::types::{Real, Runs};
use crate::observation::Observation;
use crate::storage::snapshot_store::{Directory, SnapshotStore};

/// The types that differ between a real machine and a simulated one.
pub trait Platform: Runs {
    /// Where the snapshot is kept.
    type SnapshotStore: SnapshotStore;
}

/// One machine's clocks, chance and tasks.
pub trait Surroundings: Send + Sync {
    /// By a clock that is never set.
    fn now(&self) -> Instant;
    /// By the clock that may be.
    fn wall(&self) -> Timestamp;
    /// Ends when [`Surroundings::now`] has gone on by `time`.
    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()>;
    /// Bytes that nobody can guess.
    fn random(&self) -> [u8; 32];
    /// Runs a task beside the caller.
    fn spawn(&self, task: BoxFuture<'static, ()>);
    /// Hears what the manager does, to check it.
    fn witness(&self, _deed: &Observation<'_>) {}
}

/// Shared [`Surroundings`]; by default those of this process.
#[derive(Clone)]
pub struct Env(pub Arc<dyn Surroundings>);

impl Env {
    /// How long ago an instant of [`Surroundings::now`] was.
    #[must_use]
    pub fn since(&self, instant: Instant) -> Duration {
        self.now().saturating_duration_since(instant)
    }

    /// What `work` gives, unless it takes longer than `limit`.
    pub async fn timeout<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.sleep(limit) => None,
        }
    }
}

impl Default for Env {
    fn default() -> Self {
        Self(Arc::new(Real))
    }
}

impl Deref for Env {
    type Target = dyn Surroundings;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl Platform for Real {
    type SnapshotStore = Directory;
}

impl Surroundings for Real {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wall(&self) -> Timestamp {
        wall()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(time))
    }

    fn random(&self) -> [u8; 32] {
        rand::random()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }
}

/// This host's clock.
pub fn wall() -> Timestamp {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX))
}
