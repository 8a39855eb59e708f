//! The programs that a hook ends in by a tail call.

use super::cookies::CookieCheck;
use super::names::programs;
use crate::Reason;

/// Passes the table of stages to a macro: variant, module in [`stages`](crate::stages), and the
/// programs for IPv4 and IPv6. Entry points, tail calls and loaders all follow from it.
#[macro_export]
macro_rules! with_stages {
    ($then:ident) => {
        $then! {
            /// Fragments, ICMP and malformed packets of `ingress_tc`.
            Uplink: uplink, uplink_v4, uplink_v6;
            /// The same of `mesh_tc`.
            Mesh: mesh, mesh_v4, mesh_v6;
            /// The same of `task_tc`.
            Task: task, task_v4, task_v6;
            /// The same of `overlay_tc`.
            Overlay: overlay, overlay_v4, overlay_v6;
            /// The same of `host_tc`.
            Host: host, host_v4, host_v6;
            /// A request that needs a search for its task or its port, with a [`Request`].
            Begin: begin, begin_v4, begin_v6;
            /// A packet with a [`Message`](super::Message) for the ingress node.
            Search: search, search_v4, search_v6;
            /// A search's query at a backend node, or a miss of that node.
            Query: query, query_v4, query_v6;
            /// A packet for a task's own address, whose port may be another flow's.
            Direct: direct, direct_v4, direct_v6;
            /// An egress packet, unless its flow is known and up to date.
            Egress: egress, egress_v4, egress_v6;
            /// Probes, health checks, and SYNs that are refused.
            Answer: answer, answer_v4, answer_v6;
            /// A packet whose sender gets an error, with a [`Rejection`].
            Reject: reject, reject_v4, reject_v6;
            /// A frame for WireGuard, with [its VNI and node](crate::Skb::note_departure).
            Encrypt: encrypt, encrypt_v4, encrypt_v6;
            /// A TCP segment for another node that may bypass the tunnel, with the same note.
            Tag: tag, tag_v4, tag_v6;
            /// A frame out of the tunnel that offers a tag; it returns to `mesh_tc`.
            Offer: offer, offer_v4, offer_v6;
            /// A TCP segment for the port of tagged packets.
            Untag: untag, untag_v4, untag_v6;
            /// A request that was delivered to a forwarder.
            ToServer: to_server, to_server_v4, to_server_v6;
            /// One that needs a SNAT port or a route, from [`Stage::ToServer`] and back to it.
            Bind: bind, bind_v4, bind_v6;
            /// A packet from an external backend.
            FromServer: from_server, from_server_v4, from_server_v6;
            /// A forwarder's response, or another packet that a stage sends in a task's name.
            Forwarder: forwarder, forwarder_v4, forwarder_v6;
            /// A request of a spliced connection, from [`Stage::ToServer`] and back to it.
            SpliceUp: splice_up, splice_up_v4, splice_up_v6;
            /// A response of one, between [`Stage::FromServer`] and [`Stage::Forwarder`].
            SpliceDown: splice_down, splice_down_v4, splice_down_v6;
            /// A SYN that gets a cookie.
            Challenge: challenge, challenge_v4, challenge_v6;
            /// A request for a service under a SYN flood, from [`Stage::Begin`] and back to it.
            Admit: admit, admit_v4, admit_v6;
            /// A packet on an overlay network that is about to reach a task with a policy.
            Guard: guard, guard_v4, guard_v6;
            /// Such a task's TCP data without a clearance, on its way to [`Stage::Forwarder`].
            Review: review, review_v4, review_v6;
            /// A packet of a task with egress rules, on its way to [`Stage::Egress`].
            Permit: permit, permit_v4, permit_v6;
        }
    };
}

macro_rules! declare {
    ($($(#[$doc:meta])+ $stage:ident: $module:ident, $v4:ident, $v6:ident;)+) => {
        /// A program that is entered by tail call, with its own 512 bytes of stack.
        ///
        /// While links are switched, one build's hook meets another's stage, so what they expect of
        /// each other belongs to the ABI.
        #[repr(u32)]
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Stage {
            $($(#[$doc])+ $stage,)+
        }

        impl Stage {
            /// All of them, by number.
            pub const ALL: &'static [Self] = &[$(Self::$stage),+];

            /// Its programs, with their indexes in `STAGES`.
            #[must_use]
            pub const fn programs(self) -> [(u32, &'static str); 2] {
                let [v4, v6] = match self {
                    $(Self::$stage => [stringify!($v4), stringify!($v6)],)+
                };
                [(stage_index(self as u32, false), v4), (stage_index(self as u32, true), v6)]
            }
        }
    };
}
with_stages!(declare);

/// Index of `mesh_tc` in `STAGES`, for packets that another hook has decapsulated.
pub const MESH_TC_INDEX: u32 = 0;
/// Index of `ingress_tc` there, for packets that `l3_tc` has given an Ethernet header.
pub const INGRESS_TC_INDEX: u32 = 1;
/// Entries of `STAGES`.
pub const STAGES_MAX: usize = 2 + 2 * Stage::ALL.len();

/// Index in `STAGES` of the stage with this number.
#[inline(always)]
#[must_use]
pub const fn stage_index(stage: u32, is_ipv6: bool) -> u32 {
    2 + 2 * stage + is_ipv6 as u32
}

/// The content of `STAGES`: each index and its program.
pub fn tail_calls() -> impl Iterator<Item = (u32, &'static str)> {
    let hooks = [(MESH_TC_INDEX, programs::MESH_TC), (INGRESS_TC_INDEX, programs::INGRESS_TC)];
    Stage::ALL.iter().flat_map(|stage| stage.programs()).chain(hooks)
}

/// The content of `XDP_STAGE`, by index.
pub const XDP_STAGES: [&str; 4] = [
    programs::GENERAL_XDP,
    programs::COOKIE_XDP,
    programs::TO_SERVER_XDP,
    programs::FROM_SERVER_XDP,
];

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
    /// The network that it came on; 0 for the ingress network.
    pub vni: u32,
    /// Port that the task listens on.
    pub target_port: u16,
    /// The ingress node's number; 0 on an overlay network.
    pub ingress: u16,
    /// The hook that it came by.
    pub caller: Caller,
    /// How it has come by its task.
    pub delivery: Delivery,
    /// Its [`INGRESS_MARKS`](super::INGRESS_MARKS).
    pub marks: u8,
    /// Whether it has a cookie.
    pub cookie: CookieCheck,
}

/// How a request has come by its task. This decides what happens if the task lacks its flow.
///
/// | Delivery | SYN | Other segment | Datagram |
/// | --- | --- | --- | --- |
/// | `Selected` | opens a flow | is searched for | opens a flow, unless it has a note |
/// | `Sole` | opens a flow | opens a flow | opens a flow |
/// | `MayHaveMoved` | opens a provisional flow | is searched for | is searched for |
/// | `Renewal` | | | is searched for, even if the task has the flow |
/// | `Searched` | opens a provisional flow | opens a flow | opens a flow |
/// | `SearchedPartly` | opens a provisional flow | opens a flow | opens a provisional flow |
///
/// With session affinity, a new flow that a ring has sent to a task is also searched for if the
/// task does not keep its client.
#[repr(u8)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The ring has selected the task.
    Selected,
    /// The task has the published port for itself.
    Sole,
    /// The ring has selected the task, but the slot or the floating IP has moved lately, or the
    /// flow has a pin.
    MayHaveMoved,
    /// The datagram of a pinned session visits the ring's task to renew its
    /// [note](crate::search::pins) there.
    Renewal,
    /// A search of all tasks has ended at this one. That confirms a provisional session.
    Searched,
    /// A search that has left tasks out has ended at this one. The task does not keep a new client,
    /// and drops a segment whose connection has closed meanwhile.
    SearchedPartly,
}

impl Delivery {
    /// Whether a search has ended at the task.
    #[inline(always)]
    #[must_use]
    pub const fn is_searched(self) -> bool {
        matches!(self, Self::Searched | Self::SearchedPartly)
    }

    /// Whether the ingress node has no reason to think that another task has the flow.
    #[inline(always)]
    #[must_use]
    pub const fn is_settled(self) -> bool {
        matches!(self, Self::Selected | Self::Sole)
    }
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
