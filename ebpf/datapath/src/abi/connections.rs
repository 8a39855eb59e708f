//! What is counted and logged of the TCP connections to a node's tasks.

use super::flows::{Flow, FlowKey};
use super::wire::Address;

/// A change of a connection's state. Each accepted one ends with exactly one of the three events
/// that follow [`Self::Refused`], by whichever side ends it first.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionEvent {
    /// A client's first SYN.
    Attempted,
    /// The handshake is complete.
    Accepted,
    /// The task answered the SYN with a reset.
    Refused,
    /// A FIN.
    Closed,
    /// A reset by the client.
    ClientReset,
    /// A reset by the task.
    TaskReset,
    /// The task reset a connection that it never had: its own task is gone, or is another one.
    Stale,
}

impl ConnectionEvent {
    /// All of them, by number.
    pub const ALL: [Self; 7] = [
        Self::Attempted,
        Self::Accepted,
        Self::Refused,
        Self::Closed,
        Self::ClientReset,
        Self::TaskReset,
        Self::Stale,
    ];

    /// Its bit in a value of `LOGGED`.
    #[inline(always)]
    #[must_use]
    pub const fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// A further bit in a value of `LOGGED`: a forwarder's new flows get an
/// [`Account`](super::Account).
pub const LOGS_ENDS: u32 = 1 << 16;

/// Upper bounds of the buckets of handshake times, in microseconds. One more bucket has the rest.
pub const HANDSHAKE_BOUNDS: [u32; 11] =
    [250, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000, 4_000_000];

/// Entries of `HANDSHAKES`: so many handshakes are timed at once.
pub const HANDSHAKES_MAX: u32 = 4_096;
/// Bytes of `FLOW_LOG`.
pub const FLOW_LOG_BYTES: u32 = 512 << 10;

/// Key of `CONNECTIONS` and `LOGGED`: a task on one of its networks.
#[repr(transparent)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TaskKey(pub u64);

impl TaskKey {
    /// Stands for the missing task of a connection that the node itself refuses.
    pub const NONE: Self = Self(0);

    /// * `address` - of either family: the task's IPv6 address ends in its IPv4 one.
    #[inline(always)]
    #[must_use]
    pub const fn new(vni: u32, address: &Address) -> Self {
        let [.., a, b, c, d] = *address;
        Self((vni as u64) << 32 | u32::from_ne_bytes([a, b, c, d]) as u64)
    }

    /// The task of a flow.
    #[inline(always)]
    #[must_use]
    pub const fn of(key: &FlowKey) -> Self {
        Self::new(key.protocol >> 8, &key.task)
    }
}

/// Value of `CONNECTIONS`, per CPU. The daemon creates an entry with its endpoint.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Connections {
    /// By [`ConnectionEvent`].
    pub events: [u64; ConnectionEvent::ALL.len()],
    /// The sum of the handshake times in `handshakes`.
    pub handshake_micros: u64,
    /// By [`HANDSHAKE_BOUNDS`]; each counts only its own range.
    pub handshakes: [u64; HANDSHAKE_BOUNDS.len() + 1],
}

/// A record of `FLOW_LOG`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlowRecord {
    /// The connection as its task sees it.
    pub key: FlowKey,
    /// The same as its client does.
    pub flow: Flow,
    /// By the monotonic clock.
    pub time_ns: u64,
    /// A [`ConnectionEvent`].
    pub event: u32,
    /// Of [`ConnectionEvent::Accepted`], the handshake time; 0 if it was not timed.
    pub handshake_micros: u32,
}

/// `FLOW_LOG_STATE[0]`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlowLogState {
    /// The second of the monotonic clock at which logging ends; 0 while it is off. A daemon that
    /// was killed leaves nothing running.
    pub until: u32,
    /// Records that found the ring buffer full. CPUs may overwrite each other's increments.
    pub lost: u32,
}
