//! The host's outbound IPsec policies, as the [guard](crate::ipsec) reads them.

use super::wire::Address;

/// Destination networks that policies may name. The kernel takes memory only for those in use.
pub const IPSEC_NETWORKS_MAX: u32 = 1 << 20;
/// Rules for one destination network.
pub const IPSEC_RULES_MAX: usize = 24;

/// What a policy selects a packet by, besides its destination. It is also used as a mask.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Selector(pub [u64; 4]);

impl Selector {
    /// The mask of all fields.
    pub const ALL: Self = Self([u64::MAX; 4]);

    /// * `ports` - source and destination, in host order. For ICMP, its type and code.
    #[inline(always)]
    #[must_use]
    pub const fn new(
        source: &Address,
        protocol: u8,
        [from, to]: [u16; 2],
        (mark, interface): (u32, u32),
    ) -> Self {
        let source = u128::from_le_bytes(*source);
        Self([
            (source & 0xffff_ffff_ffff_ffff) as u64,
            (source >> 64) as u64,
            (protocol as u64) << 32 | (from as u64) << 16 | to as u64,
            (mark as u64) << 32 | interface as u64,
        ])
    }
}

/// One policy.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IpsecRule {
    /// What a packet must have.
    pub value: Selector,
    /// The bits that count.
    pub mask: Selector,
    /// 0 if the policy lets its packets leave in the clear, otherwise 1.
    pub covers: u64,
}

/// Value of `IPSEC_POLICIES`, a trie by destination: all policies that apply to that network.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IpsecRules {
    /// The first that matches decides. An unused one is zero, and so lets every packet leave.
    pub rules: [IpsecRule; IPSEC_RULES_MAX],
}
