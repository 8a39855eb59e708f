//! Opcodes of classic BPF, for the filters of the daemon's raw sockets.
//!
//! `A` is the accumulator, `X` the index register, and `k` the instruction's constant.

/// `A = packet[k]`.
pub const LOAD_BYTE: u16 = 0x30;
/// The same with two bytes.
pub const LOAD_HALF_WORD: u16 = 0x28;
/// `A = packet[X + k]`, two bytes.
pub const LOAD_INDEXED_HALF_WORD: u16 = 0x48;
/// The same with four bytes.
pub const LOAD_INDEXED_WORD: u16 = 0x40;
/// `X = k`.
pub const SET_INDEX: u16 = 0x01;
/// `X` becomes the length of the IPv4 header at `k`.
pub const SET_INDEX_TO_HEADER_LENGTH: u16 = 0xb1;
/// Skips the first number of instructions if `A == k`, else the second.
pub const JUMP_IF_EQUAL: u16 = 0x15;
/// Passes the packet's first `k` bytes; 0 drops it.
pub const RETURN: u16 = 0x06;
