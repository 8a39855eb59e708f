//! The maps that only some frontends ask: allow and deny lists, rate limits, and ports on one
//! address.

use std::os::fd::AsFd as _;
use std::path::Path;

use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::maps::{Array, HashMap, MapData};
use shoal_datapath::abi::{BoundKey, Client, Frontend, ICMP_ERRORS, Limit, RATE_SEED, maps};
use shoal_datapath::lb::deny_bitmap::{DENY_ROWS, DenyRow, mark_denied};
use shoal_routing::Plan;
use shoal_routing::plan::Prefix;
use tracing::warn;

use crate::bpf::sys;
use crate::bpf_maps::inner_maps::GrowingHash;
use crate::bpf_maps::maps::{failed, fd, gone, io_failed, open_in, remove};
use crate::error::Error;

/// From so many denied networks on, the bitmap is worth its 2 MiB.
const BITMAP_FROM: usize = 256;
/// ICMP errors per second for refused datagrams, as Linux's default `icmp_msgs_per_sec`.
const ICMP_RATE: u32 = 1_000;

/// A list of clients.
pub(crate) struct Trie {
    map: LpmTrie<MapData, Client, u32>,
    name: &'static str,
}

impl Trie {
    fn open(pins: &Path, name: &'static str) -> Result<Self, Error> {
        Ok(Self { map: open_in(pins, name)?, name })
    }

    pub(crate) fn add(&mut self, (bits, client): Prefix) -> Result<(), Error> {
        self.map.insert(&Key::new(bits, client), &1, 0).map_err(failed(self.name))
    }

    pub(crate) fn remove(&mut self, (bits, client): Prefix) -> Result<(), Error> {
        gone(self.map.remove(&Key::new(bits, client)), self.name)
    }

    fn prefixes(&self) -> impl Iterator<Item = Result<Prefix, Error>> {
        self.map
            .keys()
            .map(|key| key.map(|key| (key.prefix_len(), key.data())).map_err(failed(self.name)))
    }
}

/// The maps, open.
pub(crate) struct Screening {
    pub(crate) allowed: Trie,
    pub(crate) denied: Trie,
    deny_bitmap: MapData,
    limits: GrowingHash<u32, Limit>,
    bound: HashMap<MapData, BoundKey, Frontend>,
}

impl Screening {
    /// Takes the maps out of the object. New ones get the key of the clients' hash, so that nobody
    /// can choose addresses that share another's cells.
    pub(crate) fn open(pins: &Path) -> Result<Self, Error> {
        let mut cells: Array<MapData, u64> = open_in(pins, maps::RATE_CELLS)?;
        if cells.get(&RATE_SEED, 0).map_err(failed(maps::RATE_CELLS))? == 0 {
            cells.set(RATE_SEED, &rand::random::<u64>(), 0).map_err(failed(maps::RATE_CELLS))?;
        }
        let mut screening = Self {
            allowed: Trie::open(pins, maps::ALLOWED)?,
            denied: Trie::open(pins, maps::DENIED)?,
            deny_bitmap: MapData::from_pin(pins.join(maps::DENY_BITMAP))
                .map_err(failed(maps::DENY_BITMAP))?,
            limits: GrowingHash::take_over(pins, maps::LIMITS)?,
            bound: open_in(pins, maps::BOUND)?,
        };
        screening.put_limit(ICMP_ERRORS, Some(Limit::per_second(ICMP_RATE, 0)))?;
        Ok(screening)
    }

    /// Fills a plan with what the kernel holds.
    ///
    /// * `known` - what it held last. Its deny list is believed: each entry costs a system call.
    pub(crate) fn read(&self, plan: &mut Plan, known: Option<&Plan>) -> Result<(), Error> {
        plan.allowed = self.allowed.prefixes().collect::<Result<_, _>>()?;
        match known {
            Some(known) => plan.denied = known.denied.clone(),
            None => {
                for prefix in self.denied.prefixes() {
                    plan.denied.insert(prefix?);
                }
            }
        }
        plan.bound = self.bound.iter().collect::<Result<_, _>>().map_err(failed(maps::BOUND))?;
        for (service, limit) in self.limits.entries()? {
            let service = u16::try_from(service).ok().filter(|it| *it != ICMP_ERRORS);
            plan.limits
                .extend(service.map(|service| (service, Limit { paid_until: [0; 2], ..limit })));
        }
        Ok(())
    }

    /// Replaces the bitmap in front of the deny list. It must precede each change of the list, with
    /// the entries of before and after: a missing bit would let a denied client in.
    pub(crate) fn cover_denied(&mut self, prefixes: Vec<Prefix>) -> Result<(), Error> {
        if prefixes.len() >= BITMAP_FROM {
            // The trie alone is correct, and the rest of the plan must not wait for memory.
            match self.put_bitmap(prefixes) {
                Ok(()) => return Ok(()),
                Err(error) => {
                    warn!(%error, "cannot create the deny list's bitmap; lookups are slower");
                }
            }
        }
        sys::delete_inner_map(self.deny_bitmap.fd().as_fd(), 0)
            .map_err(io_failed(maps::DENY_BITMAP))
    }

    fn put_bitmap(&mut self, prefixes: Vec<Prefix>) -> Result<(), Error> {
        const NAME: &str = maps::DENY_BITMAP;
        let outer = self.deny_bitmap.fd().as_fd();
        let mut rows: Vec<DenyRow> = vec![[0; _]; DENY_ROWS as usize];
        prefixes.into_iter().for_each(|prefix| mark_denied(&mut rows, prefix));
        let mut bitmap = Array::<_, DenyRow>::create(DENY_ROWS, 0).map_err(failed(NAME))?;
        for (index, row) in (0..).zip(&rows) {
            bitmap.set(index, row, 0).map_err(failed(NAME))?;
        }
        sys::put_inner_maps(outer, &[(0, fd(&bitmap))]).map_err(io_failed(NAME))
    }

    /// * `limit` - `None` removes it.
    pub(crate) fn put_limit(&mut self, service: u16, limit: Option<Limit>) -> Result<(), Error> {
        match limit {
            Some(limit) => self.limits.insert(service.into(), limit),
            None => self.limits.remove(&service.into()),
        }
    }

    /// * `frontend` - `None` removes it.
    pub(crate) fn put_bound(
        &mut self,
        key: BoundKey,
        frontend: Option<Frontend>,
    ) -> Result<(), Error> {
        match frontend {
            Some(frontend) => self.bound.insert(&key, &frontend, 0).map_err(failed(maps::BOUND)),
            None => remove(&mut self.bound, &key, maps::BOUND),
        }
    }
}
