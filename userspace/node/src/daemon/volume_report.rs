//! Lists this host's volumes for the managers.
//!
//! It polls, because a Docker Engine's volumes change without the daemon.

use std::time::Duration;

use shoal_api::VolumeReport;
use shoal_loops::{End, supervise};
use shoal_runtime::host::Runtimes;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const MIN_INTERVAL: Duration = Duration::from_secs(2);
const MAX_INTERVAL: Duration = Duration::from_secs(30);
/// A host with many volumes lists them less often, to spend about this fraction of its time on it.
const TIME_SHARE: u32 = 200;

/// The newest report; `None` until the volumes could be listed.
pub fn watch(runtimes: Runtimes) -> watch::Receiver<Option<VolumeReport>> {
    let (sender, receiver) = watch::channel(None);
    tokio::spawn(supervise("volumes", poll(runtimes, sender)));
    receiver
}

async fn poll(runtimes: Runtimes, sender: watch::Sender<Option<VolumeReport>>) -> End {
    let (mut changes, mut next) = (Runtimes::changes(), 0);
    loop {
        let began = Instant::now();
        changes.mark_unchanged();
        match runtimes.volumes(false).await {
            Ok(volumes) => {
                let report = VolumeReport::starting_at(&volumes, next);
                next = if report.truncated { next + report.stamps.len() } else { 0 };
                let report = Some(report);
                if *sender.borrow() != report {
                    sender.send_replace(report);
                }
            }
            // The last report stays: an empty one would say that the volumes are gone.
            Err(error) => tracing::debug!(%error, "cannot list the volumes"),
        }
        let took = began.elapsed();
        // A burst of changes is reported in one list.
        sleep(took).await;
        let _ =
            timeout((took * TIME_SHARE).clamp(MIN_INTERVAL, MAX_INTERVAL), changes.changed()).await;
    }
}
