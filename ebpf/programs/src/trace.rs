//! Trace events: one record of a program's run, sent to userspace.
//!
//! Only with the feature `traced`, which makes an object of its own. The daemon puts its programs
//! in the place of the plain ones as long as somebody looks; in those, what lies in `untraced`
//! stands here, and a packet pays nothing. A global that the verifier takes the branches of would
//! leave its loads behind: 2 to 3 ns.
//!
//! A run's notes are collected in one value per CPU, since no program of ours interrupts another,
//! and leave whole at its end if the filter takes them. They are taken by calls: of a program's
//! stack little is left.

use aya_ebpf::{
    EbpfContext as _,
    btf_maps::{Array, PerCpuArray, RingBuf},
    helpers::{bpf_ktime_get_ns, bpf_skb_load_bytes, bpf_xdp_load_bytes},
    macros::btf_map,
    programs::XdpContext,
};
use shoal_datapath::{
    Action, Packet, Reason, Skb as _, Tunnel,
    trace::{AFTER, BEFORE, Event, Filter, Hook, Leg, draw},
    wire::ip::unmapped,
};

use crate::{notes::TRACE_RUN, skb::Skb, xdp::Frame};

#[btf_map]
static TRACE_FILTER: Array<Filter, 1> = Array::new();
#[btf_map]
static TRACE_EVENTS: RingBuf<Event, { 4 << 20 }> = RingBuf::new();
#[btf_map]
static TRACE_LOST: PerCpuArray<u64, 1> = PerCpuArray::new();

/// A packet of which a copy can be kept.
pub trait Watched: Packet {
    /// Begins the notes of a run.
    fn begin(&self, hook: u32);

    /// Ends them.
    fn end(&self);

    /// Copies the first bytes, of which there are as many. Of a failure nothing is told.
    ///
    /// # Safety
    /// `to` has room for them.
    unsafe fn copy(&self, to: *mut u8, bytes: u32);

    /// The tunnel that it came in.
    fn came(&self) -> Option<Tunnel>;
}

impl Watched for Skb {
    #[inline(always)]
    fn begin(&self, hook: u32) {
        begin_skb(self.alias(), hook);
    }

    #[inline(always)]
    fn end(&self) {
        end_skb(self.alias());
    }

    #[inline(always)]
    unsafe fn copy(&self, to: *mut u8, bytes: u32) {
        // SAFETY: the caller has room for as many bytes.
        unsafe { bpf_skb_load_bytes(self.ctx.as_ptr().cast(), 0, to.cast(), bytes) };
    }

    #[inline(always)]
    fn came(&self) -> Option<Tunnel> {
        self.tunnel()
    }
}

impl Watched for Frame {
    #[inline(always)]
    fn begin(&self, hook: u32) {
        begin_frame(XdpContext::new(self.ctx.ctx), hook);
    }

    #[inline(always)]
    fn end(&self) {
        end_frame(XdpContext::new(self.ctx.ctx));
    }

    #[inline(always)]
    unsafe fn copy(&self, to: *mut u8, bytes: u32) {
        // SAFETY: the caller has room for as many bytes.
        unsafe { bpf_xdp_load_bytes(self.ctx.as_ptr().cast(), 0, to.cast(), bytes) };
    }

    #[inline(always)]
    fn came(&self) -> Option<Tunnel> {
        None
    }
}

#[inline(never)]
fn begin_skb(skb: Skb, hook: u32) {
    note_packet(hook, &skb);
}

#[inline(never)]
fn end_skb(skb: Skb) {
    tell(&skb);
}

#[inline(never)]
fn begin_frame(frame: XdpContext, hook: u32) {
    note_packet(hook, &Frame::new(frame));
}

#[inline(never)]
fn end_frame(frame: XdpContext) {
    tell(&Frame::new(frame));
}

/// Notes that a packet came.
#[inline(always)]
pub fn begin<P: Watched>(hook: Hook, packet: &P) {
    packet.begin(hook as u32);
}

/// Tells what became of it, if that is wanted.
#[inline(always)]
pub fn end<P: Watched>(packet: &P) {
    packet.end();
}

#[inline(always)]
fn note_packet<P: Watched>(hook: u32, packet: &P) {
    let Some(run) = TRACE_RUN.get_ptr_mut(0) else { return };
    // SAFETY: as above; the helpers take nothing.
    unsafe {
        (*run).at_ns = bpf_ktime_get_ns();
        (*run).reasons = [0; 4];
        (*run).length = packet.length();
        (*run).interface = packet.interface();
        // Field by field: for zeros that lie together the compiler calls a loop.
        (&raw mut (*run).left.vni).write_volatile(0);
        (&raw mut (*run).came.vni).write_volatile(0);
        if let Some(tunnel) = packet.came() {
            let remote = u32::from_be_bytes(unmapped(&tunnel.remote));
            (*run).came = Leg { vni: tunnel.vni, remote };
        }
        (*run).hook = hook;
        (*run).failed_helper = 0;
        ((*run).verdict, (*run).to) = (Action::Pass as u32, 0);
        keep::<BEFORE, _>(packet, run, (&raw mut (*run).before).cast());
        (*run).draw = draw(&(*run).before, (*run).at_ns);
    }
}

#[inline(always)]
fn tell<P: Watched>(packet: &P) {
    let (Some(run), Some(filter)) = (TRACE_RUN.get_ptr_mut(0), TRACE_FILTER.get(0)) else {
        return;
    };
    // SAFETY: as above.
    unsafe {
        // While links are switched, a stage may be called by a hook that has noted nothing.
        if (*run).at_ns == 0 {
            return;
        }
        // What came out of a tunnel is shorter now.
        let came = (*run).length;
        (&raw mut (*run).length).write_volatile(packet.length());
        // A tagged packet has noted its frame.
        let tagged = Reason::BypassSent.index();
        if (*run).reasons[tagged as usize / 64] & 1 << (tagged % 64) == 0 {
            keep::<AFTER, _>(packet, run, (&raw mut (*run).after).cast());
        }
        (*run).length = came;
        if filter.takes(&*run)
            && TRACE_EVENTS.output(&*run, 0).is_err()
            && let Some(lost) = TRACE_LOST.get_ptr_mut(0)
        {
            *lost += 1;
        }
        (*run).at_ns = 0;
    }
}

/// Copies at most `N` of a packet's bytes, a power of two.
///
/// # Safety
/// `to` has room for them.
#[inline(always)]
unsafe fn keep<const N: usize, P: Watched>(packet: &P, run: *const Event, to: *mut u8) {
    if packet.length() >= N as u32 {
        // SAFETY: at most `N` bytes, as the caller promises.
        unsafe { packet.copy(to, N as u32) };
    } else {
        // Read again, so that the compiler keeps the mask, by which the verifier knows the bounds.
        // SAFETY: the caller's run.
        let length = unsafe { (&raw const (*run).length).read_volatile() };
        // SAFETY: at most `N` bytes, as the caller promises.
        unsafe { packet.copy(to, (length.wrapping_sub(1) & (N as u32 - 1)) + 1) };
    }
}
