//! Frames of a node that come from another MAC than its next hop, as on Azure or behind VRRP.
//!
//! Such frames must pass the host's firewall. This caches its verdict: a frame *claims* an entry
//! for its MAC at the uplink, and carries a ticket through the stack. If it reaches the VXLAN
//! device, the MAC is *admitted* until the claim expires. A sender that the firewall blocks can
//! thus keep an entry from others, but never use it.
//!
//! An entry has two words: the claim, which is a MAC below 16 bits of its second, and the whole
//! second of the claim that was admitted.

use crate::{abi::OTHER_MAC_WAYS, hash::last, tunnel::TunnelTables, word::Word as _};

/// Seconds until the firewall sees a frame again, as with conntrack's timeout for UDP.
pub const LIFETIME: u32 = 30;

/// The bit that tells a ticket from a node's number. Below it are the way, and the claim's second.
const TICKET: u16 = 1 << 14;
const SECOND_BITS: u32 = 12;
const MAC_BITS: u32 = 48;

/// A source MAC of a node's frames.
#[derive(Clone, Copy, Debug)]
pub struct OtherMac {
    /// The node's number.
    pub node: u16,
    /// The MAC as a little-endian number.
    pub mac: u64,
}

impl OtherMac {
    /// Its index in `OTHER_MACS`.
    #[inline(always)]
    #[must_use]
    pub const fn index(self) -> u32 {
        self.node as u32 * OTHER_MAC_WAYS + (last(self.mac, 0) >> (32 - OTHER_MAC_WAYS.ilog2()))
    }

    /// Its claim at a second.
    #[inline(always)]
    #[must_use]
    pub const fn claim_at(self, second: u32) -> u64 {
        (second as u64) << MAC_BITS | self.mac
    }

    /// Whether the firewall has lately passed a frame from it.
    #[inline(always)]
    pub(crate) fn is_admitted<T: TunnelTables>(self, tables: &T) -> bool {
        let now = tables.now();
        let Some([claim, admitted]) = tables.other_mac(self.index()) else { return false };
        let second = (admitted.get() & 0xffff_ffff) as u32;
        second != 0 && now.wrapping_sub(second) < LIFETIME && claim.get() == self.claim_at(second)
    }

    /// Claims its entry, and returns a ticket; 0 if another MAC has it.
    #[inline(always)]
    pub(crate) fn claim<T: TunnelTables>(self, tables: &T) -> u16 {
        let now = tables.now();
        let Some([claim, _]) = tables.other_mac(self.index()) else { return 0 };
        let held = claim.get();
        // Another CPU's clock may be a second ahead.
        if held == 0 || age(held, now + 1) > LIFETIME {
            claim.replace(held, self.claim_at(now));
        }
        let held = claim.get();
        if held & ((1 << MAC_BITS) - 1) == self.mac { ticket(self.index(), held) } else { 0 }
    }
}

/// Admits the MAC of a node's frame that has reached the VXLAN device with this mark.
#[inline(always)]
pub(crate) fn admit<T: TunnelTables>(node: u16, mark: u16, tables: &T) {
    let now = tables.now();
    let index = u32::from(node) * OTHER_MAC_WAYS + u32::from(mark >> SECOND_BITS) % OTHER_MAC_WAYS;
    let Some([claim, admitted]) = tables.other_mac(index) else { return };
    let held = claim.get();
    if mark == ticket(index, held) && age(held, now) < LIFETIME {
        admitted.set(now.wrapping_sub(age(held, now)).into());
    }
}

/// The ticket for the claim at an index.
#[inline(always)]
#[must_use]
pub const fn ticket(index: u32, claim: u64) -> u16 {
    let way = (index % OTHER_MAC_WAYS).to_le_bytes()[0] as u16;
    TICKET | way << SECOND_BITS | (claim >> MAC_BITS) as u16 & ((1 << SECOND_BITS) - 1)
}

#[inline(always)]
const fn age(claim: u64, now: u32) -> u32 {
    now.wrapping_sub((claim >> MAC_BITS) as u32) & 0xffff
}
