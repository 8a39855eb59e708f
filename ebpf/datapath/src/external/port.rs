//! SNAT ports for flows to external backends.
//!
//! They are the node's [spare ports](crate::nat::snat_port), so tasks' candidates stay free.

use crate::{
    SpareProbe,
    abi::{Address, Binding, Config, Mark, SNAT_PORT_MIN, SnatKey},
    external::ExternalTables,
    hash::{halves, hash, last, round},
    nat::snat_port::{
        FREE, PORTS, SPARE_CHOICE, SPARE_TRIES, TAKEN, is_in_share, is_reserved, rank_unbound,
    },
    wire::ip::is_mapped,
};

/// The first of them, and their number.
#[inline(always)]
#[must_use]
pub const fn binding_ports(config: &Config) -> [u16; 2] {
    if config.spare_ports[1] == 0 { [SNAT_PORT_MIN, PORTS] } else { config.spare_ports }
}

/// Stores a new binding; false if it gets no port.
///
/// * `key` - leaves with the port.
#[inline(always)]
pub(crate) fn bind<T: ExternalTables>(key: &mut SnatKey, binding: &Binding, tables: &T) -> bool {
    // With a full table, or after a race with another CPU, only a bound port can make room.
    attempt(key, binding, false, tables) || key.port != 0 && attempt(key, binding, true, tables)
}

#[inline(always)]
fn attempt<T: ExternalTables>(key: &mut SnatKey, new: &Binding, is_full: bool, tables: &T) -> bool {
    let hash = hash(&new.flow.client, u16::from_be(new.flow.client_port), is_full.into());
    let hashes = u64::from(client_hash(&new.flow.client)) << 32 | u64::from(hash);
    key.port = tables.find_binding_port(key, hashes, is_full);
    if key.port == 0 {
        return false;
    }
    if let Some(old) = tables.binding(key).filter(|old| old.rank(new.seen) != TAKEN) {
        tables.unbind(&old.flow);
    }
    tables.mark(Mark::Snat, u16::from_be(key.port));
    tables.bind(key, new)
}

/// An IPv6 client has all addresses of a /64.
#[inline(always)]
fn client_hash(client: &Address) -> u32 {
    let [network, rest] = halves(client);
    last(round(if is_mapped(client) { rest } else { network }, 0), 1)
}

/// The best port towards the key's server, network order; 0 if there is none.
///
/// * `hashes` - that of the client's address, above that of its flow.
/// * `is_full` - whether only bound ports count.
#[inline(always)] // the body of a global function
pub fn find_binding_port<T: ExternalTables>(
    tables: &T,
    key: &SnatKey,
    hashes: u64,
    is_full: bool,
) -> u16 {
    let Some(config) = tables.config() else { return 0 };
    let (client, hash) = ((hashes >> 32) as u32, (hashes & 0xffff_ffff) as u32);
    let (mut probe, mut asked, mut best) = (SpareProbe::new(hash, binding_ports(config)), *key, 0);
    for turn in 1..SPARE_TRIES + 1 {
        asked.port = probe.next().to_be();
        best = tables.better_binding_port(&asked, client, is_full, best);
        let rank = (best >> 32) as u32;
        if rank == FREE || turn >= SPARE_CHOICE && rank != TAKEN {
            break;
        }
    }
    (best & 0xffff) as u16
}

/// One step of that, as [`better_port`](crate::better_port).
#[inline(always)] // the body of a global function
pub fn better_binding_port<T: ExternalTables>(
    tables: &T,
    key: &SnatKey,
    client: u32,
    is_full: bool,
    best: u64,
) -> u64 {
    // A copy: Linux before 6.2 looks nothing up by what a caller's pointer leads to.
    let (key, now) = (*key, tables.now());
    if !is_in_share(client, key.port) || is_reserved(&key, tables) {
        return best;
    }
    let rank = u64::from(match tables.binding(&key) {
        Some(binding) => binding.rank(now),
        None if is_full => TAKEN,
        None => rank_unbound(tables, &key, now, |_| false),
    });
    if rank > best >> 32 { rank << 32 | u64::from(key.port) } else { best }
}
