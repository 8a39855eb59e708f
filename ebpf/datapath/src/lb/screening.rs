//! What only some frontends have: ports on one address, allow and deny lists, rate limits, and
//! refusals.

use crate::{
    abi::{
        Address, Client, DENIES, Frontend, HAS_BOUND, HEALTH_ENDPOINT, LIMITED, REFUSES_NEW,
        RESTRICTED,
    },
    lb::deny_bitmap::{DenyRow, may_deny, row_of},
    lb::rate_limit::Admission,
    node::NodeTables,
    wire::protocol::Protocol,
};

/// The UDP port of HTTP/3.
const HTTP3: u16 = 443;

/// The flags of a frontend whose packets are screened.
pub const SCREENED: u32 = HAS_BOUND | RESTRICTED | REFUSES_NEW | HEALTH_ENDPOINT | DENIES | LIMITED;

/// The tables that screening asks.
pub trait ScreeningTables: NodeTables {
    /// The frontend of that index that is published on this address only.
    fn bound_frontend(&self, index: u32, address: &Address) -> Option<Frontend>;

    /// Whether a restricted service allows this client.
    fn allows(&self, client: &Client) -> bool;

    /// Whether the client's service, or the cluster, denies it.
    fn denies(&self, client: &Client) -> bool;

    /// A row of the [bitmap](super::deny_bitmap) in front of that; `None` without one.
    fn deny_row(&self, _index: u32) -> Option<&DenyRow> {
        None
    }

    /// [`meter`](crate::lb::rate_limit::meter) in these tables.
    fn meter(&self, client: &Client, protocol: Protocol, charges: bool) -> Admission;

    /// What a port's frontend stands for on one address: a service of 0 where it is not published.
    #[inline(always)]
    fn on_address(&self, port: Frontend, index: u32, address: &Address) -> Frontend {
        if port.flags & HAS_BOUND == 0 {
            return port;
        }
        match self.bound_frontend(index, address) {
            Some(bound) => bound,
            None if port.is_only_bound() => Frontend { service: 0, ..port },
            None => port,
        }
    }
}

/// What screening needs of a packet.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    /// The client.
    pub source: Address,
    /// What the client asked.
    pub destination: Address,
    /// Of its port in `FRONTENDS`.
    pub index: u32,
    /// 4 or 6.
    pub family: u16,
    /// Where its client is.
    pub origin: Origin,
    /// Whether it may open a flow.
    pub opens: bool,
    /// Whether it is a fragment after the first.
    pub is_later_fragment: bool,
    /// Whether it is a datagram that begins like a packet of an established QUIC connection.
    pub has_short_header: bool,
    /// Index of the interface that it came in by; 0 if that is no uplink.
    pub interface: u32,
}

/// Where a client is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Somewhere on the network: the service may not allow it.
    Network,
    /// The same, seen by XDP. TC may see the packet again, so only TC charges it to rate limits.
    NetworkAtXdp,
    /// On this host, whose clients may ask every service, except at a floating IP.
    Host,
    /// In a task of this node. It counts as a client with the node's address, as at other nodes.
    Task,
}

impl Origin {
    /// Whether the client is on this node.
    #[inline(always)]
    #[must_use]
    pub const fn is_local(self) -> bool {
        matches!(self, Self::Host | Self::Task)
    }
}

/// Why there is no choice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Miss {
    /// The port is not published here, the address is not one that serves frontends, or the packet
    /// responds to a task's own. Also a packet that is admitted to a port on the host network.
    Foreign,
    /// The service does not allow the client: it must hear nothing.
    NotAllowed,
    /// A deny list has the client, which must hear nothing.
    Denied,
    /// The packet would open a flow, above the service's rate limit.
    OverRate,
    /// The same above its client's.
    OverClientRate,
    /// The packet is within the rate limits, and still to be charged.
    Uncharged,
    /// The service has no backend, or the chosen one has no address of the client's family.
    NoBackend,
    /// The packet would open a flow, and this node reaches none of the service's backends.
    Unreachable,
    /// The port is the health endpoint's.
    Health,
}

/// The frontend that takes a packet.
///
/// * `port` - the frontend at the packet's index.
/// * `pack` - gives the result its form. The kernel has room for one word of it.
///
/// # Errors
/// None does.
#[inline(always)] // the body of a global function
pub fn screen<T: ScreeningTables + ?Sized, R>(
    tables: &T,
    port: Frontend,
    arrival: &mut Arrival,
    pack: impl FnOnce(Result<Frontend, Miss>) -> R,
) -> Result<R, Miss> {
    let frontend = tables.on_address(port, arrival.index, &arrival.destination);
    let Frontend { service, flags, .. } = frontend;
    if service == 0 {
        return Err(Miss::Foreign);
    }
    let is_bound = port.flags & !flags & HAS_BOUND != 0;
    if (is_bound || arrival.origin.is_local())
        && let Some(link) = tables.address_link(&arrival.destination)
    {
        if arrival.origin.is_local() && link.node_address != [0; 16] {
            // As if another node held the floating IP, so that a failover changes nothing.
            (arrival.source, arrival.origin) = (link.node_address, Origin::Network);
        } else if arrival.interface != 0 && link.bars(arrival.interface) {
            return Err(Miss::Foreign);
        }
    }
    if arrival.origin == Origin::Task {
        (arrival.source, arrival.origin) = (arrival.destination, Origin::Network);
    }
    let client = || Client { service, family: arrival.family, address: arrival.source };
    let has = |flag: u32| flags & flag != 0 && arrival.origin != Origin::Host;
    let may_be_denied = || {
        arrival.family != 4
            || tables.deny_row(row_of(&client())).is_none_or(|row| may_deny(row, &client()))
    };
    if has(DENIES) && may_be_denied() && tables.denies(&client()) {
        return Err(Miss::Denied);
    }
    if has(RESTRICTED) && !tables.allows(&client()) {
        return Err(Miss::NotAllowed);
    }
    if arrival.opens && flags & REFUSES_NEW != 0 {
        return Err(Miss::Unreachable);
    }
    if frontend.is_health() {
        return Err(Miss::Health);
    }
    // A datagram counts once, however many fragments it has.
    let is_http3 = arrival.index & 0xffff == u32::from(HTTP3) || frontend.target_port == HTTP3;
    let is_exempt = arrival.is_later_fragment || is_http3 && arrival.has_short_header;
    let admitted =
        Ok(pack(if frontend.is_host_network() { Err(Miss::Foreign) } else { Ok(frontend) }));
    if !has(LIMITED) || !arrival.opens || is_exempt {
        return admitted;
    }
    let protocol = if arrival.index >> 16 == 0 { Protocol::Tcp } else { Protocol::Udp };
    let charges = arrival.origin == Origin::Network;
    match tables.meter(&client(), protocol, charges) {
        Admission::OverRate => Err(Miss::OverRate),
        Admission::OverClientRate => Err(Miss::OverClientRate),
        Admission::Admitted if charges => admitted,
        Admission::Admitted => Err(Miss::Uncharged),
    }
}
