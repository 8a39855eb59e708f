//! The end of every TC program: it acts on a verdict, or lets another program go on.

use core::{arch::asm, mem::offset_of};

use aya_ebpf::{bindings::__sk_buff, btf_maps::ProgramArray, macros::btf_map};
use shoal_datapath::{
    Action, Packet as _, Reason, Verdict,
    abi::{Counter, INGRESS_TC_INDEX, MESH_TC_INDEX, STAGES_MAX, stage_index},
    handover::StageTables as _,
    wire::{ip::ETHERTYPE_IPV6, layout::eth},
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
        Action::Stage => call(&skb, stage_index(verdict.interface, is_ipv6(&skb))),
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

/// All paths of a program meet here. The compiler may then load the packet's bounds in each of them
/// and widen them in common, which makes numbers of them to the verifier. So they are loaded here.
#[inline(always)]
fn is_ipv6(skb: &Skb) -> bool {
    let (data, end): (usize, usize);
    // SAFETY: it reads two fields of the context.
    unsafe {
        asm!(
            "{data} = *(u32 *)({skb} + {DATA})",
            "{end} = *(u32 *)({skb} + {END})",
            data = out(reg) data,
            end = lateout(reg) end,
            skb = in(reg) skb.ctx.skb.skb,
            DATA = const offset_of!(__sk_buff, data),
            END = const offset_of!(__sk_buff, data_end),
            options(readonly, nostack),
        );
    }
    // SAFETY: the field lies before the end.
    data + eth::LEN <= end
        && unsafe { *((data + eth::TYPE) as *const [u8; 2]) } == ETHERTYPE_IPV6.to_be_bytes()
}

/// Returns, and counts that, only if the program is missing.
#[inline(always)]
fn call(skb: &Skb, index: u32) {
    // SAFETY: nothing here needs to be dropped.
    unsafe { STAGES.tail_call(&skb.ctx, index) };
    Maps.count(Reason::NoStage, Counter { packets: 1, bytes: skb.length().into() });
}
