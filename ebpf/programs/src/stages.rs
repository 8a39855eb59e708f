//! Tail calls from a hook to a stage.

use aya_ebpf::{btf_maps::ProgramArray, macros::btf_map};
use shoal_datapath::{
    Packet as _, Reason, Verdict,
    abi::{Counter, Stage},
    handover::StageTables as _,
};

use crate::{maps::Maps, skb::Skb};

#[btf_map]
static STAGES: ProgramArray<{ Stage::ALL.len() }> = ProgramArray::new();

/// Lets a stage go on if the verdict names it.
#[inline(always)]
pub fn offer(skb: &Skb, verdict: Verdict, stage: Stage) {
    if verdict == Verdict::stage(stage) {
        go_on(skb, stage);
    }
}

/// Lets a stage go on with the packet. Comes back, and counts that, only where it is missing.
///
/// Only from a program's top function, and with a constant: the kernel makes a plain jump of that.
#[inline(always)]
pub fn go_on(skb: &Skb, stage: Stage) {
    // SAFETY: nothing here needs to be dropped.
    unsafe { STAGES.tail_call(&skb.ctx, stage as u32) };
    Maps.count(Reason::NoStage, Counter { packets: 1, bytes: skb.length().into() });
}
