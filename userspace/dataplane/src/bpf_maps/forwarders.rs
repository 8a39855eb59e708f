//! The map of forwarders.

use std::collections::BTreeMap;
use std::path::Path;

use aya::maps::{MapData, PerCpuHashMap, PerCpuValues};
use aya::util::nr_cpus;
use shoal_datapath::abi::{Forwarder, TaskKey, maps};

use crate::bpf_maps::maps::{failed, gone, io_failed, open};
use crate::error::Error;

/// `FORWARDERS`.
pub(crate) struct Forwarders(PerCpuHashMap<MapData, TaskKey, Forwarder>);

impl Forwarders {
    pub(crate) fn open(dir: &Path) -> Result<Self, Error> {
        open(&dir.join(maps::FORWARDERS), maps::FORWARDERS).map(Self)
    }

    /// One, with the traffic of all CPUs.
    pub(crate) fn get(&self, task: TaskKey) -> Option<Forwarder> {
        self.0.get(&task, 0).ok()?.iter().copied().reduce(|mut sum, of_cpu| {
            for (sum, it) in sum.traffic.iter_mut().zip(of_cpu.traffic) {
                (sum.packets, sum.bytes) = (sum.packets + it.packets, sum.bytes + it.bytes);
            }
            sum
        })
    }

    pub(crate) fn all(&self) -> BTreeMap<TaskKey, Forwarder> {
        self.0.keys().flatten().filter_map(|task| Some((task, self.get(task)?))).collect()
    }

    pub(crate) fn remove(&mut self, task: TaskKey) -> Result<(), Error> {
        gone(self.0.remove(&task), maps::FORWARDERS)
    }

    /// Returns whether it is new. If not, it keeps its traffic.
    pub(crate) fn put(&mut self, task: TaskKey, new: Forwarder) -> Result<bool, Error> {
        let held = self.get(task).filter(|held| held.task == new.task);
        let first = Forwarder { traffic: held.unwrap_or_default().traffic, ..new };
        if held != Some(first) {
            let cpus = nr_cpus().map_err(|(_, error)| io_failed(maps::FORWARDERS)(error))?;
            let values =
                Vec::from_iter((0..cpus.get()).map(|cpu| if cpu == 0 { first } else { new }));
            let values = PerCpuValues::try_from(values).map_err(io_failed(maps::FORWARDERS))?;
            self.0.insert(&task, values, 0).map_err(failed(maps::FORWARDERS))?;
        }
        Ok(held.is_none())
    }
}
