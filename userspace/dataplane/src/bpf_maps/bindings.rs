//! The bindings of flows to external backends. The programs reuse their ports by themselves; the
//! daemon only frees the memory of those that have expired, and counts the rest.

use std::collections::{BTreeMap, BTreeSet, HashMap as StdHashMap};
use std::os::fd::AsFd as _;
use std::path::Path;

use aya::maps::{HashMap, IterableMap as _, MapData, MapError};
use shoal_datapath::abi::{BINDINGS_MAX, Binding, FlowKey, OPEN, SnatKey, Splice, TaskKey, maps};
use shoal_datapath::external::is_of;
use shoal_datapath::wire::protocol::TCP;

use crate::bpf::sys;
use crate::bpf_maps::forwarders::Forwarders;
use crate::bpf_maps::inner_maps::LazyHash;
use crate::bpf_maps::maps::{io_failed, remove};
use crate::error::Error;

/// `BINDINGS`, `BINDING_KEYS` and `SPLICES`.
pub(crate) struct Bindings {
    by_port: LazyHash<SnatKey, Binding>,
    by_flow: LazyHash<FlowKey, SnatKey>,
    splices: LazyHash<FlowKey, Splice>,
}

/// Handles of its own to them, for another thread.
pub(crate) struct Sweep {
    by_port: HashMap<MapData, SnatKey, Binding>,
    by_flow: HashMap<MapData, FlowKey, SnatKey>,
    splices: Option<HashMap<MapData, FlowKey, Splice>>,
    /// How many bindings the last run saw.
    seen: u32,
}

/// The bindings that hold their ports.
#[derive(Debug, Default)]
pub(crate) struct Census {
    /// TCP connections that neither end has closed, by forwarder.
    pub(crate) open: BTreeMap<TaskKey, u64>,
    /// The most towards one port of one server.
    pub(crate) busiest: u64,
}

/// From this many bindings on, the tables are swept continuously.
const BUSY: u32 = BINDINGS_MAX / 4;
/// From this many on, only those that hold their ports stay. In a full table, a new flow can only
/// replace one to its own server, so a flood of one service would shut the others out.
const CROWDED: u32 = BINDINGS_MAX / 2;

impl Bindings {
    pub(crate) fn take_over(dir: &Path) -> Result<Self, Error> {
        Ok(Self {
            by_port: LazyHash::take_over(dir, maps::BINDINGS)?,
            by_flow: LazyHash::take_over(dir, maps::BINDING_KEYS)?,
            splices: LazyHash::take_over(dir, maps::SPLICES)?,
        })
    }

    /// Creates the tables, unless they exist.
    pub(crate) fn provide(&mut self) -> Result<(), Error> {
        self.by_port.provide(BINDINGS_MAX)?;
        self.by_flow.provide(BINDINGS_MAX)
    }

    /// Creates the table for connections with a PROXY header or a cookie, unless it exists.
    pub(crate) fn provide_splices(&mut self) -> Result<(), Error> {
        self.splices.provide(BINDINGS_MAX)
    }

    /// `None` on a node that has never had a forwarder.
    pub(crate) fn sweep(&self) -> Option<Sweep> {
        let (by_port, by_flow) = (self.by_port.reopen()?, self.by_flow.reopen()?);
        Some(Sweep { by_port, by_flow, splices: self.splices.reopen(), seen: 0 })
    }
}

/// Whether it is of a TCP connection that neither end has closed.
fn is_open(key: &SnatKey, binding: &Binding) -> bool {
    key.protocol == u32::from(TCP) && binding.client_end | binding.server_end == OPEN
}

/// Whether it is of a TCP connection that can still carry data, as a half-closed one can.
fn is_connected(key: &SnatKey, binding: &Binding, now: u32) -> bool {
    let is_established = is_open(key, binding) && binding.phase >= Binding::CONFIRMED;
    is_established && !binding.has_expired(now)
        || key.protocol == u32::from(TCP) && binding.holds_port(now)
}

/// The forwarders that have a connection, by the bindings that are pinned in `dir`.
pub(crate) fn connected_forwarders(dir: &Path, now: u32) -> Result<BTreeSet<TaskKey>, Error> {
    let mut connected = BTreeSet::new();
    let Some(by_port) = LazyHash::<SnatKey, Binding>::open_inner(dir, maps::BINDINGS)? else {
        return Ok(connected);
    };
    sys::walk_hash::<SnatKey, Binding>(by_port.map().fd().as_fd(), |keys, bindings| {
        let connections = keys.iter().zip(bindings).filter(|(key, it)| is_connected(key, it, now));
        connected.extend(connections.map(|(_, it)| TaskKey::of(&it.flow)));
    })
    .map_err(io_failed(maps::BINDINGS))?;
    Ok(connected)
}

/// The flows that have a binding, by the map that is pinned in `dir`.
pub(crate) fn bound_flows(dir: &Path) -> Result<Option<HashMap<MapData, FlowKey, SnatKey>>, Error> {
    LazyHash::open_inner(dir, maps::BINDING_KEYS)
}

impl Sweep {
    /// Whether the next run should follow soon.
    pub(crate) fn is_busy(&self) -> bool {
        self.seen >= BUSY
    }

    /// With full tables, this takes a second or two.
    pub(crate) fn run(&mut self, forwarders: &Forwarders, now: u32) -> Result<Census, Error> {
        let (known, is_crowded) = (forwarders.all(), std::mem::take(&mut self.seen) >= CROWDED);
        let is_over = |key: &SnatKey, it: &Binding| {
            let task = TaskKey::of(&it.flow);
            // A forwarder may have come since.
            let is_its = |forwarder: &_| is_of(key, &it.flow, forwarder);
            // A handshake gets a second.
            it.has_expired(now)
                || is_crowded && !it.holds_port(now) && it.seen + 1 < now
                || !(known.get(&task).is_some_and(is_its)
                    || forwarders.get(task).as_ref().is_some_and(is_its))
        };
        let mut open = BTreeMap::new();
        let (mut over, mut by_server) = (Vec::new(), StdHashMap::<SnatKey, u64>::new());
        sys::walk_hash::<SnatKey, Binding>(self.by_port.map().fd().as_fd(), |keys, bindings| {
            for (key, binding) in keys.iter().zip(bindings) {
                self.seen += 1;
                if is_over(key, binding) {
                    over.push(*key);
                } else if binding.holds_port(now) {
                    *by_server.entry(SnatKey { port: 0, ..*key }).or_default() += 1;
                    *open.entry(TaskKey::of(&binding.flow)).or_default() +=
                        u64::from(is_open(key, binding));
                }
            }
        })
        .map_err(io_failed(maps::BINDINGS))?;
        for key in over {
            // The programs may have given the port to another flow since.
            let Some(binding) = self.by_port.get(&key, 0).ok().filter(|it| is_over(&key, it))
            else {
                continue;
            };
            // As in the programs, whoever removes the key may remove the binding.
            let is_mine = match self.by_flow.get(&binding.flow, 0) {
                Ok(held) if held == key => self.by_flow.remove(&binding.flow).is_ok(),
                _ => self.by_port.get(&key, 0).is_ok_and(|it| it == binding),
            };
            if is_mine {
                remove(&mut self.by_port, &key, maps::BINDINGS)?;
            }
        }
        self.remove_unbound_splices()?;
        Ok(Census { open, busiest: by_server.into_values().max().unwrap_or(0) })
    }

    fn remove_unbound_splices(&mut self) -> Result<(), Error> {
        let Some(splices) = &mut self.splices else { return Ok(()) };
        let is_unbound =
            |flow: &FlowKey| matches!(self.by_flow.get(flow, 0), Err(MapError::KeyNotFound));
        let mut unbound = Vec::new();
        sys::walk_hash::<FlowKey, Splice>(splices.map().fd().as_fd(), |flows, _| {
            unbound.extend(flows.iter().copied().filter(is_unbound));
        })
        .map_err(io_failed(maps::SPLICES))?;
        // After a cookie, the splice is stored a moment before its binding.
        unbound
            .into_iter()
            .filter(is_unbound)
            .try_for_each(|it| remove(splices, &it, maps::SPLICES))
    }
}

#[cfg(test)]
mod tests {
    use shoal_datapath::abi::{CLOSED, FINISHED};
    use shoal_datapath::wire::protocol::UDP;

    use super::*;

    fn counts(protocol: u8, binding: Binding, idle: u32) -> bool {
        let protocol = u32::from(protocol);
        let binding = Binding { flow: FlowKey { protocol, ..binding.flow }, ..binding };
        is_connected(&SnatKey { protocol, ..SnatKey::default() }, &binding, idle)
    }

    #[test]
    fn a_connection_counts_until_both_ends_have_closed_it_or_it_has_timed_out() {
        let open = Binding { phase: Binding::CONFIRMED, ..Binding::default() };
        assert!(counts(TCP, open, 23 * 3600));
        assert!(!counts(TCP, open, 24 * 3600));
        assert!(counts(TCP, Binding { client_end: FINISHED, ..open }, 3600));
        assert!(counts(TCP, Binding { server_end: FINISHED, ..open }, 59));
        assert!(!counts(TCP, Binding { server_end: FINISHED, ..open }, 60));
        assert!(!counts(TCP, Binding { client_end: FINISHED, server_end: FINISHED, ..open }, 0));
        assert!(!counts(TCP, Binding { client_end: CLOSED, ..open }, 0));
        assert!(!counts(TCP, Binding { phase: Binding::ANSWERED, ..open }, 0));
        assert!(!counts(UDP, open, 0));
    }

    #[test]
    fn a_node_without_bindings_has_no_connections() {
        assert_eq!(connected_forwarders(Path::new("/nonexistent"), 0).unwrap(), BTreeSet::new());
    }
}
