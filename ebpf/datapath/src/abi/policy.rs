//! Network policies: the rules of local tasks, and the counts of who has called whom.

use super::connections::TaskKey;
use super::wire::{Address, Mac};

/// Entries of `RULES`. The kernel takes memory only for those that are in use.
pub const RULES_MAX: u32 = 1 << 22;
/// Entries of `CALLS`, which the daemon empties every few seconds.
pub const CALLS_MAX: u32 = 16_384;
/// Entries of `OTHER_CALLS`.
pub const OTHER_CALLS_MAX: u32 = 4_096;
/// Entries of `CLEARANCES`.
pub const CLEARANCES_MAX: u32 = 8_192;
/// Sets of `EXCHANGES`.
pub const EXCHANGE_SETS: u32 = 8_192;
/// Entries in each of those sets.
pub const EXCHANGE_WAYS: u32 = 4;

/// The entries of `POLICY_SEEDS`, which are random numbers that the daemon draws.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seed {
    /// The hash key of `EXCHANGES`, which never changes.
    Exchanges,
    /// The hash key of `CLEARANCES`. The daemon replaces it after each change of the rules, which
    /// invalidates all entries.
    Clearances,
}

/// Key of `GUARDS`: an interface of a local task.
#[repr(transparent)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct InterfaceKey(pub u64);

impl InterfaceKey {
    /// No [`TaskKey`] has this bit, because a VNI has only 24.
    const EGRESS: u64 = 1 << 63;

    /// A task's interface on an overlay network.
    #[inline(always)]
    #[must_use]
    pub const fn overlay(task: TaskKey) -> Self {
        Self(task.0)
    }

    /// A task's interface to external networks. Its address may be that of other tasks too.
    #[inline(always)]
    #[must_use]
    pub const fn egress([a, b, c, d, e, f]: Mac) -> Self {
        Self(Self::EGRESS | u64::from_le_bytes([a, b, c, d, e, f, 0, 0]))
    }

    /// The task on its overlay network, unless this is an interface to external networks.
    #[must_use]
    pub const fn on_overlay(self) -> Option<TaskKey> {
        if self.0 & Self::EGRESS == 0 { Some(TaskKey(self.0)) } else { None }
    }
}

/// Value of `GUARDS`: the access lists of an interface, by their numbers in `RULES`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Guard {
    /// What this list does not allow is refused. 0 stands for no list.
    pub enforced: u64,
    /// What this list does not allow is only counted. 0 stands for no list.
    pub logged: u64,
    /// The ID by which the host knows the task's network namespace, or [`Self::NO_NAMESPACE`].
    pub namespace: i32,
    /// Zero.
    pub pad: u32,
}

impl Guard {
    /// An ID that no namespace has. A negative one would mean the host's own namespace.
    pub const NO_NAMESPACE: i32 = i32::MAX;
}

/// Key of `RULES`, a longest-prefix-match trie with two kinds of entries.
///
/// An *access list* maps address prefixes to the number of a *port set*. A port set has an entry
/// for each prefix of protocol and port that it contains, whose value is 1.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RuleKey {
    /// How many bits of the following fields must match.
    pub bits: u32,
    /// Zero.
    pub pad: u32,
    /// The number of the access list or of the port set.
    pub set: u64,
    /// An address, or a [`Port`].
    pub prefix: Address,
}

/// The bytes of a [`RuleKey`] after its length, which is how a trie declares its keys.
pub type RuleBytes = [u8; size_of::<RuleKey>() - size_of::<u32>()];

impl RuleKey {
    /// The bits before [`Self::prefix`].
    const HEAD_BITS: u32 = 96;

    /// The key of the first `bits` bits of `prefix`.
    #[inline(always)]
    #[must_use]
    pub const fn new(set: u64, prefix: Address, bits: u32) -> Self {
        Self { bits: Self::HEAD_BITS + bits, pad: 0, set, prefix }
    }
}

/// An IP protocol number above a 16-bit port. The port is 0 unless the protocol is TCP or UDP.
#[repr(transparent)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Port(pub u32);

impl Port {
    /// The bits that are in use.
    pub const BITS: u32 = 24;

    /// Joins a protocol and a port in host order.
    #[inline(always)]
    #[must_use]
    pub const fn new(protocol: u8, number: u16) -> Self {
        Self((protocol as u32) << 16 | number as u32)
    }

    /// The protocol and the port again.
    #[must_use]
    pub const fn split(self) -> (u8, u16) {
        let [_, protocol, high, low] = self.0.to_be_bytes();
        (protocol, u16::from_be_bytes([high, low]))
    }

    /// Its form in a [`RuleKey`]. It is built as one number, which a program stores in two words.
    #[inline(always)]
    #[must_use]
    pub const fn prefix(self) -> Address {
        ((self.0 << 8).swap_bytes() as u128).to_le_bytes()
    }
}

/// What is counted of a call.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallEvent {
    /// The task has accepted a TCP connection, or has received the first datagram of a UDP flow.
    Accepted,
    /// The rules have refused a packet.
    Denied,
    /// The rules would have refused a packet, but are only logged.
    Logged,
}

impl CallEvent {
    /// All of them, by number.
    pub const ALL: [Self; 3] = [Self::Accepted, Self::Denied, Self::Logged];
}

/// Key of `CALLS`, whose value is a count. While that map is full, `OTHER_CALLS` counts under the
/// [summary](Self::summary) of the key.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CallKey {
    /// On an overlay network, the task that was called. For egress, the task that called.
    pub interface: InterfaceKey,
    /// The other end. On an overlay network, this is its IPv4 address for both families.
    pub remote: Address,
    /// The destination's protocol and port.
    pub port: Port,
    /// A [`CallEvent`].
    pub event: u32,
}

impl CallKey {
    /// The same key without the parts of which a task can produce any number: the port, and the
    /// address outside the cluster.
    #[inline(always)]
    #[must_use]
    pub const fn summary(self) -> Self {
        let is_egress = self.interface.0 & InterfaceKey::EGRESS != 0;
        let remote = if is_egress { 0 } else { u128::from_le_bytes(self.remote) };
        Self { remote: remote.to_le_bytes(), port: Port(0), ..self }
    }
}
