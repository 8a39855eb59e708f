//! Reads from the kernel's maps what a case has left in them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use aya::maps::{Array, ArrayOfMaps, MapData};
use shoal_datapath::Reason;
use shoal_datapath::abi::{
    Address, CEDED, Counter, FragmentKey, Mark, PINS_MAX, RING_SIZE, Ring, SLOW_PATHS_MAX, Slot,
    SnatEntry, SnatKey, maps,
};

use super::Loaded;
use super::test_run::Run;
use crate::testbed::policy::Noted;
use crate::testbed::search::Searches;
use crate::testbed::world::{OTHER_MACS, bytes};
use crate::testbed::{Case, Outcome, clients, connections, flow_maps, rates};

impl Loaded {
    /// The packets that were counted for a reason.
    pub(in crate::testbed) fn packets(&mut self, reason: Reason) -> Result<u64> {
        Ok(self.reasons()?.get(&reason).map_or(0, |counter| counter.packets))
    }

    /// The counters that are not zero.
    fn reasons(&mut self) -> Result<BTreeMap<Reason, Counter>> {
        let cpus = self.counters()?.get(&0, 0)?;
        let of = |reason: Reason| sum(cpus.iter().map(|all| &all[reason.index() as usize]));
        Ok(Reason::ALL.iter().filter_map(|reason| Some((*reason, of(*reason)?))).collect())
    }

    pub(super) fn outcome(
        &mut self,
        case: &Case,
        run: Run,
        policy: Option<Noted>,
    ) -> Result<Outcome> {
        let reasons = self.reasons()?;
        let mut services = BTreeMap::new();
        for service in super::services(&case.world) {
            let (counters, index) = self.service_counter(service)?;
            if let Some(counter) = sum(counters.get(&index, 0)?.iter()) {
                services.insert(u16::try_from(service)?, counter);
            }
        }
        let flows = flow_maps::read(&mut self.ebpf, self.placement)?;
        let fragments = self.hash::<FragmentKey, u32>(maps::FRAGMENTS)?;
        let fragments = fragments.iter().collect::<Result<BTreeMap<_, _>, _>>()?;
        let snat = self.hash::<SnatKey, SnatEntry>(maps::SNAT)?;
        let mut snat = snat.iter().collect::<Result<BTreeMap<_, _>, _>>()?;
        for entry in self.hash::<SnatKey, SnatEntry>(maps::SNAT_UNANSWERED)?.iter() {
            let (key, flow) = entry?;
            ensure!(flow.answered == 0 || snat.contains_key(&key), "{flow:?} is still apart");
            snat.entry(key).or_insert(flow);
        }
        let Run { verdict, packet, tunnel, verified, decap_refused } = run;
        let slow_paths = self.take_slow_paths(case)?;
        Ok(Outcome {
            verdict,
            packet,
            tunnel,
            verified,
            decap_refused,
            reasons,
            services,
            flows,
            fragments,
            slow_paths,
            snat,
            snat_ports: self.hash(maps::SNAT_PORTS)?.iter().collect::<Result<_, _>>()?,
            marks: self.take_marks(case)?,
            other_macs: self.take_entries(maps::OTHER_MACS, OTHER_MACS)?,
            ceded: self.ceded(case)?,
            probes: self.take_probes(case)?,
            charged: rates::read(&self.ebpf, &self.inner[&(maps::LIMITS, 0)], &case.world)?,
            kept: clients::read(&self.ebpf, &case.world)?,
            searches: self.take_searches(case)?,
            external: self.read_external(&case.world.external)?,
            bypass: self.take_bypass(case)?,
            policy,
            observed: case
                .world
                .watched
                .map(|it| connections::take(&mut self.ebpf, &mut self.flow_log, &it))
                .transpose()?,
        })
    }

    /// Reads and clears the marks that a case expects: all would take too long, and the run on the
    /// host shows that there are no others.
    fn take_marks(&mut self, case: &Case) -> Result<BTreeSet<(Mark, u16)>> {
        let mut map = self.array::<[u8; 8]>(maps::PORT_MARKS)?;
        let mut marks = case.expected.marks.clone();
        marks.retain(|(mark, port)| {
            let (entry, byte) = mark.place(*port);
            map.get(&entry, 0).is_ok_and(|bytes| bytes[byte] != 0)
        });
        for (mark, port) in &marks {
            map.set(mark.place(*port).0, &[0; 8], 0)?;
        }
        Ok(marks)
    }

    /// The same for the entries of searches that a case begins with or expects.
    fn take_searches(&mut self, case: &Case) -> Result<Searches> {
        let both = [&case.world.searches, &case.expected.searches];
        let indexes = |of: fn(&Searches) -> &BTreeMap<u32, u64>| {
            both.into_iter().flat_map(move |it| of(it).keys().copied())
        };
        let deferred = take(self.pins()?, indexes(|it| &it.deferred).map(|at| PINS_MAX + at))?;
        let mut taken = Searches {
            pins: take(self.pins()?, indexes(|it| &it.pins))?,
            budgets: self.take_entries(maps::SEARCH_BUDGETS, indexes(|it| &it.budgets))?,
            deferred: deferred.into_iter().map(|(at, entry)| (at - PINS_MAX, entry)).collect(),
            unanswered: self.take_entries(maps::UNANSWERED, indexes(|it| &it.unanswered))?,
            marked: BTreeSet::new(),
        };
        for (key, index) in &case.expected.searches.marked {
            let rings = self.ebpf.map(maps::RINGS).context("no rings")?;
            let rings = ArrayOfMaps::<_, Array<MapData, Ring<RING_SIZE>>>::try_from(rings)?;
            let mut map = rings.get(key, 0)?;
            let mut ring = map.get(&0, 0)?;
            taken.marked.extend(ring.slots[*index].has(Slot::PINNED).then_some((*key, *index)));
            ring.slots[*index] = case.world.ring(*key).context("no such ring")?[*index];
            map.set(0, &ring, 0)?;
        }
        Ok(taken)
    }

    /// Reads and clears those of these entries of an array that are not zero.
    fn take_entries<V: aya::Pod + Default + PartialEq>(
        &mut self,
        name: &str,
        indexes: impl Iterator<Item = u32>,
    ) -> Result<BTreeMap<u32, V>> {
        take(self.array(name)?, indexes)
    }

    /// Reads and clears the rounds of a case's nodes.
    fn take_probes(&mut self, case: &Case) -> Result<BTreeMap<u16, u64>> {
        let mut map = self.array::<u64>(maps::PROBES)?;
        let mut probes = BTreeMap::new();
        for node in case.world.nodes.keys() {
            let round = map.get(&u32::from(*node), 0)?;
            if round != 0 {
                probes.insert(*node, round);
                map.set(u32::from(*node), &0, 0)?;
            }
        }
        let outdated_at = map.get(&0, 0)?;
        probes
            .extend((outdated_at != u64::from(case.world.outdated_at)).then_some((0, outdated_at)));
        Ok(probes)
    }

    fn ceded(&mut self, case: &Case) -> Result<BTreeSet<Address>> {
        let map = self.hash::<Address, u32>(maps::ADDRESSES)?;
        let all = case.world.floating.iter().map(|(ip, flags)| (bytes(*ip), flags));
        let ceded =
            all.filter(|(ip, before)| map.get(ip, 0).is_ok_and(|now| now ^ *before == CEDED));
        Ok(ceded.map(|(ip, _)| ip).collect())
    }

    /// Reads and clears the slow paths that a case can have touched: all would take too long.
    fn take_slow_paths(&mut self, case: &Case) -> Result<BTreeMap<u32, u32>> {
        let udp = if case.packet.get(12) == Some(&0x86) { 54 } else { 34 };
        let port = case.packet.get(udp..udp + 2).map(|port| u16::from_be_bytes([port[0], port[1]]));
        let own = port.map(|port| u32::from(port) * 2 % SLOW_PATHS_MAX);
        // That of a reply, and that of all others.
        let own = own.into_iter().flat_map(|index| [index, index + 1]);
        self.take_entries(maps::SLOW_PATHS, case.world.slow_paths.keys().copied().chain(own))
    }
}

pub(super) fn take<V: aya::Pod + Default + PartialEq>(
    mut map: Array<&mut MapData, V>,
    indexes: impl Iterator<Item = u32>,
) -> Result<BTreeMap<u32, V>> {
    let mut entries = BTreeMap::new();
    for index in indexes {
        let value = map.get(&index, 0)?;
        if value != V::default() {
            entries.insert(index, value);
            map.set(index, &V::default(), 0)?;
        }
    }
    Ok(entries)
}

/// Sum of a counter over all CPUs; `None` when it is zero.
pub(super) fn sum<'a>(of_cpus: impl Iterator<Item = &'a Counter>) -> Option<Counter> {
    let sum = of_cpus.fold(Counter::default(), |sum, it| Counter {
        packets: sum.packets + it.packets,
        bytes: sum.bytes + it.bytes,
    });
    (sum != Counter::default()).then_some(sum)
}
