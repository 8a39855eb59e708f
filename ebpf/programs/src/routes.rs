//! Route lookups in the kernel's FIB.

use core::ffi::c_void;

use aya_ebpf::{btf_maps::Array, helpers::bpf_fib_lookup, macros::btf_map};
use shoal_datapath::{
    RouteQuery,
    abi::{Address, Config, OTHER_ROUTES_ENTRIES},
    wire::ip::{ETHERTYPE_IPV6, Family as _, V4, V6, is_mapped},
};

use crate::opaque::opaque;

#[btf_map]
pub static OTHER_ROUTES: Array<u64, { OTHER_ROUTES_ENTRIES as usize }> = Array::new();

/// `struct bpf_fib_lookup`. Programs copy in words of eight bytes, which must lie well.
#[repr(C, align(8))]
pub struct FibLookup {
    /// The family's number in the first byte, and in the last two how long the packet is that the
    /// way must carry. Between them are protocol and ports, which no route asks for.
    family: u64,
    /// Where the packet comes from, and then where it goes.
    pub interface: u32,
    /// Zero.
    flow: u32,
    /// In network order, an IPv4 address in the first word.
    pub source: [u32; 4],
    pub destination: [u32; 4],
    /// Then a VLAN, the source's MAC and the destination's.
    rest: [u64; 2],
}

impl FibLookup {
    /// Where the routes lead a packet without addresses.
    ///
    /// * `length` - bytes of the IP packet; 0 where they do not matter.
    /// * `from` - index of the interface that it is taken to come from.
    #[inline(always)]
    pub fn new(family: u8, length: u16, from: u32) -> Self {
        let [low, high] = length.to_ne_bytes();
        // Constant zeros would be written by a loop, byte by byte.
        let zero = opaque(0);
        Self {
            family: u64::from_ne_bytes([family, 0, 0, 0, 0, 0, low, high]),
            interface: from,
            flow: zero as u32,
            source: [zero as u32; 4],
            destination: [zero as u32; 4],
            rest: [zero; 2],
        }
    }

    /// Where they lead this packet, if its way carries it.
    #[inline(always)]
    pub fn of(way: &RouteQuery, from: u32) -> Self {
        let [source, destination] = [&way.source, &way.destination].map(words);
        let length = way.length as u16;
        if way.ethertype == ETHERTYPE_IPV6 {
            return Self { source, destination, ..Self::new(V6::NUMBER, length, from) };
        }
        let mut lookup = Self::new(V4::NUMBER, length, from);
        (lookup.source[0], lookup.destination[0]) = (source[3], destination[3]);
        lookup
    }

    /// Asks, and gives the kernel's `BPF_FIB_LKUP_RET_*`: 0 if the packet can leave as the answer
    /// says.
    ///
    /// * `program` - the context that the program was given.
    #[inline(always)]
    pub fn ask(&mut self, program: *mut c_void) -> i64 {
        let size = size_of_val(self) as i32;
        // SAFETY: the helper reads and writes at most the size that it is told.
        unsafe { bpf_fib_lookup(program, (&raw mut *self).cast(), size, 0) }
    }

    /// Destination and source MAC of the answer.
    #[inline(always)]
    pub fn macs(&self) -> [[u8; 6]; 2] {
        let [_, _, _, _, a, b, c, d] = self.rest[0].to_ne_bytes();
        let [e, f, g, h, i, j, k, l] = self.rest[1].to_ne_bytes();
        [[g, h, i, j, k, l], [a, b, c, d, e, f]]
    }
}

/// The interface that the routes lead the tunnel's packets for a node to; 0 where they name none.
#[inline(never)] // a lookup takes 64 bytes of stack
pub fn route_to_node(program: *mut c_void, node: &Address, config: &Config) -> u32 {
    let is_ipv4 = is_mapped(node);
    let mut lookup = FibLookup::new(if is_ipv4 { V4::NUMBER } else { V6::NUMBER }, 0, config.vxlan);
    for (field, address) in [(&mut lookup.source, &config.address), (&mut lookup.destination, node)]
    {
        let [a, b, c, d] = words(address);
        for (place, word) in field.iter_mut().zip([if is_ipv4 { d } else { a }, b, c, d]) {
            // SAFETY: it is a reference. Volatile, or two words would be merged and lie askew.
            unsafe { core::ptr::from_mut(place).write_volatile(word) };
        }
    }
    lookup.ask(program);
    if lookup.interface == config.vxlan { 0 } else { lookup.interface }
}

/// An address as it lies in a packet; of an IPv4 one the last word.
#[inline(always)]
pub fn words(address: &Address) -> [u32; 4] {
    let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p] = *address;
    let word = |bytes| u32::from_ne_bytes(bytes);
    [word([a, b, c, d]), word([e, f, g, h]), word([i, j, k, l]), word([m, n, o, p])]
}
