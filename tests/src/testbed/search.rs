//! The tables of searches in the test bed: in memory, and in the kernel's maps.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use shoal_datapath::abi::{DEFERRED_MAX, FlowKey, PIN_WAYS, RING_SIZE};
use shoal_datapath::hash;
use shoal_datapath::lb::select::pin_key;
use shoal_datapath::node::Clock;
use shoal_datapath::search::budget::{BudgetTables, Purpose};
use shoal_datapath::search::pins::{self, Note, PinTables};
use shoal_datapath::search::unanswered;
use shoal_datapath::wire::ip::{Coverage, Family, Ip, V4, V6};
use shoal_datapath::wire::protocol::Protocol;

use super::Case;
use super::packet::ACKNOWLEDGED;
use super::world::{NOW, beside, bytes};

/// The entries that are not zero, by index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Searches {
    /// Of `PINS`.
    pub pins: BTreeMap<u32, u64>,
    /// Of `SEARCH_BUDGETS`.
    pub budgets: BTreeMap<u32, u64>,
    /// Of the deferred connections.
    pub deferred: BTreeMap<u32, u64>,
    /// Of `UNANSWERED`.
    pub unanswered: BTreeMap<u32, u64>,
    /// The slots that programs have marked as pinned, by ring key and index.
    pub marked: BTreeSet<(u32, usize)>,
}

/// The flow that a case searches for.
#[derive(Clone, Copy, Debug)]
pub struct Sought {
    /// The client's address, and the one that it has connected to.
    pub ends: [Ipv4Addr; 2],
    /// The client's port, the frontend's and the task's.
    pub ports: [u16; 3],
    /// Its protocol.
    pub protocol: Protocol,
    /// Its ring.
    pub service: u16,
    /// Its network.
    pub vni: u32,
}

/// What those tables say of that flow.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cache {
    /// Its pin's backend and age in seconds.
    pub pin: Option<(u32, u32)>,
    /// The age of other flows' pins, if they fill its set.
    pub others: Option<u32>,
    /// The task that has a note of it, and its age.
    pub note: Option<(Ipv4Addr, u32)>,
    /// The age of the node's last note, if that has been removed.
    pub removed_note: Option<u32>,
    /// The microseconds that are owed for connections, clients and sessions, if any were written.
    pub debts: [Option<u64>; 3],
    /// What other services owe for connections, as it counts in the budget of all.
    pub others_debt: u64,
    /// Whether the budget has refused it (true), or it was searched for in vain (false).
    pub deferred: Option<bool>,
    /// A node that has not responded, and the milliseconds since its first query and its last.
    pub unanswered: Option<(u16, [u64; 2])>,
    /// Whether a program has marked its slot.
    pub is_marked: bool,
}

impl Sought {
    fn tables<F: Family>(&self, cache: &Cache) -> Searches {
        let address = |it| if F::IS_IPV6 { bytes(beside(it)) } else { bytes(it) };
        let [client, frontend] = self.ends.map(address);
        let ip = Ip::<F> {
            source: F::narrow(&client),
            destination: F::narrow(&frontend),
            length: 0,
            source_port: self.ports[0],
            destination_port: self.ports[1],
            protocol: self.protocol,
            congestion: 0,
            coverage: Coverage::Whole,
            is_plain: true,
        };
        let (key, memory) = (pin_key(&ip, self.service), Memory::new(Searches::default(), NOW));
        if let Some(age) = cache.others {
            memory.now.set(NOW - age);
            (1..=PIN_WAYS).for_each(|way| pins::pin(&memory, key ^ u64::from(way) << 60, 2));
        }
        if let Some((backend, age)) = cache.pin {
            memory.now.set(NOW - age);
            pins::pin(&memory, key, backend);
        }
        let removed = cache.removed_note.map(|age| (Ipv4Addr::UNSPECIFIED, age));
        if let Some((task, age)) = cache.note.or(removed) {
            let key = FlowKey {
                client,
                task: address(task),
                client_port: self.ports[0].to_be(),
                task_port: self.ports[2].to_be(),
                protocol: self.vni << 8 | u32::from(self.protocol.number()),
            };
            memory.now.set(NOW - age);
            let is_udp = self.protocol == Protocol::Udp;
            let note = if is_udp { Note::SESSION } else { Note::closed(ACKNOWLEDGED) };
            pins::note(&memory, &key, note);
            pins::note(&memory, &key, cache.note.map_or(Note::NONE, |_| note));
        }
        let purposes = [Purpose::Connection, Purpose::Client, Purpose::Session];
        let own = purposes.map(|it| it.budget(self.service)).into_iter().zip(cache.debts);
        let [connections, clients, _] = cache.debts.map(|debt| debt.map(|it| it / 2));
        let others = Some(cache.others_debt).filter(|it| *it != 0);
        let connections = connections.into_iter().chain(others).reduce(|a, b| a + b);
        for (index, debt) in own.chain((0..).zip([connections, clients])) {
            debt.inspect(|debt| memory.set_budget(index, u64::from(NOW) * 1_000_000 + debt));
        }
        if let Some(is_refused) = cache.deferred {
            let index = u32::try_from(key % u64::from(DEFERRED_MAX)).expect("below the maximum");
            memory.set_deferred(index, if is_refused { key } else { !key });
        }
        if let Some((node, ages)) = cache.unanswered {
            let [first, last] = ages.map(|age| u64::from(NOW) * 1_000 - age);
            let index = unanswered::index_of(node, self.service);
            write(&mut memory.tables.borrow_mut().unanswered, index, first << 32 | last);
        }
        let slot = hash::slot(hash::hash(&client, self.ports[0], self.service), RING_SIZE);
        let mut tables = memory.tables.into_inner();
        tables.marked.extend(cache.is_marked.then_some((self.service.into(), slot)));
        tables
    }
}

impl Case {
    /// The tables of searches before the packet, and what they must be afterwards.
    #[must_use]
    pub fn searching(mut self, flow: Sought, before: Cache, after: Cache) -> Self {
        self.sought = Some((flow, [before, after]));
        self.fill_searches(false);
        self
    }

    pub(super) fn fill_searches(&mut self, is_ipv6: bool) {
        let Some((flow, caches)) = self.sought else { return };
        let tables = |it| if is_ipv6 { flow.tables::<V6>(&it) } else { flow.tables::<V4>(&it) };
        [self.world.searches, self.expected.searches] = caches.map(tables);
    }
}

/// The tables on the host.
pub(super) struct Memory {
    pub(super) tables: RefCell<Searches>,
    now: Cell<u32>,
}

impl Memory {
    pub(super) fn new(tables: Searches, now: u32) -> Self {
        Self { tables: tables.into(), now: now.into() }
    }
}

pub(super) fn write(table: &mut BTreeMap<u32, u64>, index: u32, entry: u64) {
    if entry == 0 {
        table.remove(&index);
    } else {
        table.insert(index, entry);
    }
}

impl Clock for Memory {
    fn milliseconds(&self) -> u32 {
        self.now() * 1_000
    }

    fn now(&self) -> u32 {
        self.now.get()
    }
}

impl PinTables for Memory {
    fn pin_entry(&self, index: u32) -> u64 {
        self.tables.borrow().pins.get(&index).copied().unwrap_or(0)
    }

    fn set_pin_entry(&self, index: u32, entry: u64) {
        write(&mut self.tables.borrow_mut().pins, index, entry);
    }
}

impl BudgetTables for Memory {
    fn budget(&self, index: u32) -> u64 {
        self.tables.borrow().budgets.get(&index).copied().unwrap_or(0)
    }

    fn set_budget(&self, index: u32, until: u64) {
        write(&mut self.tables.borrow_mut().budgets, index, until);
    }

    fn deferred(&self, index: u32) -> u64 {
        self.tables.borrow().deferred.get(&index).copied().unwrap_or(0)
    }

    fn set_deferred(&self, index: u32, entry: u64) {
        write(&mut self.tables.borrow_mut().deferred, index, entry);
    }
}
