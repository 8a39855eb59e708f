//! Connection tracking entries: flows to tasks, fragments and egress flows.

use super::wire::{Address, Mac};

/// The flow has not ended at this end.
pub const OPEN: u8 = 0;
/// This end has sent all that it has to send: TCP's FIN.
pub const FINISHED: u8 = 1;
/// Nothing more comes from this end: it has broken the flow off by TCP's RST, or it is the client's
/// and has acknowledged the task's.
pub const CLOSED: u8 = 2;

/// Mark beside one of these, at the client's end: the client's address may be forged. Such a flow
/// is evicted before any that is confirmed.
pub const UNCONFIRMED: u8 = 0x80;
/// Mark there, too: the flow began with a SYN, and its handshake is not complete.
pub const HANDSHAKE: u8 = 0x10;
/// Mark there, too: replies go back through the ingress node, never by direct server return. The
/// client may be behind an interface that only that node has, or has retransmitted its SYN.
pub const VIA_INGRESS: u8 = 0x40;
/// Mark there, too: the client is on the ingress node, or behind a bridge or a NAT of its own, so
/// other nodes may see the same addresses. The same ports through another node are another flow.
pub const NODE_LOCAL: u8 = 0x20;
/// Mark there, too: the task has sent its FIN first, so its socket ends in `TIME_WAIT`.
pub const TIME_WAIT: u8 = 0x04;
/// Mark there, too: another task may have the flow. A UDP session was opened after an incomplete
/// search, and a search prefers the other task. With TCP, the client may have completed its
/// handshake elsewhere, so this task must not reset it before a search.
pub const PROVISIONAL: u8 = 0x08;
/// The marks that an ingress node gives a flow. They have these bits in [`Uplink`](super::Uplink),
/// in the [inner source MAC](super::INNER_SOURCE) and in [`Request`](super::Request), too.
pub const INGRESS_MARKS: u8 = VIA_INGRESS | NODE_LOCAL;

/// Key of the flow table: a flow as the task sees it. Aligned, so that programs write it in words.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FlowKey {
    /// The client's address.
    pub client: Address,
    /// The task's address.
    pub task: Address,
    /// The port that the task takes for the client's, network order.
    pub client_port: u16,
    /// The task's port, network order.
    pub task_port: u16,
    /// The network's VNI, 0 for the ingress network, and in the low eight bits the IP protocol
    /// number, 6 or 17.
    pub protocol: u32,
}

/// Value of the flow table: what the client addressed, and the way back to it.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flow {
    /// The frontend's address: source of the reply.
    pub frontend: Address,
    /// The frontend's port, network order.
    pub frontend_port: u16,
    /// Number of the ingress node; our own number means that the reply leaves here. 0 on an overlay
    /// network, where the client's own address says the way.
    pub node: u16,
    /// The client's own port, network order. The key's is another one where the client uses its
    /// port for two frontends at a time.
    pub client_port: u16,
    /// The client's byte of the [`FlowState`](crate::conntrack::state::FlowState).
    pub client_end: u8,
    /// The task's.
    pub task_end: u8,
}

/// Key of `FRAGMENTS`, whose value is both ports as the word that they are in the packet: only the
/// first part of a packet has them. For ICMP, it is an echo's type, code and identifier.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FragmentKey {
    /// Source address.
    pub source: Address,
    /// Destination address.
    pub destination: Address,
    /// As [`FlowKey::protocol`].
    pub protocol: u32,
    /// The packet's identification.
    pub id: u32,
}

/// Key of `SNAT` and `SNAT_UNANSWERED`: a flow as the remote host sees it. Aligned, so that
/// programs write it in words.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SnatKey {
    /// Whom the task addressed.
    pub remote: Address,
    /// At which port, network order; 0 for an echo request.
    pub remote_port: u16,
    /// The flow's source port at the node, or the echo request's identifier, network order.
    pub port: u16,
    /// IP protocol number: 1, 6 or 17.
    pub protocol: u32,
}

/// Value of `SNAT` and `SNAT_UNANSWERED`: whose flow it is, and how it stands.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnatEntry {
    /// Its source address; of a flow to an address of the node itself, that one.
    pub address: Address,
    /// The task's MAC and its own port or identifier, as [`SnatEntry::owner`] joins them.
    pub owner: u64,
    /// When the task sent its last packet, in seconds of the node's clock.
    pub seen: u32,
    /// [`OPEN`], [`FINISHED`] or [`CLOSED`] by the remote host. A byte of its own, because both
    /// ends may be written at once.
    pub remote_end: u8,
    /// 1 once the remote host has answered.
    pub answered: u8,
    /// 1 if its route was last found to lead to the host or by [`Config::uplink`](super::Config),
    /// so that its packets need no look-up. [`TO_FLOATING_IP`] counts as 1.
    pub by_default_uplink: u8,
    /// As the remote host's, by the task. The last, so that what a new flow has zero lies together.
    pub task_end: u8,
}

impl SnatEntry {
    /// Joins a task's MAC and port, so that programs write and compare them in one word.
    ///
    /// * `port` - network order.
    #[inline(always)]
    #[must_use]
    pub const fn owner(task: Mac, port: u16) -> u64 {
        let ([a, b, c, d, e, f], [g, h]) = (task, port.to_ne_bytes());
        u64::from_ne_bytes([a, b, c, d, e, f, g, h])
    }

    /// The two again.
    #[inline(always)]
    #[must_use]
    pub const fn task(&self) -> (Mac, u16) {
        let [a, b, c, d, e, f, g, h] = self.owner.to_ne_bytes();
        ([a, b, c, d, e, f], u16::from_ne_bytes([g, h]))
    }
}

/// Key of `SNAT_PORTS`, whose value is the flow's port in network order: an egress flow as
/// its task sees it. Only for flows whose port no hash names.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SnatFlow {
    /// As [`SnatKey::remote`].
    pub remote: Address,
    /// As [`SnatEntry::owner`].
    pub owner: u64,
    /// As [`SnatKey::remote_port`].
    pub remote_port: u32,
    /// As [`SnatKey::protocol`].
    pub protocol: u32,
}

impl SnatFlow {
    /// The flow of this entry.
    #[inline(always)]
    #[must_use]
    pub const fn of(key: &SnatKey, entry: &SnatEntry) -> Self {
        let SnatKey { remote, remote_port, protocol, .. } = *key;
        Self { remote, owner: entry.owner, remote_port: remote_port as u32, protocol }
    }
}

/// A rare use of a port. `PORT_MARKS` has a byte for each use and port, which spares the packets of
/// all other ports a hash look-up. Nobody clears those that programs set.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mark {
    /// SNAT has used this port, though it is below [`SNAT_PORT_MIN`](super::SNAT_PORT_MIN).
    Snat,
    /// A connection from this port to a task's own address has got an alternate port.
    Alternate,
    /// A TCP server of the host has this port. The daemon sets and clears it.
    HostTcp,
    /// The same for UDP.
    HostUdp,
}

impl Mark {
    /// Entries of `PORT_MARKS`, of eight bytes each.
    pub const ENTRIES: usize = (4 << 16) / 8;

    /// The entry, and the byte in it.
    ///
    /// * `port` - host order.
    #[inline(always)]
    #[must_use]
    pub const fn place(self, port: u16) -> (u32, usize) {
        ((self as u32) << 13 | port as u32 >> 3, port as usize & 7)
    }
}

/// As [`SnatEntry::by_default_uplink`]: the flow is for a service at a floating IP.
pub const TO_FLOATING_IP: u8 = 2;
