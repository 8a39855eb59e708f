//! The end of every TC program: it acts on a verdict, or lets another program go on.

use aya_ebpf::{btf_maps::ProgramArray, macros::btf_map};
use shoal_datapath::{
    Action, Packet as _, Reason, Verdict,
    abi::{Counter, INGRESS_TC_INDEX, MESH_TC_INDEX, STAGES_MAX, stage_index},
    handover::StageTables as _,
    wire::{ip::ETHERTYPE_IPV6, packet::ethertype},
};

use crate::{
    maps::Maps,
    skb::{Skb, TEST},
    trace,
};

#[btf_map]
static STAGES: ProgramArray<STAGES_MAX> = ProgramArray::new();

/// Carries a verdict out, and returns TC's.
#[inline(always)]
pub fn finish(mut skb: Skb, verdict: Verdict) -> i32 {
    match verdict.action {
        Action::Stage => {
            call(&skb, stage_index(verdict.interface, ethertype(&skb) == ETHERTYPE_IPV6))
        }
        Action::Framed => call(&skb, INGRESS_TC_INDEX),
        _ => {}
    }
    let answer = skb.act(verdict);
    trace::end(&skb);
    // The test bed looks at what was decapsulated.
    if verdict.action == Action::Inside && TEST.load() != 1 {
        // With a constant index, the kernel makes a direct jump of it.
        call(&skb, MESH_TC_INDEX);
    }
    answer
}

/// Returns, and counts that, only if the program is missing.
#[inline(always)]
fn call(skb: &Skb, index: u32) {
    // SAFETY: nothing here needs to be dropped.
    unsafe { STAGES.tail_call(&skb.ctx, index) };
    Maps.count(Reason::NoStage, Counter { packets: 1, bytes: skb.length().into() });
}
