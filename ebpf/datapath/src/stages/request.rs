//! What follows from a [`Request`].

use crate::{
    Reason, Tables,
    abi::{Caller, Endpoint, Flow, FlowKey, NamedBy, Request},
    conntrack::flow::{ending, flow_protocol, stamp},
    nat::headers::UPLINK,
    wire::bytes::MacWords,
    wire::ip::{Family, Ip},
};

impl Request {
    /// MAC of the task that it is for.
    #[inline(always)]
    pub(crate) const fn mac(&self) -> MacWords {
        (self.mac_start, self.mac_end)
    }

    /// Its flow, as a new one would be remembered.
    #[inline(always)]
    pub(crate) fn flow<F: Family, T: Tables>(&self, ip: &Ip<F>, flags: u8, tables: &T) -> Flow {
        Flow {
            frontend: F::wide(ip.destination),
            frontend_port: ip.destination_port.to_be(),
            node: self.ingress,
            client_port: ip.source_port.to_be(),
            client_end: ending(flags),
            task_end: stamp(ip.protocol, || tables.now()),
        }
    }

    /// Its flow's key, but for the task's address.
    #[inline(always)]
    pub(crate) fn key<F: Family>(&self, ip: &Ip<F>) -> FlowKey {
        FlowKey {
            client: F::wide(ip.source),
            // Not known yet. Zeros would be written by a loop.
            task: F::wide(ip.destination),
            client_port: ip.source_port.to_be(),
            task_port: self.target_port.to_be(),
            protocol: flow_protocol(self.vni, ip.protocol),
        }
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

    /// Whether [`affinity_tc`](crate::stages::affinity) must choose the task of a new flow.
    #[inline(always)]
    pub(crate) fn needs_affinity<T: Tables>(&self, endpoint: &Endpoint, tables: &T) -> bool {
        match self.named_by {
            NamedBy::Ring => tables.backend(endpoint.backend()).is_some_and(|it| it.affinity != 0),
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
