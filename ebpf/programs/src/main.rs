//! The datapath's programs, one per hook and stage: each binds a decision of `shoal-datapath` to
//! the kernel's packet and the maps, and acts on the verdict. No decision is made here.
//!
//! A stage finds the headers readable, and ends the trace that its hook began.
#![no_std]
#![no_main]
#![feature(asm_experimental_arch)]

mod maps;
mod next_hops;
#[cfg_attr(not(feature = "traced"), path = "untraced/notes.rs")]
mod notes;
mod opaque;
mod panic;
mod routes;
mod skb;
mod stages;
#[cfg_attr(not(feature = "traced"), path = "untraced/trace.rs")]
mod trace;
mod xdp;

use aya_ebpf::{
    macros::{classifier, xdp},
    programs::{TcContext, XdpContext},
};
use maps::Maps;
use shoal_datapath::{Action, abi::Stage, trace::Hook};

/// Read by the kernel: which helpers the programs may call.
#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";

/// XDP at the uplink. `frags`: packets of more than one page pass where the MTU allows them.
#[xdp(frags)]
pub fn ingress_xdp(ctx: XdpContext) -> u32 {
    let mut frame = xdp::Frame::new(ctx);
    trace::begin(Hook::IngressXdp, &frame);
    let answer = xdp::act(shoal_datapath::ingress_xdp(&mut frame, &Maps));
    trace::end(&frame);
    answer
}

/// TC ingress at the uplink.
#[classifier]
#[inline(always)] // a function's frame more would take from the stack
pub fn ingress_tc(ctx: TcContext) -> i32 {
    let mut skb = skb::Skb::new(ctx);
    trace::begin(Hook::IngressTc, &skb);
    let verdict = shoal_datapath::ingress_tc(&mut skb, &Maps);
    stages::offer(&skb, verdict, Stage::Begin);
    stages::offer(&skb, verdict, Stage::Answer);
    stages::offer(&skb, verdict, Stage::Reject);
    stages::offer(&skb, verdict, Stage::Encrypt);
    let answer = skb.act(verdict);
    trace::end(&skb);
    // The test bed looks at what was decapsulated.
    if matches!(verdict.action, Action::Inside) && skb::TEST.load() != 1 {
        stages::go_on(&skb, Stage::Mesh);
    }
    answer
}

/// TC ingress at the VXLAN device, and what `ingress_tc` took out of a tunnel itself.
#[classifier]
#[inline(always)] // a function's frame more would take from the stack
pub fn mesh_tc(ctx: TcContext) -> i32 {
    let mut skb = skb::Skb::new(ctx);
    trace::begin(Hook::MeshTc, &skb);
    let verdict = shoal_datapath::mesh_tc(&mut skb, &Maps);
    stages::offer(&skb, verdict, Stage::Begin);
    stages::offer(&skb, verdict, Stage::Direct);
    let answer = skb.act(next_hops::shorten(&skb, verdict));
    trace::end(&skb);
    answer
}

/// TC ingress at the host's side of a task's veth on the ingress network.
#[classifier]
#[inline(always)] // a function's frame more would take from the stack
pub fn task_tc(ctx: TcContext) -> i32 {
    let mut skb = skb::Skb::new(ctx);
    trace::begin(Hook::TaskTc, &skb);
    let verdict = shoal_datapath::task_tc(&mut skb, &Maps);
    stages::offer(&skb, verdict, Stage::Egress);
    stages::offer(&skb, verdict, Stage::Encrypt);
    let answer = skb.act(verdict);
    trace::end(&skb);
    answer
}

/// TC ingress at the host's side of a task's veth on an overlay network.
#[classifier]
#[inline(always)] // a function's frame more would take from the stack
pub fn overlay_tc(ctx: TcContext) -> i32 {
    let mut skb = skb::Skb::new(ctx);
    trace::begin(Hook::OverlayTc, &skb);
    let verdict = shoal_datapath::overlay_tc(&mut skb, &Maps);
    stages::offer(&skb, verdict, Stage::Begin);
    stages::offer(&skb, verdict, Stage::Direct);
    stages::offer(&skb, verdict, Stage::Reject);
    stages::offer(&skb, verdict, Stage::Encrypt);
    let answer = skb.act(verdict);
    trace::end(&skb);
    answer
}

/// TC ingress at the host's loopback.
#[classifier]
#[inline(always)] // a function's frame more would take from the stack
pub fn host_tc(ctx: TcContext) -> i32 {
    let mut skb = skb::Skb::new(ctx);
    trace::begin(Hook::HostTc, &skb);
    let verdict = shoal_datapath::host_tc(&mut skb, &Maps);
    stages::offer(&skb, verdict, Stage::Reject);
    stages::offer(&skb, verdict, Stage::Begin);
    stages::offer(&skb, verdict, Stage::Answer);
    stages::offer(&skb, verdict, Stage::Encrypt);
    let answer = skb.act(verdict);
    trace::end(&skb);
    answer
}

/// TC ingress at the loopback of a task that has a name server.
#[classifier]
pub fn names_tc(ctx: TcContext) -> i32 {
    let mut skb = skb::Skb::new(ctx);
    let verdict = shoal_datapath::names_tc(&mut skb);
    skb.act(verdict)
}

/// The stage for what the node answers itself.
#[classifier]
#[inline(always)] // a function's frame more would take from the stack
pub fn answer_tc(ctx: TcContext) -> i32 {
    let mut skb = skb::Skb { ctx };
    let verdict = shoal_datapath::answer_tc(&mut skb, &Maps);
    let answer = skb.act(verdict);
    trace::end(&skb);
    answer
}

/// The stage for requests that need a search.
#[classifier]
#[inline(always)] // a function's frame more would take from the stack
pub fn begin_tc(ctx: TcContext) -> i32 {
    let mut skb = skb::Skb { ctx };
    let verdict = shoal_datapath::begin_tc(&mut skb, &Maps);
    stages::offer(&skb, verdict, Stage::Affinity);
    stages::offer(&skb, verdict, Stage::Encrypt);
    let answer = skb.act(verdict);
    trace::end(&skb);
    answer
}

/// The stage for new flows of services with session affinity.
#[classifier]
#[inline(always)] // a function's frame more would take from the stack
pub fn affinity_tc(ctx: TcContext) -> i32 {
    let mut skb = skb::Skb { ctx };
    let verdict = shoal_datapath::affinity_tc(&mut skb, &Maps);
    stages::offer(&skb, verdict, Stage::Begin);
    stages::offer(&skb, verdict, Stage::Encrypt);
    let answer = skb.act(verdict);
    trace::end(&skb);
    answer
}

/// The stage for tasks' new egress flows.
#[classifier]
#[inline(always)] // a function's frame more would take from the stack
pub fn egress_tc(ctx: TcContext) -> i32 {
    let mut skb = skb::Skb { ctx };
    let verdict = shoal_datapath::egress_tc(&mut skb, &Maps);
    stages::offer(&skb, verdict, Stage::Reject);
    let answer = skb.act(verdict);
    trace::end(&skb);
    answer
}

/// The stage that tells a sender why its packet goes no further.
#[classifier]
#[inline(always)] // a function's frame more would take from the stack
pub fn reject_tc(ctx: TcContext) -> i32 {
    let mut skb = skb::Skb { ctx };
    let verdict = shoal_datapath::reject_tc(&mut skb, &Maps);
    let answer = skb.act(verdict);
    trace::end(&skb);
    answer
}

/// The stage for new flows to tasks' own addresses.
#[classifier]
#[inline(always)] // a function's frame more would take from the stack
pub fn direct_tc(ctx: TcContext) -> i32 {
    let mut skb = skb::Skb { ctx };
    let verdict = shoal_datapath::direct_tc(&mut skb, &Maps);
    let answer = skb.act(verdict);
    trace::end(&skb);
    answer
}

/// TC ingress at an uplink without Ethernet headers.
#[classifier]
#[inline(always)] // a function's frame more would take from the stack
pub fn l3_tc(ctx: TcContext) -> i32 {
    let mut skb = skb::Skb::new(ctx);
    let verdict = shoal_datapath::l3_tc(&mut skb, &Maps);
    stages::offer(&skb, verdict, Stage::Uplink);
    skb.act(verdict)
}

/// The stage for what goes into WireGuard.
#[classifier]
#[inline(always)] // a function's frame more would take from the stack
pub fn encrypt_tc(ctx: TcContext) -> i32 {
    let mut skb = skb::Skb { ctx };
    let verdict = shoal_datapath::encrypt_tc(&mut skb, &Maps);
    stages::offer(&skb, verdict, Stage::Reject);
    let answer = skb.act(verdict);
    trace::end(&skb);
    answer
}

/// TC ingress at a WireGuard device.
#[classifier]
#[inline(always)] // a function's frame more would take from the stack
pub fn decrypted_tc(ctx: TcContext) -> i32 {
    let mut skb = skb::Skb::framed(ctx);
    trace::begin(Hook::DecryptedTc, &skb);
    let verdict = shoal_datapath::decrypted_tc(&mut skb, &Maps);
    let answer = skb.act(verdict);
    trace::end(&skb);
    if matches!(verdict.action, Action::Inside) && skb::TEST.load() != 1 {
        stages::go_on(&skb, Stage::Mesh);
    }
    answer
}
