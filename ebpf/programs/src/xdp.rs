//! A packet in XDP as the datapath's frame.

use core::{arch::asm, hint::assert_unchecked, mem::offset_of};

use aya_ebpf::{
    EbpfContext as _,
    bindings::xdp_action::{XDP_DROP, XDP_PASS, XDP_TX},
    bindings::xdp_md,
    btf_maps::{Array, ProgramArray},
    helpers::{bpf_xdp_adjust_head, bpf_xdp_adjust_tail, bpf_xdp_get_buff_len, bpf_xdp_load_bytes},
    macros::btf_map,
    programs::XdpContext,
};
use shoal_datapath::{
    Action, MacWords, Packet, RouteQuery, Verdict,
    abi::{VNI_INGRESS, XDP_NICS_MAX, XDP_STAGES},
    node::NodeTables as _,
    wire::ip::unmapped,
};

use crate::{maps::Maps, notes, routes::next_hop, skb::TEST, socket_buffer::option_bytes};

#[btf_map]
static XDP_STAGE: ProgramArray<{ XDP_STAGES.len() }> = ProgramArray::new();
#[btf_map]
static XDP_NICS: Array<u32, { XDP_NICS_MAX as usize }> = Array::new();

/// A packet at the driver.
pub struct Frame {
    pub ctx: XdpContext,
}

impl Frame {
    /// Wraps the program's context.
    pub const fn new(ctx: XdpContext) -> Self {
        Self { ctx }
    }

    /// The addresses of its first byte and of its end. The compiler would load them as 32-bit
    /// numbers and may copy them as such, after which the verifier no longer takes them for
    /// pointers.
    #[inline(always)]
    fn bounds(&self) -> [usize; 2] {
        let (start, end): (usize, usize);
        // SAFETY: it reads two fields of the context, and no packet is at address 0.
        unsafe {
            asm!(
                "{start} = *(u32 *)({ctx} + {START})",
                "{end} = *(u32 *)({ctx} + {END})",
                start = out(reg) start,
                end = lateout(reg) end,
                ctx = in(reg) self.ctx.ctx,
                START = const offset_of!(xdp_md, data),
                END = const offset_of!(xdp_md, data_end),
                options(pure, readonly, nostack),
            );
            assert_unchecked(start != 0);
        }
        [start, end]
    }
}

impl Packet for Frame {
    #[inline(always)]
    fn bytes<const N: usize>(&self, at: usize) -> Option<&[u8; N]> {
        let [first, end] = self.bounds();
        if first + at + N > end {
            return None;
        }
        // SAFETY: the bytes lie before `data_end`, and the borrow ends before the packet changes.
        Some(unsafe { &*(first as *const u8).add(at).cast() })
    }

    #[inline(always)]
    fn bytes_mut<const N: usize>(&mut self, at: usize) -> Option<&mut [u8; N]> {
        let [first, end] = self.bounds();
        if first + at + N > end {
            return None;
        }
        // SAFETY: as above; the borrow is exclusive.
        Some(unsafe { &mut *(first as *mut u8).add(at).cast() })
    }

    #[inline(always)]
    fn copy_options<const N: usize>(&self, at: u32, bytes: u32, to: &mut [u8; N]) -> bool {
        // SAFETY: the helper checks the offset, and there is room for so many bytes.
        option_bytes::<N>(bytes).is_some_and(|bytes| unsafe {
            bpf_xdp_load_bytes(self.ctx.as_ptr().cast(), at, to.as_mut_ptr().cast(), bytes) == 0
        })
    }

    #[inline(always)]
    fn holds(&self, bytes: u32) -> bool {
        if self.length() >= bytes {
            return true;
        }
        // Only a packet of several pages has more than its first part.
        // SAFETY: the helper reads the context that the program was given.
        unsafe { bpf_xdp_get_buff_len(self.ctx.as_ptr().cast()) >= u64::from(bytes) }
    }

    #[inline(always)]
    fn length(&self) -> u32 {
        let [start, end] = self.bounds();
        (end - start) as u32
    }

    #[inline(always)]
    fn interface(&self) -> u32 {
        // XDP runs on a bond's members, whereas TC and the routes know only the bond.
        let nic = shoal_datapath::Frame::nic(self);
        XDP_NICS.get(nic).copied().filter(|uplink| *uplink != 0).unwrap_or(nic)
    }
}

impl shoal_datapath::Frame for Frame {
    #[inline(always)]
    fn grow(&mut self, bytes: u32) -> bool {
        // SAFETY: no reference into the packet outlives the exclusive borrow of `self`.
        unsafe { bpf_xdp_adjust_head(self.ctx.as_ptr().cast(), -(bytes as i32)) == 0 }
    }

    #[inline(always)]
    fn shrink(&mut self, bytes: u32) -> bool {
        // SAFETY: as above.
        unsafe { bpf_xdp_adjust_head(self.ctx.as_ptr().cast(), bytes as i32) == 0 }
    }

    #[inline(always)]
    fn set_length(&mut self, bytes: u32) -> bool {
        let more = bytes.wrapping_sub(self.length()) as i32;
        // SAFETY: as above.
        more == 0 || unsafe { bpf_xdp_adjust_tail(self.ctx.as_ptr().cast(), more) == 0 }
    }

    #[inline(always)]
    fn next_hop(&self, from: u32, way: &RouteQuery) -> Option<[u32; 3]> {
        if TEST.load() == 1 {
            return self.noted_next_hop();
        }
        next_hop(XdpContext::new(self.ctx.ctx), from, way, self.interface())
    }

    #[inline(always)]
    fn nic(&self) -> u32 {
        self.ctx.ingress_ifindex() as u32
    }

    #[inline(always)]
    fn note_tagged(&self, macs: [MacWords; 2], node: u16) {
        // The compiler would keep the lookup.
        if cfg!(feature = "traced")
            && let Some(node) = Maps.node(node)
        {
            notes::tunnel(VNI_INGRESS, u32::from_be_bytes(unmapped(&node.address)));
            notes::frame(self);
            notes::macs(macs);
        }
    }
}

impl Frame {
    /// In tests the next hop comes as metadata before the packet: its MAC, and the interface's.
    #[inline(always)]
    fn noted_next_hop(&self) -> Option<[u32; 3]> {
        let start = self.ctx.metadata();
        if start + size_of::<[u32; 3]>() > self.ctx.metadata_end() {
            return None;
        }
        // SAFETY: the bytes lie before the packet.
        Some(unsafe { (start as *const [u32; 3]).read_unaligned() })
    }
}

/// Carries a verdict out, and returns XDP's. If the stage is missing, TC decides.
#[inline(always)]
pub fn act(frame: &Frame, verdict: Verdict) -> u32 {
    match verdict.action {
        Action::Pass => XDP_PASS,
        Action::Transmit => {
            notes::verdict(Action::Transmit, 0);
            XDP_TX
        }
        Action::Stage => {
            // SAFETY: nothing here needs to be dropped.
            unsafe { XDP_STAGE.tail_call(&frame.ctx, !verdict.interface) };
            XDP_PASS
        }
        _ => {
            notes::verdict(Action::Drop, 0);
            XDP_DROP
        }
    }
}
