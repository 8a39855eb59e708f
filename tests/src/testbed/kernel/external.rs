//! Fills and reads the maps of forwarders and cookies, for cases that have any.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use aya::Pod;
use aya::maps::{HashMap, IterableMap as _, MapData, PerCpuArray, PerCpuHashMap, PerCpuValues};
use aya::util::nr_cpus;
use shoal_datapath::abi::{Cookies, Forwarder, SERVICES_PAGE, TaskKey, maps};

use super::Loaded;
use super::inner::reopened;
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
        for service in old.cookies.keys().chain(new.cookies.keys()) {
            let entry = new.cookies.get(service).copied().unwrap_or_default();
            let values = PerCpuValues::try_from(vec![entry; cpus.get() as usize])?;
            self.cookies()?.set((*service).into(), values, 0)?;
        }
        self.fill_inner_hash(maps::SPLICES, new.splices.clone().into_iter())?;
        self.fill_inner_hash(maps::ACCOUNTS, new.accounts.clone().into_iter())?;
        self.fill_inner_hash(maps::ENDED_FLOWS, (0_u64..).zip(new.ended.clone()))?;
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
        let mut cookies = before.cookies.clone();
        for (service, entry) in &mut cookies {
            let cpus = self.cookies()?.get(&(*service).into(), 0)?;
            entry.counts = [0, 1].map(|at| cpus.iter().map(|it| it.counts[at]).sum());
        }
        Ok(Tables {
            cookies,
            splices: self.entries(maps::SPLICES)?,
            accounts: self.entries(maps::ACCOUNTS)?,
            ended: self.entries::<u64, _>(maps::ENDED_FLOWS)?.into_values().collect(),
            forwarders,
            unreachable,
            bindings: self.entries(maps::BINDINGS)?,
            keys: self.entries(maps::BINDING_KEYS)?,
        })
    }

    /// The first page, which has all services of the cases.
    fn cookies(&mut self) -> Result<PerCpuArray<&mut MapData, Cookies>> {
        let create = || reopened(PerCpuArray::<_, Cookies>::create(SERVICES_PAGE, 0)?.map());
        Ok(self.inner(maps::COOKIES, 0, create)?.try_into()?)
    }

    fn forwarders(&mut self) -> Result<PerCpuHashMap<&mut MapData, TaskKey, Forwarder>> {
        Ok(self.ebpf.map_mut(maps::FORWARDERS).context(maps::FORWARDERS)?.try_into()?)
    }

    fn entries<K: Pod + Ord, V: Pod>(&self, name: &'static str) -> Result<BTreeMap<K, V>> {
        let map = HashMap::<_, K, V>::try_from(self.inner.get(&(name, 0)).context(name)?)?;
        Ok(map.iter().collect::<Result<_, _>>()?)
    }
}
