//! Watchdog: detects a loop that is alive, but stuck in one of its steps.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

/// Between two looks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Counts the steps of a loop: what it does between two waits. While it waits, for a disk or for
/// others, it is not stuck. Odd within a step.
#[derive(Clone, Debug, Default)]
pub struct Watchdog(Arc<AtomicU64>);

impl Watchdog {
    /// Runs a loop and counts its steps.
    pub async fn count<T>(self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        std::future::poll_fn(|context| {
            self.0.fetch_add(1, Ordering::Relaxed);
            let polled = work.as_mut().poll(context);
            self.0.fetch_add(1, Ordering::Relaxed);
            polled
        })
        .await
    }

    /// Returns when one step has lasted for `limit`. Counted in looks, not by the clock: a machine
    /// that was halted meanwhile has not made the loop slow.
    pub async fn stuck(&self, limit: Duration) {
        #[cfg(debug_assertions)]
        let limit = crate::fault::stuck_timeout(limit);
        self.stuck_by(limit, CHECK_INTERVAL).await;
    }

    async fn stuck_by(&self, limit: Duration, look: Duration) {
        let mut looks = interval(look);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut step, mut lasts) = (0, Duration::ZERO);
        while lasts < limit {
            looks.tick().await;
            let now = self.0.load(Ordering::Relaxed);
            lasts = if now == step && now % 2 == 1 { lasts + look } else { Duration::ZERO };
            step = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures::FutureExt as _;
    use tokio::time::timeout;

    use super::*;

    const LIMIT: Duration = Duration::from_millis(200);
    const CHECK_INTERVAL: Duration = Duration::from_millis(10);
    const TEST_TIMEOUT: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn a_loop_that_waits_is_not_stuck_and_one_in_an_endless_step_is() {
        let watchdog = Watchdog::default();
        let waits = tokio::spawn(watchdog.clone().count(std::future::pending::<()>()));
        tokio::task::yield_now().await;
        assert!(
            timeout(2 * LIMIT, watchdog.stuck_by(LIMIT, CHECK_INTERVAL)).await.is_err(),
            "it only waits"
        );
        waits.abort();

        let watchdog = Watchdog::default();
        let (end, ended) = mpsc::channel::<()>();
        let (begin, begun) = mpsc::channel();
        let thread = std::thread::spawn({
            let watchdog = watchdog.clone();
            move || {
                let endless = async {
                    begin.send(()).unwrap();
                    ended.recv().unwrap_err();
                };
                watchdog.count(endless).now_or_never()
            }
        });
        begun.recv().unwrap();
        assert!(
            timeout(LIMIT / 2, watchdog.stuck_by(LIMIT, CHECK_INTERVAL)).await.is_err(),
            "it may end yet"
        );
        timeout(TEST_TIMEOUT, watchdog.stuck_by(LIMIT, CHECK_INTERVAL)).await.expect("it is seen");
        drop(end);
        assert!(thread.join().unwrap().is_some());
    }
}
