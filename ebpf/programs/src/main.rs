//! The entry points of the datapath's hooks and stages. Each binds a function of `shoal-datapath`
//! to the kernel's packet and the maps, and acts on its verdict. No decision is made here.
#![no_std]
#![no_main]
#![feature(asm_experimental_arch)]

mod atomic;
mod clock;
mod ipsec;
mod maps;
#[cfg_attr(not(feature = "traced"), path = "untraced/notes.rs")]
mod notes;
mod opaque;
mod panic;
mod routes;
mod skb;
mod socket_buffer;
mod tail_calls;
mod tcp_options;
#[cfg_attr(not(feature = "traced"), path = "untraced/trace.rs")]
mod trace;
mod xdp;

use aya_ebpf::{
    bindings::{TC_ACT_SHOT, TC_ACT_UNSPEC},
    macros::{classifier, xdp},
    programs::{TcContext, XdpContext},
};
use maps::Maps;
use shoal_datapath::{
    Verdict,
    trace::Hook,
    wire::ip::{V4, V6},
    with_stages,
};
use skb::Skb;
use tail_calls::finish;

/// Read by the kernel: which helpers the programs may call.
#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";

/// XDP at the uplink. `frags`: packets of more than one page pass where the MTU allows them.
#[xdp(frags)]
#[inline(always)]
pub fn ingress_xdp(ctx: XdpContext) -> u32 {
    let mut frame = xdp::Frame::new(ctx);
    trace::begin(Hook::IngressXdp, &frame);
    let verdict = shoal_datapath::ingress_xdp(&mut frame, &Maps);
    let answer = xdp::act(&frame, verdict);
    trace::end(&frame);
    answer
}

/// Declares the stages of that hook.
macro_rules! xdp_stages {
    ($($name:ident),+) => {$(
        #[xdp(frags)]
        #[inline(always)]
        pub fn $name(ctx: XdpContext) -> u32 {
            let mut frame = xdp::Frame::new(ctx);
            let verdict = shoal_datapath::$name(&mut frame, &Maps);
            let answer = xdp::act(&frame, verdict);
            trace::end(&frame);
            answer
        }
    )+};
}

xdp_stages!(general_xdp, cookie_xdp, to_server_xdp, from_server_xdp);

/// TC at the loopback of a task that has a name server. It uses no map.
#[classifier]
pub fn names_tc(ctx: TcContext) -> i32 {
    let mut skb = Skb::new(ctx);
    let verdict = shoal_datapath::names_tc(&mut skb);
    skb.act(verdict)
}

/// TC at an uplink's egress, while the host has IPsec policies.
#[classifier]
pub fn ipsec_tc(ctx: TcContext) -> i32 {
    let verdict = shoal_datapath::ipsec::ipsec_tc(&ipsec::Egress(&ctx), &Maps);
    if verdict == Verdict::DROP { TC_ACT_SHOT } else { TC_ACT_UNSPEC }
}

/// Declares TC hooks: each with the function that prepares its packet, and its name in traces.
macro_rules! hooks {
    ($($name:ident: $prepare:path $(, $traced:path)?;)+) => {$(
        #[classifier]
        #[inline(always)] // one more frame would take from the stack
        pub fn $name(ctx: TcContext) -> i32 {
            let mut skb = $prepare(ctx);
            $(trace::begin($traced, &skb);)?
            let verdict = shoal_datapath::$name(&mut skb, &Maps);
            finish(skb, verdict)
        }
    )+};
}

hooks! {
    ingress_tc: Skb::new, Hook::IngressTc;
    mesh_tc: Skb::new, Hook::MeshTc;
    task_tc: Skb::new, Hook::TaskTc;
    overlay_tc: Skb::new, Hook::OverlayTc;
    host_tc: Skb::new, Hook::HostTc;
    decrypted_tc: Skb::framed, Hook::DecryptedTc;
    l3_tc: Skb::new;
}

/// Declares the stages. Each finds the headers readable, and ends the trace that its hook began.
macro_rules! stages {
    (@program $name:ident, $stage:ident, $family:ty) => {
        #[classifier]
        #[inline(always)] // as above
        pub fn $name(ctx: TcContext) -> i32 {
            let mut skb = Skb { ctx };
            let verdict = shoal_datapath::stages::$stage::run::<$family, _, _>(&mut skb, &Maps);
            finish(skb, verdict)
        }
    };
    ($($(#[$doc:meta])+ $stage:ident: $module:ident, $v4:ident, $v6:ident;)+) => {$(
        stages!(@program $v4, $module, V4);
        stages!(@program $v6, $module, V6);
    )+};
}

with_stages!(stages);
