//! Notes that a run of a program takes for [`trace`](crate::trace) while it decides.
//!
//! One value per CPU, since no program of ours interrupts another.

use aya_ebpf::{btf_maps::PerCpuArray, macros::btf_map};
use shoal_datapath::{
    Action, MacWords, Packet, Reason,
    trace::{Event, Leg},
    wire::ip::{Family as _, V4, V6},
    wire::layout::tcp,
};

#[btf_map]
pub static TRACE_RUN: PerCpuArray<Event, 1> = PerCpuArray::new();

/// A reason that is counted.
#[inline(always)]
pub fn reason(reason: Reason) {
    add_reason(reason.index());
}

#[inline(never)]
fn add_reason(index: u32) {
    // The compiler knows that every reason is small and would drop the mask; the verifier does not.
    // SAFETY: it is a local.
    let index = unsafe { (&raw const index).read_volatile() };
    if let Some(run) = TRACE_RUN.get_ptr_mut(0) {
        // SAFETY: this CPU's value, which nobody else writes to meanwhile; the mask keeps the
        // index.
        unsafe { (*run).reasons[(index >> 6 & 3) as usize] |= 1 << (index & 63) };
    }
}

/// The tunnel that a packet is to leave in.
#[inline(never)]
pub fn tunnel(vni: u32, remote: u32) {
    if let Some(run) = TRACE_RUN.get_ptr_mut(0) {
        // SAFETY: as above.
        unsafe { (*run).left = Leg { vni, remote } };
    }
}

/// The headers that a tag is about to replace. They stand for the packet that leaves.
#[inline(always)]
pub fn frame<P: Packet>(packet: &P) {
    let Some(run) = TRACE_RUN.get_ptr_mut(0) else { return };
    // SAFETY: as above.
    let after = unsafe { &mut (*run).after };
    if let Some(head) = packet.head::<{ V6::TRANSPORT + tcp::LEN }>() {
        after[..head.len()].copy_from_slice(head);
    } else if let Some(head) = packet.head::<{ V4::TRANSPORT + tcp::LEN }>() {
        after[..head.len()].copy_from_slice(head);
    }
}

/// The MACs of those headers, where the packet has not been given them.
#[inline(always)]
pub fn macs([to, from]: [MacWords; 2]) {
    let Some(run) = TRACE_RUN.get_ptr_mut(0) else { return };
    // SAFETY: as above.
    let after = unsafe { &mut (*run).after };
    after[..4].copy_from_slice(&to.0.to_ne_bytes());
    after[4..6].copy_from_slice(&to.1.to_ne_bytes());
    after[6..10].copy_from_slice(&from.0.to_ne_bytes());
    after[10..12].copy_from_slice(&from.1.to_ne_bytes());
}

/// What is done with the packet, and the interface that it is sent to. Where nobody says anything
/// it is passed.
#[inline(never)]
pub fn verdict(action: Action, to: u32) {
    if let Some(run) = TRACE_RUN.get_ptr_mut(0) {
        // SAFETY: as above.
        unsafe { ((*run).verdict, (*run).to) = (action as u32, to) };
    }
}

/// Notes that a helper has failed, which the daemon logs for developers.
///
/// * `helper` - its number among `BPF_FUNC_*`.
#[inline(never)]
pub fn refused(helper: u32, error: i32) {
    if let Some(run) = TRACE_RUN.get_ptr_mut(0) {
        // SAFETY: as above.
        unsafe { ((*run).failed_helper, (*run).helper_error) = (helper, error) };
    }
}
