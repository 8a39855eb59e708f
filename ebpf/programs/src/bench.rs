//! Programs that benchmarks load beside the datapath: ones that do nothing, sinks that count test
//! packets and drop them, and the least that a program can do to forward a packet.
#![no_std]
#![no_main]

mod panic;

use aya_ebpf::{
    bindings::{TC_ACT_SHOT, TC_ACT_UNSPEC, xdp_action},
    btf_maps::{Array, PerCpuArray},
    helpers::{bpf_redirect, bpf_redirect_peer},
    macros::{btf_map, classifier, xdp},
    programs::{TcContext, XdpContext},
};

#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";

/// The TCP window of test packets.
const MARKER: [u8; 2] = [0x5e, 0xa1];

/// Test packets that a sink has dropped.
#[btf_map]
static ARRIVED: PerCpuArray<u64, 1> = PerCpuArray::new();
/// By the destination's second byte: an interface's index, 1 for its peer, and both MACs.
#[btf_map]
static HOPS: Array<[u32; 5], 256> = Array::new();

/// Does nothing.
#[xdp(frags)]
pub fn empty_xdp(_ctx: XdpContext) -> u32 {
    xdp_action::XDP_PASS
}

/// Does nothing.
#[classifier]
pub fn empty_tc(_ctx: TcContext) -> i32 {
    TC_ACT_UNSPEC
}

/// Counts and drops test packets.
#[xdp(frags)]
pub fn sink_xdp(ctx: XdpContext) -> u32 {
    if count(ctx.data(), ctx.data_end()) { xdp_action::XDP_DROP } else { xdp_action::XDP_PASS }
}

/// The same in TC.
#[classifier]
pub fn sink_tc(ctx: TcContext) -> i32 {
    if count(ctx.data(), ctx.data_end()) { TC_ACT_SHOT } else { TC_ACT_UNSPEC }
}

/// Forwards test packets with one array lookup, new MACs and a redirect.
#[classifier]
pub fn redirect_tc(ctx: TcContext) -> i32 {
    redirect(&ctx, |head| head[48..50] == MARKER)
}

/// The same for all of TCP over IPv4.
#[classifier]
pub fn redirect_tcp_tc(ctx: TcContext) -> i32 {
    redirect(&ctx, |head| head[12..14] == [8, 0] && head[23] == 6)
}

#[inline(always)]
fn redirect(ctx: &TcContext, is_wanted: impl FnOnce(&[u8; 54]) -> bool) -> i32 {
    let Some(head) = head::<54>(ctx.data(), ctx.data_end()) else { return TC_ACT_UNSPEC };
    let hop = HOPS.get(head[31].into()).filter(|_| is_wanted(head));
    let Some(&[interface, is_peer, a, b, c]) = hop else { return TC_ACT_UNSPEC };
    // SAFETY: the head has room for the MACs, and the helpers take numbers.
    unsafe {
        head.as_mut_ptr().cast::<[u32; 3]>().write_unaligned([a, b, c]);
        match is_peer {
            0 => bpf_redirect(interface, 0) as i32,
            _ => bpf_redirect_peer(interface, 0) as i32,
        }
    }
}

/// Counts a test packet, which may be in VXLAN; false for all others.
#[inline(always)]
fn count(start: usize, end: usize) -> bool {
    let is_test = head::<54>(start, end).is_some_and(|head| head[48..50] == MARKER)
        || head::<104>(start, end).is_some_and(|head| head[98..100] == MARKER);
    if is_test && let Some(arrived) = ARRIVED.get_ptr_mut(0) {
        // SAFETY: this CPU's value.
        unsafe { *arrived = (*arrived).wrapping_add(1) };
    }
    is_test
}

#[inline(always)]
fn head<const N: usize>(start: usize, end: usize) -> Option<&'static mut [u8; N]> {
    // SAFETY: the bytes lie before the packet's end.
    if start + N > end { None } else { Some(unsafe { &mut *(start as *mut [u8; N]) }) }
}
