//! The parser of TCP options, as a global function. The verifier checks it once, and lets it read
//! misaligned words, which it refuses on a caller's own stack.

use shoal_datapath::wire::options::Options;

/// See [`Options::parse`].
#[inline(always)]
pub fn parse(options: &mut Options) {
    // SAFETY: it is a reference.
    unsafe { parse_options(options) };
}

/// # Safety
/// `options` is a reference or null.
#[unsafe(no_mangle)]
#[inline(never)]
unsafe extern "C" fn parse_options(options: *mut Options) -> bool {
    // SAFETY: as the caller promises.
    unsafe { options.as_mut() }.map(Options::parse).is_some()
}
