//! Tells when a forwarder runs short of SNAT ports, so that new flows go through another node.

use std::time::Duration;

use shoal_routing::Condition;
use shoal_routing::meter::{Fill, PortUse};
use tokio::sync::watch;
use tokio::time::sleep;

use super::Findings;
use crate::usage::MeasuredTasks;

const INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn watch_ports(
    task_id: String,
    measured: MeasuredTasks,
    findings: watch::Sender<Findings>,
) {
    loop {
        sleep(INTERVAL).await;
        let Some(ports) = measured.ports(&task_id).await else { continue };
        findings.send_if_modified(|it| {
            let before = it.ports;
            it.ports = shortage(before, ports);
            it.ports != before
        });
    }
}

/// Each condition ends a quarter of the ports below where it begins, so that rings do not flap.
fn shortage(before: Option<Condition>, ports: PortUse) -> Option<Condition> {
    let PortUse { fill: Fill { used, capacity }, has_refused } = ports;
    match (used * 4 / capacity.max(1), before) {
        (3.., _) if has_refused || before == Some(Condition::NoPorts) => Some(Condition::NoPorts),
        (3.., _) | (2, Some(_)) => Some(Condition::FewPorts),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_begins_at_three_quarters_and_ends_below_a_half() {
        let (few, none) = (Some(Condition::FewPorts), Some(Condition::NoPorts));
        let mut condition = None;
        for (used, has_refused, expected) in [
            (74, true, None),
            (75, false, few),
            (99, true, none),
            (75, false, none),
            (50, false, few),
            (49, false, None),
            (74, false, None),
        ] {
            condition =
                shortage(condition, PortUse { fill: Fill { used, capacity: 100 }, has_refused });
            assert_eq!(condition, expected, "at {used} %");
        }
    }
}
