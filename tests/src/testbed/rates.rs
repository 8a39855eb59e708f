//! Rate limits in the test bed: in memory, and in the kernel's maps.

use std::cell::RefCell;
use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use aya::Ebpf;
use aya::maps::{Array, HashMap, Map};
use shoal_datapath::abi::{Client, Limit, maps};
use shoal_datapath::lb::rate_limit::{RateTables, cells};
use shoal_datapath::wire::protocol::Protocol;

use super::world::{CLIENT, NOW, World, beside, bytes};

/// When every packet comes, in nanoseconds.
pub const NOW_NS: u64 = NOW as u64 * 1_000_000_000;

/// For how many nanoseconds from now a limited service, and the client there, have paid, by the
/// protocol that is further ahead.
pub type Charged = BTreeMap<u16, [u64; 2]>;

/// The client's cells at a service: two by IPv4, two by IPv6.
pub fn cells_by(protocol: Protocol, service: u16) -> impl Iterator<Item = u32> {
    let both = [(4, bytes(CLIENT)), (6, bytes(beside(CLIENT)))];
    both.into_iter()
        .flat_map(move |(family, address)| cells(&Client { service, family, address }, protocol, 0))
}

/// Those of both protocols.
pub fn cells_of_client(service: u16) -> impl Iterator<Item = u32> {
    cells_by(Protocol::Tcp, service).chain(cells_by(Protocol::Udp, service))
}

fn charged(world: &World, paid: impl Fn(u16) -> [u64; 2], cell: impl Fn(u32) -> u64) -> Charged {
    let of = |service| {
        let client = cells_of_client(service).map(&cell).max().unwrap_or(0);
        let [tcp, udp] = paid(service);
        [tcp.max(udp), client].map(|until| until.saturating_sub(NOW_NS))
    };
    world.limits.keys().map(|service| (*service, of(*service))).collect()
}

/// The tables on the host.
pub(super) struct Memory {
    limits: RefCell<BTreeMap<u16, Limit>>,
    cells: RefCell<BTreeMap<u32, u64>>,
}

impl Memory {
    pub(super) fn new(world: &World) -> Self {
        Self { limits: world.limits.clone().into(), cells: world.cells.clone().into() }
    }

    pub(super) fn charged(&self, world: &World) -> Charged {
        charged(world, |service| self.limits.borrow()[&service].paid_until, |at| self.cell(at))
    }
}

impl RateTables for Memory {
    fn nanoseconds(&self) -> u64 {
        NOW_NS
    }

    fn limit(&self, service: u16) -> Option<Limit> {
        self.limits.borrow().get(&service).copied()
    }

    fn charge_service(&self, service: u16, protocol: Protocol, until: u64) {
        self.limits
            .borrow_mut()
            .entry(service)
            .and_modify(|limit| limit.paid_until[protocol.index() as usize] = until);
    }

    fn cell(&self, index: u32) -> u64 {
        self.cells.borrow().get(&index).copied().unwrap_or(0)
    }

    fn charge_cell(&self, index: u32, until: u64) {
        self.cells.borrow_mut().insert(index, until);
    }
}

/// Writes the client's cells at the limited services.
pub(super) fn fill_cells(ebpf: &mut Ebpf, world: &World) -> Result<()> {
    let mut map = Array::<_, u64>::try_from(ebpf.map_mut(maps::RATE_CELLS).context("no cells")?)?;
    for index in world.limits.keys().copied().flat_map(cells_of_client) {
        map.set(index, &world.cells.get(&index).copied().unwrap_or(0), 0)?;
    }
    Ok(())
}

/// What the kernel's maps say.
pub(super) fn read(ebpf: &Ebpf, limits: &Map, world: &World) -> Result<Charged> {
    let cells = Array::<_, u64>::try_from(ebpf.map(maps::RATE_CELLS).context("no cells")?)?;
    let limits = HashMap::<_, u32, Limit>::try_from(limits)?;
    let paid = |service: u16| limits.get(&service.into(), 0).unwrap_or_default().paid_until;
    Ok(charged(world, paid, |index| cells.get(&index, 0).unwrap_or(0)))
}
