//! Programs that benchmarks load beside the datapath: ones that do nothing, sinks that count test
//! packets and drop them, and the least that a program can do to forward a packet.
#![no_std]
#![no_main]

mod panic;

use aya_ebpf::{
    bindings::{BPF_CSUM_LEVEL_INC, BPF_CSUM_LEVEL_QUERY, TC_ACT_SHOT, TC_ACT_UNSPEC, xdp_action},
    btf_maps::{Array, PerCpuArray},
    helpers::{bpf_csum_level, bpf_redirect, bpf_redirect_peer},
    macros::{btf_map, classifier, xdp},
    programs::{TcContext, XdpContext},
};

#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";

/// The TCP window of test packets.
const MARKER: [u8; 2] = [0x5e, 0xa1];

/// Words of a frame that a sink compares.
const COMPARED: usize = 12;

/// Test segments that a sink has dropped: those that had one of the `FORMS`, and the others.
#[btf_map]
static ARRIVED: PerCpuArray<u64, 2> = PerCpuArray::new();
/// The beginning of an expected frame, and a mask of the bits that count.
#[btf_map]
static FORMS: Array<[[u64; COMPARED]; 2], 2> = Array::new();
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
    let is_test = count(ctx.data(), ctx.data_end(), |_| 1);
    if is_test { xdp_action::XDP_DROP } else { xdp_action::XDP_PASS }
}

/// The same in TC.
#[classifier]
pub fn sink_tc(ctx: TcContext) -> i32 {
    // SAFETY: it reads a field of the context.
    let size = unsafe { (*ctx.skb.skb).gso_size };
    let segments = |headers: u32| if size == 0 { 1 } else { (ctx.len() - headers).div_ceil(size) };
    if count(ctx.data(), ctx.data_end(), segments) { TC_ACT_SHOT } else { TC_ACT_UNSPEC }
}

/// Marks a complete checksum as verified, as a hypervisor's NIC would have.
#[classifier]
pub fn checksum_tc(ctx: TcContext) -> i32 {
    // SAFETY: the helper takes the program's context and a number.
    unsafe {
        if bpf_csum_level(ctx.skb.skb, BPF_CSUM_LEVEL_QUERY.into()) < 0 {
            bpf_csum_level(ctx.skb.skb, BPF_CSUM_LEVEL_INC.into());
        }
    }
    TC_ACT_UNSPEC
}

/// Sends test packets back with their MACs swapped.
#[xdp(frags)]
pub fn transmit_xdp(ctx: XdpContext) -> u32 {
    let head = head::<54>(ctx.data(), ctx.data_end());
    let Some(head) = head.filter(|head| head[48..50] == MARKER) else {
        return xdp_action::XDP_PASS;
    };
    let macs = head.as_mut_ptr().cast::<[u16; 6]>();
    // SAFETY: the head has room for the MACs.
    unsafe {
        let [a, b, c, d, e, f] = macs.read_unaligned();
        macs.write_unaligned([d, e, f, a, b, c]);
    }
    xdp_action::XDP_TX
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
///
/// * `segments` - how many it stands for, given the length of its headers.
#[inline(always)]
fn count(start: usize, end: usize, segments: impl FnOnce(u32) -> u32) -> bool {
    let (has_form, headers) = match (head::<54>(start, end), head::<104>(start, end)) {
        (Some(head), _) if head[48..50] == MARKER => (has_form(head, 0) || has_form(head, 1), 54),
        (_, Some(head)) if head[98..100] == MARKER => (has_form(head, 0) || has_form(head, 1), 104),
        _ => return false,
    };
    if let Some(arrived) = ARRIVED.get_ptr_mut((!has_form).into()) {
        // SAFETY: this CPU's value.
        unsafe { *arrived = (*arrived).wrapping_add(segments(headers).into()) };
    }
    true
}

#[inline(always)]
fn has_form<const N: usize>(head: &[u8; N], index: u32) -> bool {
    let Some([form, mask]) = FORMS.get(index) else { return false };
    // By index: the verifier cannot follow a count that comes from the difference of two pointers.
    let mut differences = 0;
    for nth in 0..COMPARED.min(N / 8) {
        let word = head[8 * nth..].first_chunk().map_or(0, |word| u64::from_ne_bytes(*word));
        differences |= (word ^ form[nth]) & mask[nth];
    }
    differences == 0
}

#[inline(always)]
fn head<const N: usize>(start: usize, end: usize) -> Option<&'static mut [u8; N]> {
    // SAFETY: the bytes lie before the packet's end.
    if start + N > end { None } else { Some(unsafe { &mut *(start as *mut [u8; N]) }) }
}
