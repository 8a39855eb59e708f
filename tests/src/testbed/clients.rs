//! Session affinity in the test bed: in memory, and in the kernel's map.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::{Context as _, Result};
use aya::Ebpf;
use aya::maps::Array;
use shoal_datapath::abi::{CLIENT_WAYS, FlowKey, maps};
use shoal_datapath::lb::affinity::{ClientTables, client_entry};

use super::world::{CLIENT, NOW, SECOND, TASK, World, beside, bytes};

/// The local tasks that have the client, each with the seconds from now until that expires.
pub type Kept = BTreeMap<Ipv4Addr, i64>;

/// The client at each local task, by IPv4 and by IPv6: the set, and an entry that never counted.
fn entries() -> impl Iterator<Item = (Ipv4Addr, u32, u64)> {
    [TASK, SECOND].into_iter().flat_map(|task| {
        let both = [(bytes(CLIENT), bytes(task)), (bytes(beside(CLIENT)), bytes(beside(task)))];
        both.map(|(client, address)| {
            let (set, entry) =
                client_entry(&FlowKey { client, task: address, ..<_>::default() }, 0);
            (task, set, entry)
        })
    })
}

/// Those sets as a world has them. The first way is a stranger's, who expires last.
fn held(world: &World) -> impl Iterator<Item = (u32, u64)> {
    entries().flat_map(|(task, set, entry)| {
        let until = |left| u64::try_from(i64::from(NOW) + left).expect("NOW is late enough");
        let own = world.kept.get(&task).map_or(0, |left| entry | until(*left));
        (set..set + CLIENT_WAYS).zip([u32::MAX.into(), 0, own, 0])
    })
}

/// What has changed: the tasks whose client expires later than before.
fn kept(world: &World, entry_at: impl Fn(u32) -> u64) -> Kept {
    let mut kept = Kept::new();
    for (task, set, entry) in entries() {
        assert_eq!(entry_at(set), u64::from(u32::MAX), "the stranger stays");
        let own = (set..set + CLIENT_WAYS).map(&entry_at).filter(|it| it >> 32 == entry >> 32);
        let left = own.map(|it| i64::try_from(it - entry).expect("32 bits") - i64::from(NOW)).max();
        kept.extend(
            left.filter(|left| world.kept.get(&task) != Some(left)).map(|left| (task, left)),
        );
    }
    kept
}

/// The table on the host.
pub(super) struct Memory(pub(super) RefCell<BTreeMap<u32, u64>>);

impl Memory {
    pub(super) fn new(world: &World) -> Self {
        Self(RefCell::new(held(world).collect()))
    }

    pub(super) fn kept(&self, world: &World) -> Kept {
        kept(world, |index| self.client(index))
    }
}

impl ClientTables for Memory {
    fn client(&self, index: u32) -> u64 {
        self.0.borrow().get(&index).copied().unwrap_or(0)
    }

    fn note_client(&self, index: u32, entry: u64) {
        self.0.borrow_mut().insert(index, entry);
    }
}

/// Writes the client's sets.
pub(super) fn fill(ebpf: &mut Ebpf, world: &World) -> Result<()> {
    let mut map = Array::<_, u64>::try_from(ebpf.map_mut(maps::CLIENTS).context("no clients")?)?;
    Ok(held(world).try_for_each(|(index, entry)| map.set(index, &entry, 0))?)
}

/// What the kernel's map says.
pub(super) fn read(ebpf: &Ebpf, world: &World) -> Result<Kept> {
    let map = Array::<_, u64>::try_from(ebpf.map(maps::CLIENTS).context("no clients")?)?;
    Ok(kept(world, |index| map.get(&index, 0).unwrap_or(0)))
}
