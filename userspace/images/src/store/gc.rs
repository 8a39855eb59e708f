//! Garbage collection of images that were pulled for tasks and are no longer used.

use std::collections::HashSet;
use std::io;

use super::layout::Store;
use crate::digest::Digest;
use crate::names;

/// A disk is nearly full when less than one part in so many is free, of its bytes or of its files.
const FREE: u64 = 10;

impl Store {
    /// Takes away what came with tasks and was not used for `keep_s`, and while the disk is nearly
    /// full more of it, the longest unused first. `false` if the disk is nearly full all the same.
    pub(crate) fn tidy(&self, now_s: u64, keep_s: u64) -> io::Result<bool> {
        let in_use = self.in_use()?;
        let expired = names::expired(&self.names(), &in_use, now_s, keep_s);
        if !expired.is_empty() {
            tracing::info!(images = ?expired, "removing unused images");
            self.forget(&expired.into_iter().collect())?;
        }
        let has_room = self.make_room(&in_use, now_s)?;
        self.change(|names| names::mark(names, &in_use, now_s))?;
        Ok(has_room)
    }

    fn make_room(&self, in_use: &HashSet<Digest>, now_s: u64) -> io::Result<bool> {
        while self.is_nearly_full()? {
            let Some(oldest) = names::oldest(&self.names(), in_use, now_s) else {
                return Ok(false);
            };
            tracing::info!(image = oldest, "the disk is nearly full; removing an unused image");
            if !self.forget(&HashSet::from([oldest]))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn is_nearly_full(&self) -> io::Result<bool> {
        let disk = rustix::fs::statvfs(&self.dir)?;
        // File systems that make room for files as they need it say that they have none at all.
        Ok(disk.f_bavail < disk.f_blocks / FREE || disk.f_favail < disk.f_files / FREE)
    }
}
