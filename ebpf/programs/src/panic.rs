//! The panic handler, which no program may reach.
//!
//! It calls a function that does not exist. `cargo xtask build-ebpf` fails if the optimiser leaves
//! that symbol in an object.

unsafe extern "C" {
    safe fn a_panic_is_reachable() -> !;
}

#[panic_handler]
fn panic(_info: &core::panic::PanicInfo<'_>) -> ! {
    a_panic_is_reachable()
}
