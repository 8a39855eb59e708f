//! The hash that places a client in a ring, and what is taken from it.
//!
//! It mixes the client's address and port with the service's number and nothing else: the address
//! of the ingress node stays out, so that every node sends a client to the same backend. Address
//! and numbers pass through the multiply-and-shift rounds of a 64-bit finaliser: each input bit
//! flips about half of the result. It is not keyed: who may choose the own port can choose the
//! slot, as in every unseeded Maglev.

use crate::abi::{Address, PARTS, RING_SIZE};

/// First and second odd multiplier of the finaliser.
///
/// Source: Steele, Lea, Flood, "Fast Splittable Pseudorandom Number Generators", OOPSLA 2014, with
/// the constants known as "Mix13".
const MULTIPLIERS: [u64; 2] = [0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb];

/// Hash of a client and the service that it asks.
///
/// * `port` - as read from the packet's bytes, big endian.
#[inline(always)] // as a call, the address would have to go through the stack
#[must_use]
pub fn hash(client: &Address, port: u16, service: u16) -> u32 {
    let [high, low] = halves(client);
    // For an IPv4 address the first round is of constants, and gone.
    let mut mixed = round(high, 0);
    mixed = round(mixed ^ low, 1);
    mixed = round(mixed ^ (u64::from(port) << 16 | u64::from(service)), 0);
    last(mixed, 1)
}

/// The slot of a hash in a ring of `size` slots.
///
/// Takes the hash as a fraction of the ring: as even as a remainder, without its division. So a
/// slot of a big ring stands for a part of one slot of a small one.
#[inline(always)]
#[must_use]
pub const fn slot(hash: u32, size: usize) -> usize {
    ((hash as u64 * size as u64) >> 32) as usize
}

/// The slot of a hash in a big ring: [`slot`] of [`BIG_RING_SIZE`](crate::abi::BIG_RING_SIZE).
///
/// It multiplies by the same number as for a small one. With two, the compiler keeps the number in
/// a register and multiplies that by the hash; then the verifier of Linux 6.1 does not know how
/// large the result can be.
#[inline(always)]
#[must_use]
#[expect(clippy::cast_possible_truncation, reason = "it is less than the ring's size")]
pub const fn big_slot(hash: u32) -> usize {
    ((hash as u64 * RING_SIZE as u64) >> (32 - PARTS.ilog2())) as usize
}

/// The first and the number of the tunnel's source ports. They are enough for RSS and ECMP, and few
/// for the clouds' flow tables.
pub const TUNNEL_PORTS: [u16; 2] = [0xc000, 512];

/// UDP source port of the outer packet: spreads flows over paths and receive queues.
///
/// From the low bits, since [`slot`] takes the high ones.
#[inline(always)]
#[must_use]
pub fn source_port(hash: u32) -> u16 {
    TUNNEL_PORTS[0] | ((hash & 0xffff) as u16 % TUNNEL_PORTS[1])
}

/// How many alternate ports a flow may try. With half of the range taken, which is 16,000 flows
/// from one address to one task, one in 65,000 finds none.
pub const ALTERNATE_PORTS: u8 = 16;

/// A port that the task may see for a client that uses its own for another frontend already.
///
/// From 1024 up to the half, below what Linux, Windows and BSD give their clients, so that it
/// seldom is another flow's; and never the client's own. It depends on nothing that may change
/// while the flow lives, so that each of its packets finds the same one. Only the backend node uses
/// it.
///
/// * `port`, `frontend_port` - as read from the packet's bytes, big endian.
/// * `turn` - which of the [`ALTERNATE_PORTS`]. Flows outlive upgrades, so each stays what it is.
#[inline(always)]
#[must_use]
pub fn alternate_port(port: u16, frontend: &Address, frontend_port: u16, turn: u8) -> u16 {
    let [high, low] = halves(frontend);
    let frontend = ((high ^ low) >> 32 ^ (high ^ low)) & 0xffff_ffff;
    let all = frontend << 32 | u64::from(frontend_port) << 16 | u64::from(port);
    let mixed = round(round(all, 0) ^ u64::from(turn), 1).wrapping_mul(MULTIPLIERS[0]);
    // A sixteen-bit fraction of the range; the mask takes nothing away.
    let fraction = ((mixed >> 48) * (0x8000 - 0x400)) >> 16;
    let alternate = 0x400 + (fraction & 0x7fff) as u16;
    if alternate == port { alternate ^ 1 } else { alternate }
}

/// The hash of all that was [mixed](round).
#[inline(always)]
pub(crate) const fn last(mixed: u64, which: usize) -> u32 {
    (mixed.wrapping_mul(MULTIPLIERS[which]) >> 32) as u32
}

/// One round of the finaliser.
#[inline(always)]
pub(crate) fn round(value: u64, which: usize) -> u64 {
    let value = value.wrapping_mul(MULTIPLIERS[which]);
    value ^ value >> 32
}

/// An address as two numbers.
#[inline(always)]
pub(crate) fn halves(address: &Address) -> [u64; 2] {
    let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p] = *address;
    [u64::from_le_bytes([a, b, c, d, e, f, g, h]), u64::from_le_bytes([i, j, k, l, m, n, o, p])]
}

/// A 64-bit hash of a flow's two addresses and one more word.
#[inline(always)]
pub(crate) fn flow_hash([one, other]: [&Address; 2], rest: u64) -> u64 {
    let ([a, b], [c, d]) = (halves(one), halves(other));
    let addresses = round(round(round(round(a, 0) ^ b, 1) ^ c, 0) ^ d, 1);
    round(round(addresses ^ rest, 0), 1)
}
