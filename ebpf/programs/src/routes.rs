//! Route lookups in the kernel's FIB.

use aya_ebpf::{
    EbpfContext,
    bindings::BPF_FIB_LKUP_RET_FWD_DISABLED,
    btf_maps::{Array, HashMap},
    helpers::bpf_fib_lookup,
    macros::btf_map,
    programs::TcContext,
};
use shoal_datapath::{
    NO_ROUTE, RouteQuery,
    abi::{ADDRESSES_MAX, Address, AddressLink, Config, OTHER_ROUTES_ENTRIES, other_routes_bit},
    wire::ip::{ETHERTYPE_IPV6, Family as _, V4, V6, is_mapped},
};

use crate::opaque::{opaque, opaque_ref};

#[btf_map]
static OTHER_ROUTES: Array<u64, { OTHER_ROUTES_ENTRIES as usize }> = Array::new();
#[btf_map]
static ADDRESS_LINKS: HashMap<[u64; 2], AddressLink, { ADDRESSES_MAX as usize }> = HashMap::new();

#[inline(always)]
pub fn address_link(address: &Address) -> Option<&'static AddressLink> {
    // SAFETY: the map is preallocated, so the memory stays, and any bytes are a value.
    unsafe { ADDRESS_LINKS.get(&words(address)) }
}

/// `struct bpf_fib_lookup`. Programs copy in words of eight bytes, which must lie well.
#[repr(C, align(8))]
pub struct FibLookup {
    /// The family's number in the first byte. Then come protocol, ports and the packet's length,
    /// which no route is asked for.
    family: u64,
    /// Where the packet comes from, and then where it goes.
    pub interface: u32,
    /// Zero.
    flow: u32,
    /// In network order, an IPv4 address in the first four bytes.
    pub source: [u64; 2],
    pub destination: [u64; 2],
    /// Then a VLAN, the source's MAC and the destination's.
    rest: [u64; 2],
}

impl FibLookup {
    /// Where the routes lead a packet without addresses.
    ///
    /// * `from` - index of the interface that it is taken to come from.
    #[inline(always)]
    pub fn new(family: u8, from: u32) -> Self {
        Self {
            family: u64::from_ne_bytes([family, 0, 0, 0, 0, 0, 0, 0]),
            interface: from,
            flow: 0,
            source: [0; 2],
            destination: [0; 2],
            rest: [0; 2],
        }
    }

    /// Where they lead this packet.
    #[inline(always)]
    pub fn of(way: &RouteQuery, from: u32) -> Self {
        let [source, destination] = [&way.source, &way.destination].map(words);
        if way.ethertype == ETHERTYPE_IPV6 {
            return Self { source, destination, ..Self::new(V6::NUMBER, from) };
        }
        let mut lookup = Self::new(V4::NUMBER, from);
        (lookup.source[0], lookup.destination[0]) = (source[1] >> 32, destination[1] >> 32);
        lookup
    }

    /// Asks, and gives the kernel's `BPF_FIB_LKUP_RET_*`: 0 if the packet can leave as the answer
    /// says.
    ///
    /// * `program` - the context that the program was given.
    #[inline(always)]
    pub fn ask(&mut self, program: &impl EbpfContext) -> i64 {
        let size = size_of_val(self) as i32;
        // SAFETY: the helper reads and writes at most the size that it is told.
        unsafe { bpf_fib_lookup(program.as_ptr(), (&raw mut *self).cast(), size, 0) }
    }

    /// Destination and source MAC of the answer, as the words that they are in a frame.
    #[inline(always)]
    pub fn mac_words(&self) -> [u32; 3] {
        // Opaque, or the source becomes one misaligned load.
        let [first, second] = self.rest.map(opaque);
        let (source, destination) = (first >> 32 | second << 32, second >> 16);
        [destination, destination >> 32 | source << 16, source >> 16].map(|word| word as u32)
    }
}

/// A frame's MACs, if the routes lead it to a known neighbour on `interface`.
#[inline(always)]
pub fn next_hop(
    program: impl EbpfContext,
    from: u32,
    way: &RouteQuery,
    interface: u32,
) -> Option<[u32; 3]> {
    let mut macs = AlignedMacs([0; 3]);
    find_next_hop(program, from, way, interface, &mut macs).then_some(macs.0)
}

/// The compiler copies two of the words at once, which on the stack must be aligned.
#[repr(align(8))]
struct AlignedMacs([u32; 3]);

#[inline(never)] // a lookup takes 64 bytes of stack
fn find_next_hop(
    program: impl EbpfContext,
    from: u32,
    way: &RouteQuery,
    interface: u32,
    macs: &mut AlignedMacs,
) -> bool {
    // Or the compiler passes the addresses by value, in more registers than BPF has.
    let mut lookup = FibLookup::of(opaque_ref(way), from);
    let is_found = lookup.ask(&program) == 0 && lookup.interface == interface;
    macs.0 = lookup.mac_words();
    is_found
}

/// The interface that the routes lead the tunnel's packets for a node to; 0 where they name none.
#[inline(never)] // a lookup takes 64 bytes of stack
pub fn route_to_node(program: TcContext, node: &Address, config: &Config) -> u32 {
    // Or the compiler passes the addresses by value, in more registers than BPF has.
    let (node, config) = (opaque_ref(node), opaque_ref(config));
    let ethertype = if is_mapped(node) { V4::ETHERTYPE } else { V6::ETHERTYPE };
    let query = RouteQuery { source: config.address, destination: *node, ethertype };
    let mut lookup = FibLookup::of(&query, config.vxlan);
    lookup.ask(&program);
    if lookup.interface == config.vxlan { 0 } else { lookup.interface }
}

/// See [`route_to`](shoal_datapath::Skb::route_to).
#[inline(never)] // a lookup takes 64 bytes of stack
pub fn route_to(program: TcContext, destination: &Address, from: u32) -> u32 {
    let destination = opaque_ref(destination);
    let is_ipv6 = !is_mapped(destination);
    let ethertype = if is_ipv6 { V6::ETHERTYPE } else { V4::ETHERTYPE };
    let query = RouteQuery { source: [0; 16], destination: *destination, ethertype };
    let mut lookup = FibLookup::of(&query, from);
    let prefix = u16::from_be(lookup.destination[0] as u16);
    let is_unknown = lookup.ask(&program) == i64::from(BPF_FIB_LKUP_RET_FWD_DISABLED);
    match lookup.interface {
        interface if interface != from => interface,
        _ if is_unknown && !has_other_routes(is_ipv6, prefix) => 0,
        _ => NO_ROUTE,
    }
}

/// Whether a route may lead to addresses with these first 16 bits by another than the default
/// uplink.
#[inline(always)]
pub fn has_other_routes(is_ipv6: bool, prefix: u16) -> bool {
    let (entry, bit) = other_routes_bit(is_ipv6, prefix);
    OTHER_ROUTES.get(entry).is_some_and(|bits| bits & bit != 0)
}

/// An address in two words, which the compiler does not merge into a misaligned one.
#[inline(always)]
pub fn words(address: &Address) -> [u64; 2] {
    let bits = u128::from_le_bytes(*address);
    [bits as u64, (bits >> 64) as u64]
}
