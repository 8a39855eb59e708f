//! The programs that a hook ends in by a tail call.

use super::{names::programs, sizes::PREVIOUS_OWNERS};
use crate::Reason;

/// Index into `STAGES`. Each stage has its own 512 bytes of stack.
///
/// While links are switched, one build's hook meets another's stage, so what they expect of each
/// other belongs to the ABI.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Gets what `ingress_tc` or `decrypted_tc` has decapsulated.
    Mesh,
    /// Gets unchanged what may be a probe, and TCP segments for the health endpoint.
    Answer,
    /// Gets a request that needs a search for its task or its port, with a [`Request`].
    Begin,
    /// Gets unchanged what a task may send to external networks, unless its flow is known and up to
    /// date.
    Egress,
    /// Gets unchanged what its sender must be told the loss of, with a [`Rejection`].
    Reject,
    /// Gets a packet for a task's own address on an overlay network, with the task's MACs, if its
    /// port may be another flow's.
    Direct,
    /// Gets what `l3_tc` has given an Ethernet header.
    Uplink,
    /// Gets from [`Stage::Begin`] what may open a flow of a service with session affinity, and
    /// gives it back with its task chosen.
    Affinity,
    /// Gets a frame for another node that must be encrypted, with
    /// [its VNI and node](crate::Skb::note_encryption).
    Encrypt,
}

impl Stage {
    /// All of them, by number.
    pub const ALL: [Self; 9] = [
        Self::Mesh,
        Self::Answer,
        Self::Begin,
        Self::Egress,
        Self::Reject,
        Self::Direct,
        Self::Uplink,
        Self::Affinity,
        Self::Encrypt,
    ];

    /// Name of its program.
    #[must_use]
    pub const fn program(self) -> &'static str {
        match self {
            Self::Mesh => programs::MESH_TC,
            Self::Answer => programs::ANSWER_TC,
            Self::Begin => programs::BEGIN_TC,
            Self::Egress => programs::EGRESS_TC,
            Self::Reject => programs::REJECT_TC,
            Self::Direct => programs::DIRECT_TC,
            Self::Uplink => programs::INGRESS_TC,
            Self::Affinity => programs::AFFINITY_TC,
            Self::Encrypt => programs::ENCRYPT_TC,
        }
    }
}

/// Where a request came through and where it goes, besides what its headers say.
///
/// `HANDOVER[0]` holds it per CPU for [`Stage::Begin`]. Only programs write it, and all zero is a
/// value.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// The first four bytes of the MAC of the task that it is for, as they lie in memory.
    pub mac_start: u32,
    /// The other two.
    pub mac_end: u16,
    /// The ring that its address and port stand for.
    pub service: u16,
    /// Backends that may know its flow, in the order in which they are asked; 0 ends them.
    pub previous_owners: [u32; PREVIOUS_OWNERS],
    /// The network that it came on; 0 for the ingress network.
    pub vni: u32,
    /// Port that the task listens on.
    pub target_port: u16,
    /// The ingress node's number; 0 on an overlay network.
    pub ingress: u16,
    /// The hook that it came by.
    pub caller: Caller,
    /// Who has named its task.
    pub named_by: NamedBy,
    /// Whether only a flow that has not ended may take it.
    pub open_only: bool,
    /// Its [`INGRESS_MARKS`](super::INGRESS_MARKS).
    pub marks: u8,
}

/// How a request came by its task.
#[repr(u8)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamedBy {
    /// The task is the ring's choice: the request has been at no task's node before.
    Ring,
    /// Another task's node has sent it on, to a previous owner or back from one.
    DaisyChain,
    /// [`Stage::Affinity`] has chosen the task, which takes it.
    Affinity,
}

/// `REJECTION[0]`, per CPU, for [`Stage::Reject`]. Only programs write it, and all zero is a value.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// Why the packet goes no further.
    pub reason: Reason,
    /// If it is too big, the size that would have passed; else 0.
    pub mtu: u32,
}

/// A hook that takes requests to tasks.
#[repr(u8)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// `ingress_tc`.
    Uplink,
    /// `host_tc`.
    Host,
    /// `mesh_tc`.
    Mesh,
    /// `overlay_tc`.
    Overlay,
}

impl Caller {
    /// Whether its packets come from clients, so that they count for their service once they are
    /// sent. Other requests were counted where their task was chosen.
    #[inline(always)]
    #[must_use]
    pub const fn is_ingress(self) -> bool {
        matches!(self, Self::Uplink | Self::Host)
    }
}
