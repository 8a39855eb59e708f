//! Progress of `init` and `join`, during which the kernel verifies the eBPF programs.

use std::time::Duration;

const NOTICE_INTERVAL: Duration = Duration::from_secs(15);

/// Awaits the daemon's response, and says from time to time what it may be doing.
pub(super) async fn with_progress<T>(then: &str, call: impl Future<Output = T>) -> T {
    let (mut call, mut waited) = (std::pin::pin!(call), Duration::ZERO);
    loop {
        if let Ok(response) = tokio::time::timeout(NOTICE_INTERVAL, &mut call).await {
            return response;
        }
        waited += NOTICE_INTERVAL;
        eprintln!("Waiting for the daemon to load the eBPF programs and {then} ({waited:?})");
    }
}
