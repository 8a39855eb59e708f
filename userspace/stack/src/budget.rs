//! The size limit of the user's files, all together.
//!
//! A few lines of aliases, variables, port ranges or `extends` can stand for more than any memory
//! holds. So whoever copies takes from a budget, and refuses when it is spent. Reading the files
//! has one budget, and making specs of them another.

use std::cell::Cell;

use crate::at::{At, Error};

/// Some hundred times what the largest stacks need.
const MEBIBYTES: usize = 64;

/// What is left.
#[derive(Debug)]
pub(crate) struct Budget(Cell<usize>);

impl Default for Budget {
    fn default() -> Self {
        Self(Cell::new(MEBIBYTES << 20))
    }
}

impl Budget {
    /// Sets so many bytes aside for what stands at `at`.
    ///
    /// # Errors
    /// There are not so many left.
    pub(crate) fn take(&self, bytes: usize, at: &At) -> Result<(), Error> {
        let left = self.0.get().checked_sub(bytes).ok_or_else(|| {
            at.error(format!(
                "with its aliases, variables, port ranges, files and `extends` expanded, the stack \
                 exceeds {MEBIBYTES} MiB: shorten it, or split it into several stacks"
            ))
        })?;
        self.0.set(left);
        Ok(())
    }
}
