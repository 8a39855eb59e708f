//! Counts the SNAT ports that are in use towards each external server.
//!
//! That takes a walk through all bindings, so it is done only when the result may matter.

use std::collections::HashMap;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::time::{Duration, Instant};

use aya::maps::IterableMap as _;
use shoal_datapath::abi::{Address, Binding, SnatKey, maps};
use shoal_routing::meter::{Fill, PortUse};

use crate::bpf::sys;
use crate::bpf_maps::inner_maps::LazyHash;
use crate::bpf_maps::maps::io_failed;
use crate::error::Error;

/// For how long a count stands, unless it has taken more than a tenth of that time.
const INTERVAL: Duration = Duration::from_millis(400);
const SHARE: u32 = 10;

/// What the programs have counted since they were loaded.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Activity {
    /// New flows, of which those to external servers got a port.
    pub(crate) bound: u64,
    /// Flows that found none.
    pub(crate) refused: u64,
    /// The number of ports towards one port of a server.
    pub(crate) ports: u64,
    /// The clock of the programs.
    pub(crate) now: u32,
}

#[derive(Debug, Default)]
pub(crate) struct BindingPorts {
    stands_until: Option<Instant>,
    /// At the last walk.
    activity: Option<Activity>,
    has_refused: bool,
    /// For each server, the ports towards the one of its ports that has most.
    used: HashMap<Address, u64>,
}

impl BindingPorts {
    /// * `dir` - where the maps are pinned.
    pub(crate) fn towards(
        &mut self,
        server: &Address,
        dir: &Path,
        activity: impl FnOnce() -> Result<Activity, Error>,
    ) -> Result<PortUse, Error> {
        let began = Instant::now();
        if self.stands_until.is_none_or(|until| until <= began) {
            let now = activity()?;
            let most = self.used.values().max().copied().unwrap_or(0);
            self.has_refused = self.activity.is_some_and(|before| now.refused > before.refused);
            let may_be_scarce =
                |before: Activity| (most + now.bound.saturating_sub(before.bound)) * 2 >= now.ports;
            if self.has_refused || self.activity.is_none_or(may_be_scarce) {
                (self.used, self.activity) = (count(dir, now.now)?, Some(now));
            }
            self.stands_until = Some(began + INTERVAL.max(began.elapsed() * SHARE));
        }
        let used = self.used.get(server).copied().unwrap_or(0);
        let fill = Fill { used, capacity: self.activity.unwrap_or_default().ports };
        Ok(PortUse { fill, has_refused: self.has_refused })
    }
}

fn count(dir: &Path, now: u32) -> Result<HashMap<Address, u64>, Error> {
    let mut by_port = HashMap::<SnatKey, u64>::new();
    if let Some(bindings) = LazyHash::<SnatKey, Binding>::open_inner(dir, maps::BINDINGS)? {
        sys::walk_hash::<SnatKey, Binding>(bindings.map().fd().as_fd(), |keys, bindings| {
            for (key, _) in keys.iter().zip(bindings).filter(|(_, it)| it.holds_port(now)) {
                *by_port.entry(SnatKey { port: 0, ..*key }).or_default() += 1;
            }
        })
        .map_err(io_failed(maps::BINDINGS))?;
    }
    let mut by_server = HashMap::new();
    for (key, used) in by_port {
        by_server.entry(key.remote).and_modify(|most| *most = used.max(*most)).or_insert(used);
    }
    Ok(by_server)
}
