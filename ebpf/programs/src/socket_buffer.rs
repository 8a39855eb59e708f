//! The kernel's socket buffer as a packet whose bytes can be read and rewritten. It needs no map,
//! so the programs inside tasks use it too.

use aya_ebpf::{
    EbpfContext as _,
    bindings::{__sk_buff, BPF_F_MARK_MANGLED_0, BPF_F_PSEUDO_HDR},
    helpers::{
        bpf_csum_update, bpf_l4_csum_replace, bpf_skb_change_proto, bpf_skb_load_bytes,
        bpf_skb_store_bytes,
    },
    programs::TcContext,
};
use shoal_datapath::{
    Packet, Rewritable,
    wire::{ip::Family, options::OPTIONS_MAX, protocol::Protocol},
};

/// `BPF_F_CURRENT_NETNS`: a socket is looked up in the packet's network namespace.
pub const CURRENT_NETNS: u64 = u64::MAX;

/// A packet in the kernel's stack.
pub struct Skb {
    pub ctx: TcContext,
}

impl Skb {
    #[inline(always)]
    pub fn skb(&self) -> *mut __sk_buff {
        self.ctx.as_ptr().cast()
    }

    #[inline(always)]
    fn replace_sum<F: Family>(
        &mut self,
        protocol: Protocol,
        from: u32,
        to: u32,
        flags: u64,
    ) -> bool {
        let offset = F::checksum_at(protocol) as u32;
        // SAFETY: no reference into the packet outlives the exclusive borrow of `self`.
        unsafe {
            bpf_l4_csum_replace(self.skb(), offset, u64::from(from), u64::from(to), flags) == 0
        }
    }
}

impl Packet for Skb {
    #[inline(always)]
    fn bytes<const N: usize>(&self, at: usize) -> Option<&[u8; N]> {
        let start = self.ctx.data() + at;
        if start + N > self.ctx.data_end() {
            return None;
        }
        // SAFETY: the bytes lie before `data_end`, and the borrow ends before the packet changes.
        Some(unsafe { &*(start as *const [u8; N]) })
    }

    #[inline(always)]
    fn bytes_mut<const N: usize>(&mut self, at: usize) -> Option<&mut [u8; N]> {
        let start = self.ctx.data() + at;
        if start + N > self.ctx.data_end() {
            return None;
        }
        // SAFETY: as above; the borrow is exclusive.
        Some(unsafe { &mut *(start as *mut [u8; N]) })
    }

    #[inline(always)]
    fn payload_byte(&self, at: usize) -> u8 {
        Rewritable::word(self, at as u32 - 3) as u8
    }

    #[inline(always)]
    fn copy_options<const N: usize>(&self, at: u32, bytes: u32, to: &mut [u8; N]) -> bool {
        // SAFETY: the helper checks the offset, and there is room for so many bytes.
        option_bytes::<N>(bytes).is_some_and(|bytes| unsafe {
            bpf_skb_load_bytes(self.skb().cast(), at, to.as_mut_ptr().cast(), bytes) == 0
        })
    }

    #[inline(always)]
    fn holds(&self, bytes: u32) -> bool {
        self.ctx.len() >= bytes
    }

    #[inline(always)]
    fn length(&self) -> u32 {
        self.ctx.len()
    }

    #[inline(always)]
    fn interface(&self) -> u32 {
        // SAFETY: the context is valid as long as the program runs.
        unsafe { (*self.ctx.skb.skb).ifindex }
    }
}

impl Rewritable for Skb {
    #[inline(always)]
    fn change_family(&mut self, ethertype: u16) -> bool {
        // SAFETY: no reference into the packet outlives the exclusive borrow of `self`.
        unsafe { bpf_skb_change_proto(self.skb(), ethertype.to_be(), 0) == 0 }
    }

    #[inline(always)]
    fn word(&self, at: u32) -> u32 {
        let mut word = 0_u32;
        // SAFETY: the helper checks the offset, and writes as many bytes as it is told.
        let error = unsafe { bpf_skb_load_bytes(self.skb().cast(), at, (&raw mut word).cast(), 4) };
        // An error is negative. A branch here would multiply the verifier's paths in a loop.
        u32::from_be(word) | (error >> 32) as u32
    }

    #[inline(always)]
    fn reach(&mut self, bytes: u32) {
        let linear = (self.ctx.data_end() - self.ctx.data()) as u32;
        if linear < self.ctx.len() && linear < bytes {
            core::hint::cold_path();
            // A failure leaves the packet short, which the datapath sees.
            let _ = self.ctx.skb.pull_data(self.ctx.len().min(bytes));
        }
    }

    #[inline(always)]
    fn store<const N: usize>(&mut self, at: u32, bytes: &[u8; N]) -> bool {
        // SAFETY: as above; the helper reads as many bytes as it is told.
        unsafe { bpf_skb_store_bytes(self.skb(), at, bytes.as_ptr().cast(), N as u32, 0) == 0 }
    }

    #[inline(always)]
    fn replace_address_sum<F: Family>(&mut self, protocol: Protocol, difference: u32) -> bool {
        let flags = u64::from(BPF_F_PSEUDO_HDR) | mangled(protocol);
        if !self.replace_sum::<F>(protocol, 0, difference, flags) {
            return false;
        }
        if F::KEEPS_SUM {
            // The helper takes the change out of the hardware's sum over the packet, as is right
            // with IPv4 only; 6.16 has a flag against it.
            self.add_to_packet_sum(difference);
        }
        true
    }

    #[inline(always)]
    fn replace_port_sum<F: Family>(&mut self, protocol: Protocol, from: u32, to: u32) -> bool {
        self.replace_sum::<F>(protocol, from.to_be(), to.to_be(), 4 | mangled(protocol))
    }

    #[inline(always)]
    fn add_to_packet_sum(&mut self, difference: u32) {
        // SAFETY: the helper takes numbers. It fails where there is no such sum.
        unsafe { bpf_csum_update(self.skb(), difference) };
    }
}

/// A length of TCP options that fits `N` bytes, with bounds that the verifier sees.
#[inline(always)]
pub fn option_bytes<const N: usize>(bytes: u32) -> Option<u32> {
    const { assert!(N >= OPTIONS_MAX as usize) };
    let hidden = |mut value: u64| {
        // The compiler would test another register than the one that it passes.
        // SAFETY: it changes nothing.
        unsafe { core::arch::asm!("{0} = {0}", inout(reg) value, options(nomem, nostack)) };
        value
    };
    let last = hidden(bytes.wrapping_sub(1).into());
    (last < OPTIONS_MAX.into()).then(|| hidden(last) as u32 + 1)
}

/// UDP's checksum of zero means "none": it stays, and no computed one becomes it.
#[inline(always)]
fn mangled(protocol: Protocol) -> u64 {
    match protocol {
        Protocol::Tcp => 0,
        Protocol::Udp => u64::from(BPF_F_MARK_MANGLED_0),
    }
}
