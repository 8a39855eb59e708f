//! Fills and reads the maps of the tunnel bypass, for cases that have it on.

use anyhow::Result;
use aya::maps::{Array, IterableMap as _, MapData};
use shoal_datapath::abi::{PathField, TAG_ENTRIES, TAG_HINTS_MAX, TagEntry, maps};

use super::Loaded;
use super::inner::reopened;
use super::outcome::take;
use crate::testbed::Case;
use crate::testbed::bypass::{Tables, used};
use crate::testbed::world::World;

type Hints = [u8; TAG_HINTS_MAX as usize];

impl Loaded {
    pub(super) fn fill_bypass(&mut self, world: &World) -> Result<()> {
        if world.config.bypass_port == 0 {
            return Ok(());
        }
        let Tables { tags, hints, paths } = &world.bypass;
        let mut map = self.tags()?;
        tags.iter().try_for_each(|(index, entry)| map.set(*index, entry, 0))?;
        let mut map = self.array::<u32>(maps::BYPASS_PATHS)?;
        paths.iter().try_for_each(|(index, value)| map.set(*index, value, 0))?;
        let mut all: Hints = [0; _];
        for (index, hint) in hints {
            all[*index as usize] = *hint;
        }
        Ok(self.array::<Hints>(maps::TAG_HINTS)?.set(0, &all, 0)?)
    }

    /// Of the tags, it reads and clears those that a case begins with or expects.
    pub(super) fn take_bypass(&mut self, case: &Case) -> Result<Tables> {
        if case.world.config.bypass_port == 0 {
            return Ok(Tables::default());
        }
        let tags = case.world.bypass.tags.keys().chain(case.expected.bypass.tags.keys());
        Ok(Tables {
            tags: take(self.tags()?, tags.copied())?,
            hints: used((0..).zip(self.array::<Hints>(maps::TAG_HINTS)?.get(&0, 0)?)),
            paths: take(self.array(maps::BYPASS_PATHS)?, 0..PathField::Lease.of(4))?,
        })
    }

    fn tags(&mut self) -> Result<Array<&mut MapData, TagEntry>> {
        let create = || reopened(Array::<_, TagEntry>::create(TAG_ENTRIES, 0)?.map());
        Ok(self.inner(maps::TAGS, 0, create)?.try_into()?)
    }
}
