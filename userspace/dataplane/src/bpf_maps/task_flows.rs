//! The maps in which ended tasks leave flows. Removing those walks each map from end to end.

use std::collections::BTreeSet;
use std::os::fd::AsFd as _;
use std::path::Path;

use aya::maps::{HashMap, IterableMap as _, MapData};
use shoal_datapath::abi::{Address, Mac, SnatEntry, SnatKey, maps};
use shoal_datapath::wire::ip::{mapped, unmapped};

use crate::bpf::sys;
use crate::bpf_maps::flow_table::FlowTable;
use crate::bpf_maps::maps::{io_failed, open_in, remove};
use crate::error::Error;

/// The maps, open.
pub(crate) struct TaskFlows {
    flows: FlowTable,
    /// LRU maps; aya has one type for both kinds.
    snat: HashMap<MapData, SnatKey, SnatEntry>,
    snat_unanswered: HashMap<MapData, SnatKey, SnatEntry>,
}

impl TaskFlows {
    /// Takes the maps out of the object, whose pins are in the directory `pins`.
    pub(crate) fn open(pins: &Path) -> Result<Self, Error> {
        Ok(Self {
            flows: FlowTable::open(pins)?,
            snat: open_in(pins, maps::SNAT)?,
            snat_unanswered: open_in(pins, maps::SNAT_UNANSWERED)?,
        })
    }

    /// Forgets all flows of these tasks, by network and address, and says how many there were.
    pub(crate) fn drop_flows(&mut self, tasks: &BTreeSet<(u32, Address)>) -> Result<usize, Error> {
        // By IPv6, too: that address ends in the IPv4 one.
        self.flows.remove(|key| tasks.contains(&(key.protocol >> 8, mapped(unmapped(&key.task)))))
    }

    /// Forgets all flows of these tasks to external networks, and says how many there were.
    pub(crate) fn drop_snat(&mut self, tasks: &BTreeSet<Mac>) -> Result<usize, Error> {
        let mut dropped = 0;
        let both =
            [(&mut self.snat_unanswered, maps::SNAT_UNANSWERED), (&mut self.snat, maps::SNAT)];
        for (map, name) in both {
            let mut theirs = Vec::new();
            sys::walk_hash::<SnatKey, SnatEntry>(map.map().fd().as_fd(), |keys, flows| {
                let all = keys.iter().zip(flows);
                theirs.extend(
                    all.filter(|(_, flow)| tasks.contains(&flow.task().0)).map(|(key, _)| *key),
                );
            })
            .map_err(io_failed(name))?;
            theirs.iter().try_for_each(|flow| remove(map, flow, name))?;
            dropped += theirs.len();
        }
        Ok(dropped)
    }
}
