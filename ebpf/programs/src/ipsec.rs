//! The packet and the map of the [IPsec guard](shoal_datapath::ipsec).

use aya_ebpf::{
    EbpfContext as _,
    bindings::{__sk_buff, bpf_hdr_start_off::BPF_HDR_START_NET},
    btf_maps::LpmTrie,
    helpers::bpf_skb_load_bytes_relative,
    macros::btf_map,
    programs::TcContext,
};
use shoal_datapath::{
    abi::{Address, Counter, IPSEC_NETWORKS_MAX, IpsecRules},
    ipsec::{Departure, IpsecTables},
};

use crate::{maps::Maps, routes::words};

#[btf_map]
static IPSEC_POLICIES: LpmTrie<Address, IpsecRules, { IPSEC_NETWORKS_MAX as usize }> =
    LpmTrie::new();

impl IpsecTables for Maps {
    #[inline(always)]
    fn ipsec_rules(&self, destination: &Address) -> Option<&IpsecRules> {
        let [first, second] = words(destination);
        let key = [128 << 32, first, second];
        // SAFETY: a key is packed, and begins with the number of bits in the first word's upper
        // half.
        IPSEC_POLICIES.get(unsafe { &*(&raw const key).byte_add(4).cast() })
    }
}

/// Bytes on the stack, where the verifier allows only aligned loads.
#[repr(C, align(8))]
struct Aligned<const N: usize>([u8; N]);

/// A packet at the egress of an interface.
pub struct Egress<'a>(pub &'a TcContext);

impl Egress<'_> {
    #[inline(always)]
    fn skb(&self) -> &__sk_buff {
        // SAFETY: the context is valid as long as the program runs.
        unsafe { &*self.0.skb.skb }
    }
}

impl Departure for Egress<'_> {
    #[inline(always)]
    fn ethertype(&self) -> u16 {
        u16::from_be(self.skb().protocol as u16)
    }

    #[inline(always)]
    fn header<const N: usize>(&self, at: u32) -> Option<[u8; N]> {
        let mut bytes = core::mem::MaybeUninit::<Aligned<N>>::uninit();
        let (skb, into) = (self.0.as_ptr(), bytes.as_mut_ptr().cast());
        // SAFETY: the helper writes all `N` bytes.
        unsafe {
            let failed = bpf_skb_load_bytes_relative(skb, at, into, N as u32, BPF_HDR_START_NET);
            (failed == 0).then(|| bytes.assume_init().0)
        }
    }

    #[inline(always)]
    fn has_arrived(&self) -> bool {
        self.skb().ingress_ifindex != 0
    }

    #[inline(always)]
    fn route(&self) -> (u32, u32) {
        (self.skb().mark, self.skb().ifindex)
    }

    #[inline(always)]
    fn weight(&self) -> Counter {
        Counter { packets: self.skb().gso_segs.max(1).into(), bytes: self.skb().len.into() }
    }
}
