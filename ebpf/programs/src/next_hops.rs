//! The map of the [next hop cache](shoal_datapath::tunnel::next_hop).

use aya_ebpf::{bindings::__sk_buff, btf_maps::PerCpuArray, macros::btf_map, programs::TcContext};
use shoal_datapath::{
    Action, Packet as _, Verdict,
    abi::{NEXT_HOPS_MAX, NextHop},
    node::{Clock as _, NodeTables as _},
    tunnel::next_hop,
    wire::ip::{ETHERTYPE_IPV6, Family as _, V4, V6},
};

use crate::{
    maps::Maps,
    routes::FibLookup,
    skb::{Skb, TEST},
};

#[btf_map]
static NEXT_HOPS: PerCpuArray<NextHop, { NEXT_HOPS_MAX as usize }> = PerCpuArray::new();

/// Spares a packet the kernel's search for its neighbour, if the cache has that.
#[inline(always)]
pub fn shorten(skb: &Skb, verdict: Verdict) -> Verdict {
    // The test bed has no routes.
    let is_cached = matches!(verdict.action, Action::Neighbour)
        && TEST.load() != 1
        && put_cached_macs(skb.ctx.skb.skb, verdict.interface);
    if is_cached { Verdict::redirect(verdict.interface) } else { verdict }
}

#[inline(never)] // a lookup takes 64 bytes of stack
fn put_cached_macs(context: *mut __sk_buff, interface: u32) -> bool {
    put(Skb { ctx: TcContext::new(context) }, interface).is_some()
}

#[inline(always)]
fn put(mut skb: Skb, interface: u32) -> Option<()> {
    let is_ipv6 = skb.head::<14>()?[12..] == ETHERTYPE_IPV6.to_be_bytes();
    // SAFETY, of both: the bytes lie in the head.
    let addresses = if is_ipv6 {
        unsafe { skb.head::<54>()?.as_ptr().add(22).cast::<[u64; 4]>().read_unaligned() }
    } else {
        // No IPv6 packet to a client has the unspecified address as its destination.
        [unsafe { skb.head::<34>()?.as_ptr().add(26).cast::<u64>().read_unaligned() }, 0, 0, 0]
    };
    let now = Maps.milliseconds();
    // SAFETY: this CPU's value, which nobody else uses meanwhile.
    let entry = unsafe { &mut *NEXT_HOPS.get_ptr_mut(next_hop::index(&addresses))? };
    let look_up = || {
        let family = if is_ipv6 { V6::NUMBER } else { V4::NUMBER };
        let mut lookup = FibLookup::new(family, 0, Maps.config()?.vxlan);
        let [a, b, c, d] = addresses.map(|word| [word as u32, (word >> 32) as u32]);
        if is_ipv6 {
            (lookup.source, lookup.destination) =
                ([a[0], a[1], b[0], b[1]], [c[0], c[1], d[0], d[1]]);
        } else {
            (lookup.source[0], lookup.destination[0]) = (a[0], a[1]);
        }
        let is_found = lookup.ask(skb.ctx.skb.skb.cast()) == 0 && lookup.interface == interface;
        let [[a, b, c, d, e, f], [g, h, i, j, k, l]] = lookup.macs();
        is_found.then(|| [[a, b, c, d], [e, f, g, h], [i, j, k, l]].map(u32::from_ne_bytes))
    };
    let macs = next_hop::macs(entry, (&addresses, interface), now, look_up)?;
    let head = skb.head_mut::<12>()?.as_mut_ptr().cast::<u32>();
    for (at, word) in macs.into_iter().enumerate() {
        // SAFETY: the head has room, and BPF writes packets at any alignment. Volatile, or they
        // would be copied byte by byte.
        unsafe { head.add(at).write_volatile(word) };
    }
    Some(())
}
