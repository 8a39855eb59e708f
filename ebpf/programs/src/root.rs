//! The XDP program that drivers get. It calls the real one, which can then be replaced without the
//! driver: many reset their NIC when their program comes, goes or changes.
//!
//! It stays attached through upgrades, so it must work with the programs of every later release.
#![no_std]
#![no_main]

mod panic;

use aya_ebpf::{
    bindings::xdp_action::XDP_PASS,
    btf_maps::ProgramArray,
    macros::{btf_map, xdp},
    programs::XdpContext,
};

#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";

#[btf_map]
static XDP_PROGRAM: ProgramArray<1> = ProgramArray::new();

/// Passes every packet until a daemon has put its program into the array.
#[xdp(frags)]
pub fn xdp_root(ctx: XdpContext) -> u32 {
    // SAFETY: nothing here needs to be dropped.
    unsafe { XDP_PROGRAM.tail_call(&ctx, 0) };
    XDP_PASS
}
