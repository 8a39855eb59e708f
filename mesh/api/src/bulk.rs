//! The sizes with which archives and the streams of commands are copied.

/// The bytes that one system call, message or HTTP/2 frame carries. Larger pieces save little, and
/// no longer fit in a core's cache.
pub const PIECE_BYTES: usize = 256 << 10;
/// The HTTP/2 window of a tunnel. It allows 1.3 Gbit/s at a round-trip time of 100 ms.
pub const WINDOW_BYTES: u32 = 16 << 20;
/// [`PIECE_BYTES`], as HTTP/2 settings take it.
pub const FRAME_BYTES: u32 = 256 << 10;
