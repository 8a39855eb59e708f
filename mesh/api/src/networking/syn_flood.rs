//! SYN floods, as their services record them.

use std::time::Duration;

use crate::{Service, SynFlood};

/// So many forged SYNs per second to one task are a flood.
pub const FLOOD_RATE: u64 = 200;
/// The first release of Linux in which a task can accept a cookie of another node.
pub const OLDEST_KERNEL: [u32; 2] = [6, 9];

impl Service {
    /// The flood that it is under.
    #[must_use]
    pub fn ongoing_flood(&self) -> Option<&SynFlood> {
        self.syn_flood.as_ref().filter(|it| it.ended_at_ns == 0)
    }

    /// The id of the key with which nodes answer its SYNs now.
    #[must_use]
    pub fn cookie_key_id(&self) -> Option<u64> {
        Some(self.ongoing_flood()?.key?.id)
    }
}

impl SynFlood {
    /// How long it has lasted, once it has ended.
    #[must_use]
    pub const fn duration(&self) -> Duration {
        Duration::from_nanos(self.ended_at_ns.saturating_sub(self.started_at_ns))
    }
}

/// Whether tasks can accept cookies under this release of Linux, as `uname -r` prints it.
#[must_use]
pub fn is_supported_by(kernel_release: &str) -> bool {
    let mut numbers = kernel_release.split(|it: char| !it.is_ascii_digit()).map(str::parse);
    [(); 2].map(|()| numbers.next().and_then(Result::ok).unwrap_or(0)) >= OLDEST_KERNEL
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernels_are_compared_by_their_numbers() {
        let releases = ["6.1.0-40-amd64", "6.8.0", "6.9-rc1", "6.12.1", "7.0", ""];
        assert_eq!(releases.map(is_supported_by), [false, false, true, true, true, false]);
    }
}
