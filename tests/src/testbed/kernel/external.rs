//! Fills and reads the maps of forwarders, for cases that have any.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use aya::Pod;
use aya::maps::{HashMap, MapData, PerCpuHashMap, PerCpuValues};
use aya::util::nr_cpus;
use shoal_datapath::abi::{Forwarder, TaskKey, maps};

use super::Loaded;
use super::outcome::sum;
use crate::testbed::external::Tables;

impl Loaded {
    pub(super) fn fill_external(&mut self, old: &Tables, new: &Tables) -> Result<()> {
        if [old, new] == [&Tables::default(); 2] {
            return Ok(());
        }
        let (mut map, cpus) = (self.forwarders()?, nr_cpus().map_err(|(_, error)| error)?);
        old.forwarders.keys().try_for_each(|task| map.remove(task))?;
        for (task, forwarder) in &new.forwarders {
            map.insert(task, PerCpuValues::try_from(vec![*forwarder; cpus.get() as usize])?, 0)?;
        }
        self.fill_inner_hash(maps::BINDINGS, new.bindings.clone().into_iter())?;
        self.fill_inner_hash(maps::BINDING_KEYS, new.keys.clone().into_iter())
    }

    pub(super) fn read_external(&mut self, before: &Tables) -> Result<Tables> {
        if *before == Tables::default() {
            return Ok(Tables::default());
        }
        let mut forwarders = before.forwarders.clone();
        for (task, forwarder) in &mut forwarders {
            let cpus = self.forwarders()?.get(task, 0)?;
            forwarder.traffic =
                [0, 1].map(|side| sum(cpus.iter().map(|it| &it.traffic[side])).unwrap_or_default());
        }
        let map = self.ebpf.map_mut(maps::UNREACHABLE).context(maps::UNREACHABLE)?;
        let mut map = HashMap::<_, TaskKey, u16>::try_from(map)?;
        let unreachable: BTreeMap<_, _> = map.iter().collect::<Result<_, _>>()?;
        unreachable.keys().try_for_each(|task| map.remove(task))?;
        Ok(Tables {
            forwarders,
            unreachable,
            bindings: self.entries(maps::BINDINGS)?,
            keys: self.entries(maps::BINDING_KEYS)?,
        })
    }

    fn forwarders(&mut self) -> Result<PerCpuHashMap<&mut MapData, TaskKey, Forwarder>> {
        Ok(self.ebpf.map_mut(maps::FORWARDERS).context(maps::FORWARDERS)?.try_into()?)
    }

    fn entries<K: Pod + Ord, V: Pod>(&self, name: &'static str) -> Result<BTreeMap<K, V>> {
        let map = HashMap::<_, K, V>::try_from(self.inner.get(&(name, 0)).context(name)?)?;
        Ok(map.iter().collect::<Result<_, _>>()?)
    }
}
