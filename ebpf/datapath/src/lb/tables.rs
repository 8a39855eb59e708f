//! The tables that select a backend.

use crate::{
    abi::{Address, Backend, Frontend, Links, Slot},
    lb::screening::{Arrival, Miss, ScreeningTables, screen},
    node::NodeTables,
};

/// The kinds of packet that [`LbTables::steer`] tells apart.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Steered {
    /// Begins a connection, whose ports a pinned one may have had.
    Syn,
    /// Any other TCP packet.
    Segment,
    /// A whole datagram.
    Datagram,
    /// A fragment of one, or an ICMP error about one.
    Fragment,
}

/// Frontends, rings and backends.
pub trait LbTables: NodeTables + ScreeningTables {
    /// The frontend under `protocol index << 16 | port`.
    fn frontend(&self, index: u32) -> Option<&Frontend>;

    /// [`screen`] in these tables: the kernel has it as a function of its own.
    ///
    /// # Errors
    /// No frontend takes the packet.
    fn screen(&self, arrival: &Arrival) -> Result<Frontend, Miss> {
        screen(
            self,
            *self.frontend(arrival.index).ok_or(Miss::Foreign)?,
            &mut { *arrival },
            |it| it,
        )?
    }

    /// The same for [`on_address`](ScreeningTables::on_address).
    fn frontend_on(&self, port: Frontend, index: u32, address: &Address) -> Frontend {
        self.on_address(port, index, address)
    }

    /// The slot that a hash stands for in the ring of this [key](crate::abi::ring_key), if any.
    fn slot(&self, ring: u32, hash: u32) -> Option<Slot>;

    /// The backend of this number.
    fn backend(&self, number: u32) -> Option<&Backend>;

    /// The same, if it is of this service.
    #[inline(always)]
    fn backend_of(&self, service: u16, number: u32) -> Option<&Backend> {
        self.backend(number).filter(|backend| backend.service == service)
    }

    /// Any backend that gets new flows of a service.
    #[inline(always)]
    fn any_backend(&self, service: u16) -> Option<&Backend> {
        self.backend(self.slot(service.into(), 0)?.backend())
    }

    /// The links of any backend of a service.
    #[inline(always)]
    fn links_of(&self, service: u16) -> Option<&Links> {
        let links = &self.any_backend(service)?.links;
        (links.next_node != 0).then_some(links)
    }

    /// [`steer`](crate::search::pins::steer) in these tables: the kernel has it as a function of its
    /// own.
    fn steer(&self, slot: Slot, flow: (u64, u16), packet: Steered) -> Slot;
}
