//! What follows from a [`Request`].

use crate::{
    Reason, Skb, Verdict,
    abi::{Backend, Caller, Endpoint, FlowKey, NamedBy, PROVISIONAL, Request},
    conntrack::flow::request_key,
    conntrack::state::Segment,
    conntrack::track::client_segment,
    lb::LbTables,
    nat::headers::UPLINK,
    node::Clock,
    wire::bytes::MacWords,
    wire::ip::{Family, Ip},
    wire::packet::Packet,
    wire::protocol::{SYN, TCP, UDP},
};

impl Request {
    /// MAC of the task that it is for.
    #[inline(always)]
    pub(crate) const fn mac(&self) -> MacWords {
        (self.mac_start, self.mac_end)
    }

    /// What its packet says about its flow.
    #[inline(always)]
    pub(crate) fn segment<F: Family, P: Packet, T: Clock>(
        &self,
        packet: &P,
        ip: &Ip<F>,
        tables: &T,
    ) -> Segment {
        Segment { marks: self.marks, node: self.ingress, ..client_segment(packet, ip, tables) }
    }

    /// Its segment, with [`PROVISIONAL`] if that is a SYN which another task may have got before.
    /// Without a branch, as below.
    #[inline(always)]
    pub(crate) const fn marked(&self, segment: Segment) -> Segment {
        let mark = ((segment.flags / SYN) & self.open_only as u8) * PROVISIONAL;
        Segment { marks: segment.marks | mark, ..segment }
    }

    /// [`PROVISIONAL`] if it is a datagram that a complete search has brought here, else 0; and the
    /// same for an incomplete one. Without a branch, which would double the verifier's work.
    #[inline(always)]
    pub(crate) const fn after_search(&self, key: &FlowKey) -> (u8, u8) {
        const { assert!(NamedBy::Ring as u8 | NamedBy::Port as u8 == 1 && UDP & 1 > TCP & 1) };
        let is_searched = self.named_by as u8 >> 1 & key.protocol.to_le_bytes()[0] & 1;
        let is_incomplete = is_searched & self.open_only as u8;
        ((is_searched ^ is_incomplete) * PROVISIONAL, is_incomplete * PROVISIONAL)
    }

    /// Whether another node has named a task of another service. A task whose backend is not
    /// written yet is believed.
    #[inline(always)]
    pub(crate) fn is_misdirected<T: LbTables>(&self, endpoint: &Endpoint, tables: &T) -> bool {
        let is_of_another = |it: &Backend| it.service != 0 && it.service != self.service;
        self.caller == Caller::Mesh && tables.backend(endpoint.backend()).is_some_and(is_of_another)
    }

    /// The verdict for its packet, once that is translated for a task.
    #[inline(always)]
    pub(crate) fn delivered<P: Skb>(&self, packet: &mut P, interface: u32) -> (Verdict, Reason) {
        if self.caller == Caller::Mesh {
            // The frame was addressed to the task, not to the VXLAN device.
            packet.claim();
        }
        let reason = self.reason(Reason::TcDelivered, Reason::MeshDelivered, Reason::TaskDelivered);
        (Verdict::task(interface), reason)
    }

    /// Its flow's key, but for the task's address.
    #[inline(always)]
    pub(crate) fn key<F: Family>(&self, ip: &Ip<F>) -> FlowKey {
        FlowKey { task_port: self.target_port.to_be(), ..request_key(ip, self.vni) }
    }

    /// Where its hook has remembered the ports of fragments.
    #[inline(always)]
    pub(crate) const fn network(&self) -> u32 {
        if self.caller.is_ingress() { UPLINK } else { self.vni }
    }

    /// Whether it has been at no other task's node.
    #[inline(always)]
    pub(crate) fn is_first_hop(&self) -> bool {
        self.named_by != NamedBy::DaisyChain
    }

    /// Whether it is the datagram that [renews a note](crate::lb::pins). Its task must not take it,
    /// even if it has served the session a moment ago, while the pinned task was suspected.
    #[inline(always)]
    pub(crate) const fn is_renewal(&self) -> bool {
        self.previous_owners[0] == 0 && self.previous_owners[1] != 0
    }

    /// Whether a miss begins a [search](crate::stages::search), and not a daisy chain.
    #[inline(always)]
    pub(crate) fn may_search<T: LbTables>(&self, tables: &T) -> bool {
        self.named_by == NamedBy::Ring && tables.links_of(self.service).is_some()
    }

    /// Whether [`affinity`](crate::stages::affinity) must choose the task of a new flow.
    #[inline(always)]
    pub(crate) fn needs_affinity<T: LbTables>(&self, endpoint: &Endpoint, tables: &T) -> bool {
        match self.named_by {
            NamedBy::Ring | NamedBy::Port => {
                // The ingress node may hear of a task a moment before the task's own node does.
                tables.backend(endpoint.backend()).is_none_or(|it| it.affinity != 0 || it.node == 0)
            }
            NamedBy::DaisyChain => true,
            NamedBy::Affinity => false,
        }
    }

    /// Of the reasons of TC at the uplink, behind the tunnel and at a task, the caller's.
    #[inline(always)]
    pub(crate) const fn reason(&self, uplink: Reason, mesh: Reason, task: Reason) -> Reason {
        match self.caller {
            Caller::Uplink | Caller::Host => uplink,
            Caller::Mesh => mesh,
            Caller::Overlay => task,
        }
    }

    /// The kernel refuses a change.
    #[inline(always)]
    pub(crate) const fn refused(&self) -> Reason {
        self.reason(Reason::TcRefused, Reason::MeshRefused, Reason::TaskRefused)
    }

    /// No task has the MAC.
    #[inline(always)]
    pub(crate) const fn no_endpoint(&self) -> Reason {
        self.reason(Reason::TcNoEndpoint, Reason::MeshNoEndpoint, Reason::TaskNoEndpoint)
    }
}
