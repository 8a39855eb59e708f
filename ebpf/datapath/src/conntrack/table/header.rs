//! The header word of an entry: when it expires, how much it is worth, and a tag of its key.

use crate::{
    abi::{FlowKey, OPEN, UNCONFIRMED},
    conntrack::flow::is_udp,
    conntrack::state::FlowState,
    wire::ip::Side,
};

/// The table's clock: the monotonic clock in units of 2^32 ns, about 4.3 s.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tick(pub u32);

impl Tick {
    /// The tick of a reading of the monotonic clock.
    #[inline(always)]
    #[must_use]
    pub const fn of(nanoseconds: u64) -> Self {
        Self((nanoseconds >> 32) as u32)
    }

    /// The same time in seconds.
    #[inline(always)]
    pub(super) const fn seconds(self) -> u32 {
        ((((self.0 as u64) << 32) / 1_000_000_000) & 0xffff_ffff) as u32
    }

    /// The tick until which a flow that is seen now must be found in the overflow maps.
    #[inline(always)]
    #[must_use]
    pub const fn overflow_until(self) -> u32 {
        self.0 + LONGEST
    }
}

/// The longest lifetime, in ticks: 39 hours.
pub(super) const LONGEST: u32 = (1 << 15) - 1;

/// What is lost when an entry is evicted, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// Only retransmissions may still come.
    Ended,
    /// The client has sent one packet.
    Unconfirmed,
    /// A UDP flow, or a connection that its task has closed: its client may be gone.
    Brief,
    /// An open connection.
    Tcp,
}

impl Class {
    #[inline(always)]
    pub(super) fn of(key: &FlowKey, state: FlowState) -> Self {
        if state.has_ended() {
            Self::Ended
        } else if state.has(UNCONFIRMED) {
            Self::Unconfirmed
        } else if is_udp(key) || state.end(Side::Task) != OPEN {
            Self::Brief
        } else {
            Self::Tcp
        }
    }
}

/// See [`FlowSet::headers`](crate::abi::FlowSet::headers).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header(pub u32);

impl Header {
    /// Of an entry that holds nothing.
    pub const FREE: Self = Self(0);
    pub(super) const TAG_BITS: u32 = 11;
    const EXPIRY_SHIFT: u32 = Self::TAG_BITS + 2;
    /// Ticks from an entry's last packet to its expiry, in 16 bits for each [`Class`]: at least 8
    /// seconds, 8 seconds, 3 minutes and 39 hours. An expired entry stays until its room is needed.
    const LIFETIMES: u64 = 2 | 2 << 16 | 42 << 32 | (LONGEST as u64) << 48;

    /// * `tag` - zero hides the entry from lookups.
    #[inline(always)]
    pub(super) const fn new(class: Class, tag: u32, now: Tick) -> Self {
        Self((class as u32) << Self::TAG_BITS | tag).renewed(now)
    }

    /// The same entry after a packet.
    #[inline(always)]
    pub(super) const fn renewed(self, now: Tick) -> Self {
        let lifetime = (Self::LIFETIMES >> (16 * self.class()) & 0xffff) as u32;
        let kept = self.0 & ((1 << Self::EXPIRY_SHIFT) - 1);
        Self(now.0.wrapping_add(lifetime) << Self::EXPIRY_SHIFT | kept)
    }

    /// The time since it was renewed.
    #[inline(always)]
    pub(super) const fn age(self, now: Tick) -> Tick {
        Tick(self.renewed(now).0.wrapping_sub(self.0) >> Self::EXPIRY_SHIFT)
    }

    /// The number of its [`Class`].
    #[inline(always)]
    pub(super) const fn class(self) -> u32 {
        self.0 >> Self::TAG_BITS & 3
    }

    #[inline(always)]
    pub(super) const fn tag(self) -> u32 {
        self.0 & ((1 << Self::TAG_BITS) - 1)
    }

    /// Whether its flow is confirmed, and has neither ended nor expired.
    #[cfg(not(target_arch = "bpf"))]
    pub(super) const fn is_open(self, now: Tick) -> bool {
        self.tag() != 0 && self.class() >= Class::Brief as u32 && self.remaining(now) <= LONGEST
    }

    /// Ticks until its expiry, and a large number after it. The field wraps after 26 days, so a
    /// dead entry passes for a live one during a sixteenth of the time.
    #[inline(always)]
    pub(super) const fn remaining(self, now: Tick) -> u32 {
        self.0.wrapping_sub(now.0 << Self::EXPIRY_SHIFT) >> Self::EXPIRY_SHIFT
    }
}
