//! A host's clocks: one that counts a little too fast or too slow, and one on the wall that jumps.

use std::time::Duration;

use openraft::Instant as _;
use openraft_rt_sim::SimInstant;
use parking_lot::Mutex;
use shoal_api::time::Timestamp;

/// When runs begin, by a clock that is right.
const BEGIN_NS: u64 = 1_700_000_000_000_000_000;

/// One host's clocks.
pub(super) struct HostClock {
    /// Of a million: how many microseconds it counts in a second.
    rate: u64,
    offset_ns: Mutex<i64>,
}

impl HostClock {
    pub(super) fn new(rate: u64) -> Self {
        Self { rate, offset_ns: Mutex::new(0) }
    }

    /// Nanoseconds counted since the run began.
    pub(super) fn counted_ns(&self) -> u64 {
        let passed = SimInstant::now().elapsed_since_start().as_nanos();
        u64::try_from(passed * u128::from(self.rate) / 1_000_000).unwrap_or(u64::MAX)
    }

    pub(super) fn wall(&self) -> Timestamp {
        let right = BEGIN_NS + self.counted_ns();
        Timestamp(right.saturating_add_signed(*self.offset_ns.lock()))
    }

    pub(super) fn jump(&self, ns: i64) {
        *self.offset_ns.lock() = ns;
    }

    /// How long a timer of this host takes that was set to `wanted`.
    pub(super) fn takes(&self, wanted: Duration) -> Duration {
        let nanos = wanted.as_nanos() * 1_000_000 / u128::from(self.rate);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}
