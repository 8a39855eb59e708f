//! The tunnel key, by which programs and the kernel's VXLAN device exchange the outer headers.

use core::mem::offset_of;

use aya_ebpf::{
    bindings::{
        BPF_F_TUNINFO_IPV6, BPF_F_ZERO_CSUM_TX, bpf_func_id::BPF_FUNC_skb_set_tunnel_key,
        bpf_tunnel_key,
    },
    helpers::{bpf_skb_get_tunnel_key, bpf_skb_set_tunnel_key},
};
use shoal_datapath::{
    Tunnel,
    abi::Address,
    wire::ip::{is_mapped, mapped, unmapped},
};

use super::is_done;
use crate::socket_buffer::Skb;
use crate::{opaque::opaque_ref, routes::words};

/// `struct bpf_tunnel_key` from `vni` on. The padding aligns the other fields, which the compiler
/// writes in words: the verifier refuses misaligned ones on the stack.
#[repr(C)]
#[derive(Default)]
struct TunnelKey {
    pad: u32,
    vni: u32,
    remote: [u64; 2],
    tos_ttl_label: u64,
    local: [u64; 2],
}

impl TunnelKey {
    const SIZE: u32 = size_of::<bpf_tunnel_key>() as u32;

    #[inline(always)]
    fn as_mut_ptr(&mut self) -> *mut bpf_tunnel_key {
        const { assert!(offset_of!(Self, vni) + Self::SIZE as usize == size_of::<Self>()) };
        (&raw mut *self).wrapping_byte_add(offset_of!(Self, vni)).cast()
    }
}

impl Skb {
    #[inline(always)]
    pub(super) fn tunnel_key(&self) -> Option<Tunnel> {
        let mut key = TunnelKey::default();
        // SAFETY: the helper writes at most the size that it is told.
        let mut get = |flags| unsafe {
            bpf_skb_get_tunnel_key(self.skb(), key.as_mut_ptr(), TunnelKey::SIZE, flags) == 0
        };
        // It answers only for tunnels of the family that it is asked for.
        let remote = if get(0) {
            mapped((key.remote[0] as u32).to_be_bytes())
        } else if get(BPF_F_TUNINFO_IPV6.into()) && key.remote[0] != 0 {
            (u128::from(key.remote[1]) << 64 | u128::from(key.remote[0])).to_le_bytes()
        } else {
            // An IPv4-mapped source would pass for that IPv4 node, around IPv4's firewall.
            return None;
        };
        Some(Tunnel { vni: key.vni, remote })
    }

    #[inline(never)] // the key takes 48 bytes of stack
    pub(super) fn set_tunnel_key(mut self, vni: u32, node: &Address, local: &Address) -> bool {
        // Or the compiler passes the addresses by value, in more registers than BPF has.
        let (node, local) = (opaque_ref(node), opaque_ref(local));
        let remote = self.note_tunnel(vni, node);
        // IPv6 has no header checksum, and firewalls drop its datagrams without one of their own.
        let (remote, local, flags) = if is_mapped(local) {
            (
                [remote.into(), 0],
                [u32::from_be_bytes(unmapped(local)).into(), 0],
                BPF_F_ZERO_CSUM_TX,
            )
        } else {
            (words(node), words(local), BPF_F_TUNINFO_IPV6)
        };
        let mut key = TunnelKey { pad: 0, vni, remote, tos_ttl_label: 64 << 8, local };
        // SAFETY: the helper reads at most the size that it is told.
        let rc = unsafe {
            bpf_skb_set_tunnel_key(self.skb(), key.as_mut_ptr(), TunnelKey::SIZE, flags.into())
        };
        is_done(BPF_FUNC_skb_set_tunnel_key, rc)
    }
}
