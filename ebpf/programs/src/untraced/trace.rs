//! No-op replacement of `trace.rs` for untraced programs.

use shoal_datapath::trace::Hook;

#[inline(always)]
pub fn begin<P>(_hook: Hook, _packet: &P) {}

#[inline(always)]
pub fn end<P>(_packet: &P) {}
