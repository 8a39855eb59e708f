//! The packet's control block, in which a program leaves notes for the next one and the test bed.

use shoal_datapath::{Action, abi::Address, wire::ip::unmapped};

use super::test_bed::TEST;
use crate::notes;
use crate::socket_buffer::Skb;

/// Words of the control block. What `ingress_tc` took out of a tunnel has VNI, remote address and
/// number of segments there.
///
/// In tests it holds these of every packet, in and out; what is redirected how, and where to, which
/// on the way in is where the routes lead; whether the frame is another host's or tagged, for
/// which VLAN, which node it was verified to be from, whether it was decrypted, and whether the
/// kernel refused to decapsulate it.
pub(super) mod note {
    pub const VNI: usize = 0;
    pub const REMOTE: usize = 1;
    pub const KIND: usize = 2;
    /// Kind of what `ingress_tc` took out of a tunnel: a number that nobody else leaves there.
    pub const INSIDE: u32 = 0x5ea1_1de5;
    /// The same for `decrypted_tc`.
    pub const DECRYPTED: u32 = INSIDE & !1;
    /// The same for a packet that was tagged.
    pub const UNTAGGED: u32 = INSIDE | 2;
    pub const SEGMENTS: usize = 3;
    pub const INTERFACE: usize = 3;
    pub const FRAME: usize = 4;
    pub const OTHER_HOST: u32 = 1;
    pub const TAGGED: u32 = 2;
    pub const DECAP_REFUSED: u32 = 4;
    pub const WAS_DECRYPTED: u32 = 8;
    pub const VERIFIED: u32 = 4;
    pub const WAS_DECAPSULATED: u32 = 1 << 19;
    pub const VLAN: u32 = 20;
}

impl Skb {
    /// Notes the tunnel that a packet is put in; gives its far end.
    #[inline(always)]
    pub(super) fn note_tunnel(&mut self, vni: u32, remote: &Address) -> u32 {
        let remote = u32::from_be_bytes(unmapped(remote));
        notes::tunnel(vni, remote);
        if TEST.load() == 1 {
            self.note(note::VNI, vni);
            self.note(note::REMOTE, remote);
        }
        remote
    }

    /// Notes where a packet was sent.
    #[inline(always)]
    pub(super) fn note_way(&mut self, action: Action, interface: u32) {
        notes::verdict(action, interface);
        if TEST.load() == 1 {
            self.note(note::KIND, action as u32);
            self.note(note::INTERFACE, interface);
        }
    }

    #[inline(always)]
    pub(super) fn noted(&self, word: usize) -> u32 {
        // SAFETY: the context is valid as long as the program runs; `word` is below five. Volatile,
        // because the verifier refuses a context's field whose offset is computed.
        unsafe { (&raw const (*self.ctx.skb.skb).cb[word]).read_volatile() }
    }

    #[inline(always)]
    pub(super) fn note(&mut self, word: usize, value: u32) {
        // SAFETY: as above.
        unsafe { (&raw mut (*self.ctx.skb.skb).cb[word]).write_volatile(value) };
    }
}
