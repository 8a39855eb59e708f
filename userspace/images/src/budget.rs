//! Budget for the unpacked size of an image.
//!
//! A few kilobytes can unpack to as many terabytes, in one file or in a million directories.
//! Whatever an image makes this host keep is taken from its budget first.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

/// What any file, directory or link is taken to cost beside its content.
pub(crate) const ENTRY_BYTES: u64 = 4 << 10;

/// What is left to one image; all of its layers share it.
#[derive(Debug)]
pub(crate) struct Budget {
    limit: u64,
    left: AtomicU64,
}

/// The image is larger than this host takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it unpacks to more than {limit} bytes, which is this node's limit (--image-size-max)")]
pub struct TooLarge {
    /// In bytes.
    pub limit: u64,
}

impl Budget {
    pub(crate) const fn new(limit: u64) -> Self {
        Self { limit, left: AtomicU64::new(limit) }
    }

    /// Takes some of it.
    pub(crate) fn spend(&self, bytes: u64) -> Result<(), TooLarge> {
        let take = |left: u64| left.checked_sub(bytes);
        let taken = self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, take);
        taken.map(drop).map_err(|_| TooLarge { limit: self.limit })
    }
}

/// Goes through readers and writers as an error of theirs.
impl From<TooLarge> for io::Error {
    fn from(error: TooLarge) -> Self {
        Self::new(io::ErrorKind::QuotaExceeded, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_spent_is_gone_and_no_more_than_the_limit() {
        let budget = Budget::new(10);
        assert_eq!(budget.spend(7), Ok(()));
        assert_eq!(budget.spend(4), Err(TooLarge { limit: 10 }));
        assert_eq!(budget.spend(3), Ok(()));
        assert_eq!(budget.spend(1), Err(TooLarge { limit: 10 }));
    }
}
