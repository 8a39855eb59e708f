//! What the data plane and the announcer of floating IPs exchange.

use std::time::Duration;

use shoal_routing::driver::FloatingReport;
use shoal_routing::floating::Floating;

/// Between the first probes for two IPs, which would otherwise be one burst of ARP packets.
pub(super) const STAGGER: Duration = Duration::from_millis(350);

/// What the last plan says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Wanted {
    /// This node's number.
    pub(super) node: u16,
    pub(super) floating: Floating,
}

/// What the announcer has to tell.
#[derive(Debug, Default)]
pub(super) struct Status {
    pub(super) reports: Vec<FloatingReport>,
    pub(super) trouble: Option<String>,
}
