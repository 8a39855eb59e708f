//! Replaces the overflow map of open connections with a larger one, while programs use it.
//!
//! The sets cannot grow, because a flow's place depends on their number. So until the next reboot,
//! that map holds what a larger `flows_max` adds. The former map stays pinned until no program uses
//! it, and its changes are copied meanwhile.

use std::collections::HashSet;
use std::fs;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use aya::maps::{HashMap, IterableMap as _, MapData, MapInfo};
use shoal_datapath::abi::{Flow, FlowKey, maps};
use shoal_datapath::conntrack::table::is_weak;
use tracing::warn;

use crate::bpf::sys;
use crate::bpf_maps::maps::{io_failed, open, remove};
use crate::error::Error;

/// The pin of the map that is being replaced.
pub(crate) const FORMER: &str = "OPEN_FLOWS_FORMER";
/// `BPF_NOEXIST`: what the new programs have written is newer.
const ONLY_IF_ABSENT: u64 = 1;

/// Renames the pin in `dir` if its map has fewer entries, so that the loader creates another.
pub(crate) fn put_aside_if_smaller(dir: &Path, entries: u32) -> Result<(), Error> {
    let (pin, former) = (dir.join(maps::FLOWS), dir.join(FORMER));
    // After a start that was interrupted, that replacement is completed first.
    if !former.exists() && MapInfo::from_pin(&pin).is_ok_and(|map| map.max_entries() < entries) {
        fs::rename(pin, former).map_err(Error::io("put the former flow table aside"))?;
    }
    Ok(())
}

/// A replacement that is under way.
pub(crate) struct Growth {
    pin: PathBuf,
    former: HashMap<MapData, FlowKey, Flow>,
    current: HashMap<MapData, FlowKey, Flow>,
    /// The keys that the former map had at the last copy.
    copied: HashSet<FlowKey>,
}

impl Growth {
    /// Makes the first copy, if `dir` has a former map.
    pub(crate) fn begin(dir: &Path) -> Result<Option<Self>, Error> {
        let pin = dir.join(FORMER);
        if !pin.exists() {
            return Ok(None);
        }
        let (former, current) = (open(&pin, FORMER)?, open(&dir.join(maps::FLOWS), maps::FLOWS)?);
        let mut growth = Self { pin, former, current, copied: HashSet::new() };
        growth.copy()?;
        Ok(Some(growth))
    }

    /// Adds the connections that the former map has gained, and removes those that it has lost.
    pub(crate) fn copy(&mut self) -> Result<(), Error> {
        let mut lost = std::mem::take(&mut self.copied);
        let mut failures = 0_usize;
        sys::walk_hash::<FlowKey, Flow>(self.former.map().fd().as_fd(), |keys, flows| {
            for (key, flow) in keys.iter().zip(flows).filter(|(key, flow)| !is_weak(key, flow)) {
                self.copied.insert(*key);
                if !lost.remove(key) && self.current.insert(key, flow, ONLY_IF_ABSENT).is_err() {
                    failures += usize::from(self.current.get(key, 0).is_err());
                }
            }
        })
        .map_err(io_failed(FORMER))?;
        if failures > 0 {
            warn!(failures, "the new flow table has no room for all connections; raise flows_max");
        }
        lost.iter().try_for_each(|key| remove(&mut self.current, key, maps::FLOWS))
    }

    /// Makes the last copy, once no program uses the former map, and frees that map.
    pub(crate) fn finish(mut self) -> Result<(), Error> {
        self.copy()?;
        fs::remove_file(self.pin).map_err(Error::io("remove the former flow table"))
    }
}
