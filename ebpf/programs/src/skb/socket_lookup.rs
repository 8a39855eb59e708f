//! Lookups among the sockets of the host and of its tasks.

use aya_ebpf::helpers::{bpf_sk_release, bpf_skc_lookup_tcp};
use shoal_datapath::Packet as _;

use crate::socket_buffer::{CURRENT_NETNS, Skb};

/// The kernel's `struct bpf_sock_tuple`.
#[repr(C, align(8))]
pub(super) struct Tuple<A> {
    pub(super) ends: [A; 2],
    pub(super) ports: u32,
}

impl Skb {
    /// The state of the TCP socket that matches a tuple in a network namespace, or 0.
    #[inline(always)]
    pub(super) fn socket_state<A>(&self, namespace: i32, mut tuple: Tuple<A>) -> u32 {
        let (bytes, tuple) = (2 * size_of::<A>() as u32 + 4, (&raw mut tuple).cast());
        // SAFETY: the helper only reads the tuple, and its reference is released.
        unsafe {
            let socket = bpf_skc_lookup_tcp(self.skb().cast(), tuple, bytes, namespace as u64, 0);
            if socket.is_null() {
                return 0;
            }
            let state = (*socket).state;
            bpf_sk_release(socket.cast());
            state
        }
    }

    /// Whether a TCP socket matches the tuple of `N` bytes at this offset.
    #[inline(always)]
    pub(super) fn finds_socket<const N: usize>(&self, at: usize) -> bool {
        let Some(tuple) = self.bytes::<N>(at) else { return false };
        let tuple = tuple.as_ptr().cast_mut().cast();
        // SAFETY: the helper only reads `N` bytes of the packet, and its reference is released.
        unsafe {
            let socket = bpf_skc_lookup_tcp(self.skb().cast(), tuple, N as u32, CURRENT_NETNS, 0);
            !socket.is_null() && bpf_sk_release(socket.cast()) == 0
        }
    }
}
