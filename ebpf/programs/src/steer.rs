//! The program that gives published TCP traffic to a server that listens only on its hostname.
//!
//! A task's hostname stands for its address on an overlay network, while published ports lead to
//! its address on the ingress network. This program runs inside such a task, and only there. It
//! changes no packet, so the server sees its client's address and responds as any other does.
//!
//! A SYN cannot reopen a connection in `TIME-WAIT` here. The client resets it and tries again.
#![no_std]
#![no_main]

mod panic;

use aya_ebpf::{
    Global,
    bindings::TC_ACT_UNSPEC,
    helpers::{bpf_sk_assign, bpf_sk_release, bpf_skc_lookup_tcp},
    macros::classifier,
    programs::TcContext,
};

#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";

/// The IPv4 address that the server listens on, in network order. The daemon sets it for each task.
#[unsafe(no_mangle)]
static LISTENER: Global<u32> = Global::new(0);

const ETHERNET: usize = 14;
const ETH_P_IP: u16 = 0x0800;
const TCP: u8 = 6;
/// The flag "more fragments" and the fragment offset.
const FRAGMENT: u16 = 0x3fff;
/// `BPF_F_CURRENT_NETNS`.
const CURRENT_NETNS: u64 = u64::MAX;

/// The fields as they lie in a packet without IP options, and as a socket lookup takes them. The
/// compiler copies it in words of 8 bytes, which the verifier wants aligned.
#[repr(C, align(8))]
#[derive(Clone, Copy)]
struct Tuple {
    source: u32,
    destination: u32,
    ports: u32,
}

/// The bytes of a [`Tuple`] without its padding.
const TUPLE_BYTES: u32 = 12;

/// Assigns a segment that has no socket to the listener for the same port at [`LISTENER`].
#[classifier]
pub fn steer_tc(ctx: TcContext) -> i32 {
    if let Some(tuple) = tuple(&ctx)
        && !with_socket(&ctx, tuple, false)
    {
        // Not only a SYN gets here, but also the ACK that returns a SYN cookie.
        with_socket(&ctx, Tuple { destination: LISTENER.load(), ..tuple }, true);
    }
    TC_ACT_UNSPEC
}

#[inline(always)]
fn tuple(ctx: &TcContext) -> Option<Tuple> {
    if ctx.skb.protocol() != u32::from(ETH_P_IP.to_be()) {
        return None;
    }
    // No packet with IP options is forwarded to a task.
    let is_whole_segment = ctx.load::<u8>(ETHERNET + 9).ok()? == TCP
        && ctx.load::<u8>(ETHERNET).ok()? == 0x45
        && u16::from_be(ctx.load(ETHERNET + 6).ok()?) & FRAGMENT == 0;
    if is_whole_segment { ctx.load(ETHERNET + 12).ok() } else { None }
}

/// Returns whether a socket matches the tuple, and gives it the packet if `assign` is set.
#[inline(always)]
fn with_socket(ctx: &TcContext, mut tuple: Tuple, assign: bool) -> bool {
    let (skb, size) = (ctx.skb.skb, TUPLE_BYTES);
    // SAFETY: the lookup only reads the tuple, and the reference that it returns is released.
    unsafe {
        let socket =
            bpf_skc_lookup_tcp(skb.cast(), (&raw mut tuple).cast(), size, CURRENT_NETNS, 0);
        if socket.is_null() {
            return false;
        }
        if assign {
            bpf_sk_assign(skb.cast(), socket.cast(), 0);
        }
        bpf_sk_release(socket.cast());
    }
    true
}
