//! Watches how much room the flow table has, and removes abandoned connections when it runs short.

use std::cell::RefCell;
use std::collections::HashSet;
use std::path::Path;

use parking_lot::Mutex;
use shoal_datapath::abi::FlowKey;
use shoal_routing::meter::Fill;
use tracing::info;

use crate::bpf_maps::flow_table::FlowTable;
use crate::error::Error;

/// The percentages of the overflow map from which the table is nearly full, and full.
const CROWDED: u64 = 75;
const FULL: u64 = 99;
const REMEDY: &str = "raise flows_max and restart the daemon, which resets no connection, or \
                      restart a task that has far fewer sockets than connections";

pub(crate) struct FlowSweep {
    /// With the connections that looked abandoned at the last run.
    table: Mutex<(FlowTable, HashSet<FlowKey>)>,
    /// The percentage of the overflow map that was in use after the last run.
    percent: Mutex<u64>,
}

impl FlowSweep {
    /// Opens the maps that are pinned in `dir`.
    pub(crate) fn open(dir: &Path) -> Result<Self, Error> {
        let table = Mutex::new((FlowTable::open(dir)?, HashSet::new()));
        Ok(Self { table, percent: Mutex::default() })
    }

    /// A connection must look abandoned in two runs, because its socket is created only after the
    /// table has seen the end of its handshake. Returns the percentage that is in use afterwards.
    pub(crate) fn run(&self, is_abandoned: impl Fn(&FlowKey) -> bool) -> Result<u64, Error> {
        let (table, suspects) = &mut *self.table.lock();
        let percent = |Fill { used, capacity }| used * 100 / capacity;
        let before = std::mem::take(suspects);
        let mut used = percent(table.overflowed()?);
        if used >= CROWDED {
            let suspects = RefCell::new(suspects);
            let removed = table.remove_open(|key| {
                let is_suspect = is_abandoned(key);
                if is_suspect && !before.contains(key) {
                    suspects.borrow_mut().insert(*key);
                    return false;
                }
                is_suspect
            })?;
            if removed > 0 {
                info!(removed, "removed abandoned connections from the flow table");
                used = percent(table.overflowed()?);
            }
        }
        *self.percent.lock() = used;
        Ok(used)
    }

    pub(crate) fn trouble(&self) -> Option<String> {
        (*self.percent.lock() >= FULL).then(|| {
            format!("its flow table is full, so its tasks get no new connections: {REMEDY}")
        })
    }

    pub(crate) fn warning(&self) -> Option<String> {
        (CROWDED..FULL).contains(&*self.percent.lock()).then(|| {
            format!("its flow table is nearly full, and will then refuse connections: {REMEDY}")
        })
    }
}
