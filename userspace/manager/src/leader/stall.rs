//! Stall detection: notices that this process did not run, because the machine was busy or paused.

use std::pin::pin;
use std::time::Duration;

use crate::platform::Env;

/// How often it is looked at.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How late a timer is at most where nothing is wrong. Both together are a small part of the time
/// that a node may be silent.
const TIMER_TOLERANCE: Duration = Duration::from_millis(250);

/// Awaits something, and says beside it whether this process was held up meanwhile.
pub(super) async fn detect_stall<T>(env: &Env, work: impl Future<Output = T>) -> (T, bool) {
    let mut work = pin!(work);
    let mut stalled = false;
    loop {
        let since = env.now();
        let done = env.timeout(CHECK_INTERVAL, &mut work).await;
        stalled |= env.since(since) > CHECK_INTERVAL + TIMER_TOLERANCE;
        if let Some(done) = done {
            return (done, stalled);
        }
    }
}
