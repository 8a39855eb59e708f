//! Reads the host's rules in the iptables chain `DOCKER-USER`, which `shoal doctor` reports.

use std::time::Duration;

use shoal_loops::End;
use tokio::sync::watch;
use tokio::time::sleep;

/// Each reading starts several processes, and most hosts never have such rules.
const INTERVAL: Duration = Duration::from_hours(1);
/// Somebody who has deleted the rules wants the warning to end.
const INTERVAL_WITH_RULES: Duration = Duration::from_mins(5);

pub(crate) async fn follow(rules: watch::Sender<Vec<String>>) -> End {
    loop {
        let found = shoal_docker_user::read().await;
        let interval = if found.is_empty() { INTERVAL } else { INTERVAL_WITH_RULES };
        if *rules.borrow() != found {
            rules.send_replace(found);
        }
        sleep(interval).await;
    }
}
