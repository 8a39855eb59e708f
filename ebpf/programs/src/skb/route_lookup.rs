//! Route and neighbour lookups for a packet's own addresses.

use aya_ebpf::bindings::BPF_FIB_LKUP_RET_FWD_DISABLED;
use shoal_datapath::{
    NO_ROUTE, Packet as _, RouteQuery,
    wire::ip::Family,
    wire::layout::{IP, ipv4, ipv6},
};

use crate::routes::{FibLookup, address_link, has_other_routes};
use crate::socket_buffer::Skb;

impl Skb {
    /// A route lookup for the packet's addresses.
    #[inline(always)]
    fn route_query<F: Family>(&self, from: u32) -> Option<FibLookup> {
        let [source, destination] = F::addresses(self)?;
        let (source, destination) = (F::wide(source), F::wide(destination));
        Some(FibLookup::of(&RouteQuery { source, destination, ethertype: F::ETHERTYPE }, from))
    }

    /// Whether a route may lead to the packet's destination by another than the default uplink.
    #[inline(always)]
    pub(super) fn has_other_routes<F: Family>(&self) -> bool {
        let at = IP + if F::IS_IPV6 { ipv6::DESTINATION } else { ipv4::DESTINATION };
        let prefix = self.bytes(at).map_or(0, |prefix| u16::from_be_bytes(*prefix));
        has_other_routes(F::IS_IPV6, prefix)
    }
}

/// The interface that the routes lead a packet to; 0 where the kernel does not say, because
/// somebody has turned forwarding off at `from`.
///
/// * `sourced` - whether its source address has a say. If not, no route is [`NO_ROUTE`], else 0.
#[inline(never)] // a lookup takes 64 bytes of a stack that has no more room for it
pub(super) fn ask_routes<F: Family>(skb: Skb, from: u32, sourced: bool) -> u32 {
    if F::IS_IPV6
        && sourced
        && let Some([source, client]) = F::addresses(&skb)
        && F::is_for_neighbours(client)
    {
        // The kernel routes to no link-local client. It is on the link of the address it has asked.
        return address_link(&F::wide(source)).map_or(0, |link| link.interface);
    }
    let Some(mut lookup) = skb.route_query::<F>(from) else { return 0 };
    if !sourced {
        lookup.source = [0; 2];
    }
    let result = lookup.ask(&skb.ctx);
    // Written wherever there is a route, also if its next hop is not resolved yet (Linux 5.12).
    match lookup.interface {
        interface if interface != from => interface,
        _ if sourced || result == i64::from(BPF_FIB_LKUP_RET_FWD_DISABLED) => 0,
        _ => NO_ROUTE,
    }
}
