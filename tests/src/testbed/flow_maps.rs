//! Fills and reads the maps of the kernel's flow table.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use aya::Ebpf;
use aya::maps::{Array, HashMap, MapData};
use shoal_datapath::abi::{Flow, FlowKey, FlowSet, FlowShape, WAYS, maps};
use shoal_datapath::conntrack::table::{
    Access, Place, SharedSet, Tick, Written, is_weak, keep_overflow,
};

use super::world::NOW;

/// Where a case's flows are, and where new ones go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// In their sets.
    Sets,
    /// In the overflow maps, because other connections fill every set. One of those makes room for
    /// a connection that is stored.
    Overflow,
    /// In the overflow maps, because the sets are not in use yet, as during an upgrade.
    Disabled,
    /// In the overflow maps, while new ones go to their sets, as after an upgrade.
    Inherited,
}

/// The port of the connections that fill the sets; no case has it.
const FILLER_PORT: u16 = 0xdead;

const TICK: Tick = Tick::of(NOW as u64 * 1_000_000_000);

/// A shape with fixed seeds.
pub fn shape(sets: u32) -> FlowShape {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut draw = || {
        state = (state ^ state >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9).wrapping_add(1);
        state
    };
    FlowShape { seeds: std::array::from_fn(|_| [draw(), draw()]), sets, overflow_until: 0 }
}

/// Makes the table hold these flows and no others of a case.
pub(super) fn fill(
    ebpf: &mut Ebpf,
    flows: &BTreeMap<FlowKey, Flow>,
    placement: Placement,
) -> Result<()> {
    let mut shape = shape(array::<FlowSet>(ebpf, maps::FLOW_SETS)?.len());
    let sets: Vec<SharedSet> = (0..shape.sets).map(|_| SharedSet::default()).collect();
    let set_of = |key: &FlowKey| &sets[Place::of(key, &shape).set(&shape).unwrap_or(0) as usize];
    let store = |key: &FlowKey, flow: &Flow| {
        if key.client_port != flow.client_port {
            keep_overflow(set_of(&FlowKey { client_port: flow.client_port, ..*key }), TICK);
        }
        let access = Access { set: set_of(key), key, place: Place::of(key, &shape), now: TICK };
        let written = access.store(flow, &mut Flow::default());
        if written == Written::Overflow {
            keep_overflow(access.set, TICK);
        }
        written
    };
    if placement == Placement::Overflow {
        for protocol in 0..8 * WAYS * shape.sets {
            let key =
                FlowKey { task_port: FILLER_PORT, protocol: protocol << 8, ..FlowKey::default() };
            store(&key, &Flow::default());
        }
    }
    let is_outside = |(key, flow): &(&FlowKey, &Flow)| {
        placement != Placement::Sets || store(key, flow) == Written::Overflow
    };
    let outside: Vec<_> = flows.iter().filter(is_outside).collect();
    for (name, weak) in [(maps::FLOWS, false), (maps::FLOWS_UNCONFIRMED, true)] {
        let mut map = overflow(ebpf, name)?;
        let old: Vec<FlowKey> = map.keys().collect::<Result<_, _>>()?;
        old.iter().try_for_each(|key| map.remove(key))?;
        for (key, flow) in outside.iter().filter(|(key, flow)| is_weak(key, flow) == weak) {
            map.insert(*key, *flow, 0)?;
        }
    }
    let mut map = array::<FlowSet>(ebpf, maps::FLOW_SETS)?;
    (0..).zip(&sets).try_for_each(|(index, set)| map.set(index, &set.plain(), 0))?;
    match placement {
        Placement::Disabled => shape.sets = 0,
        Placement::Inherited => shape.overflow_until = TICK.overflow_until(),
        Placement::Sets | Placement::Overflow => {}
    }
    Ok(array(ebpf, maps::FLOW_SHAPE)?.set(0, &shape, 0)?)
}

/// The flows as lookups find them.
///
/// # Errors
/// A flow is in a place where it does not belong.
pub(super) fn read(ebpf: &mut Ebpf, placement: Placement) -> Result<BTreeMap<FlowKey, Flow>> {
    let mut flows = BTreeMap::new();
    // Confirmed ones last: they are found first.
    for (name, weak) in [(maps::FLOWS_UNCONFIRMED, true), (maps::FLOWS, false)] {
        for entry in overflow(ebpf, name)?.iter() {
            let (key, flow) = entry?;
            ensure!(is_weak(&key, &flow) == weak, "{name} holds {flow:?}");
            flows.insert(key, flow);
        }
    }
    let mut fillers: Vec<_> = flows.extract_if(.., |key, _| key.task_port == FILLER_PORT).collect();
    ensure!(placement != Placement::Sets || flows.is_empty(), "{flows:?} overflowed");
    for set in array::<FlowSet>(ebpf, maps::FLOW_SETS)?.iter() {
        let set = SharedSet::from(&set?);
        for (key, flow) in set.flows().filter(|(key, _)| key.task_port != FILLER_PORT) {
            let has_room = match placement {
                Placement::Sets | Placement::Inherited => true,
                // Each has moved a filler out.
                Placement::Overflow => fillers.pop().is_some(),
                Placement::Disabled => false,
            };
            ensure!(has_room, "{flow:?} is in a set");
            ensure!(flows.insert(key, flow).is_none(), "{key:?} is stored twice");
        }
    }
    ensure!(fillers.is_empty(), "{fillers:?} made room for nobody");
    Ok(flows)
}

fn array<'e, V: aya::Pod>(ebpf: &'e mut Ebpf, name: &str) -> Result<Array<&'e mut MapData, V>> {
    Ok(ebpf.map_mut(name).with_context(|| format!("no map {name}"))?.try_into()?)
}

fn overflow<'e>(ebpf: &'e mut Ebpf, name: &str) -> Result<HashMap<&'e mut MapData, FlowKey, Flow>> {
    Ok(ebpf.map_mut(name).with_context(|| format!("no map {name}"))?.try_into()?)
}
