//! What follows from a [`Request`].

use crate::{
    Reason, Skb, Verdict,
    abi::{Backend, Caller, Endpoint, FlowKey, PROVISIONAL, Request},
    conntrack::flow::request_key,
    conntrack::state::Segment,
    conntrack::track::client_segment,
    lb::LbTables,
    nat::headers::UPLINK,
    node::Clock,
    wire::bytes::MacWords,
    wire::ip::{Family, Ip},
    wire::packet::Packet,
    wire::protocol::SYN,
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

    /// Marks its segment as [`PROVISIONAL`] if that is a SYN which another task may have seen.
    #[inline(always)]
    pub(crate) const fn marked(&self, segment: Segment) -> Segment {
        // A branch here would double the verifier's work on the rest of the program.
        let mark = ((segment.flags / SYN) & !self.delivery.is_settled() as u8) * PROVISIONAL;
        Segment { marks: segment.marks | mark, ..segment }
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
    pub(crate) fn delivered<P: Skb>(&self, packet: &mut P, task: &Endpoint) -> (Verdict, Reason) {
        if self.caller == Caller::Mesh {
            // The frame was addressed to the task, not to the VXLAN device.
            packet.claim();
        }
        let reason = self.reason(Reason::TcDelivered, Reason::MeshDelivered, Reason::TaskDelivered);
        (Verdict::endpoint(task), reason)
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

    /// Selects the calling hook's counter.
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
