//! Lookups among the host's sockets.

use aya_ebpf::helpers::{bpf_sk_release, bpf_skc_lookup_tcp};
use shoal_datapath::Packet as _;

use crate::socket_buffer::{CURRENT_NETNS, Skb};

impl Skb {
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
