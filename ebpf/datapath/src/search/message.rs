//! A search's [`Message`] on the wire, in the inner MACs of the packet that is searched for.
//!
//! The destination is [`PREFIX`], which no task has, and 16 bits: from the highest on, the kind
//! (2), the flags (2) and the first node (12). The source has the layout of [`InnerSource`],
//! with the message's two backends.

use crate::{
    abi::{Message, MessageKind, NODES_MAX, Request},
    wire::bytes::MacWords,
    wire::inner_source::InnerSource,
    wire::packet::{Packet, macs},
};

const PREFIX: u32 = u32::from_ne_bytes(*b"\x0eSHL");
const NODE_BITS: u32 = NODES_MAX.ilog2();
const _: () = assert!(NODE_BITS + 4 == u16::BITS);

impl Message {
    /// Whether a request's destination MAC is that of a message.
    #[inline(always)]
    pub(crate) const fn is_in(request: &Request) -> bool {
        request.mac_start == PREFIX
    }

    /// Reads the message of such a request's packet.
    #[inline(always)]
    pub(crate) fn read<P: Packet>(packet: &P) -> Option<Self> {
        let [[.., high, low], source] = macs(packet)?;
        let bits = u16::from_be_bytes([high, low]);
        let kind = match bits >> (NODE_BITS + 2) {
            0 => MessageKind::Miss,
            1 => MessageKind::Query,
            2 => MessageKind::Absent,
            _ => MessageKind::Found,
        };
        let [backend, task] = InnerSource::from_mac(&source).backends;
        let (flags, start) = ((bits >> NODE_BITS & 3) as u8, bits & ((1 << NODE_BITS) - 1));
        Some(Self { backend, task, cursor: 0, start, kind, flags })
    }

    /// Returns its destination and source MAC.
    ///
    /// * `marks` - the flow's [`INGRESS_MARKS`](crate::abi::INGRESS_MARKS).
    #[inline(always)]
    #[must_use]
    pub const fn macs(&self, marks: u8) -> [MacWords; 2] {
        let bits = ((self.kind as u16) << 2 | self.flags as u16) << NODE_BITS | self.start;
        let source = InnerSource {
            backends: [self.backend, self.task],
            may_be_elsewhere: false,
            is_relayed: true,
            ingress_marks: marks,
        };
        [(PREFIX, bits.to_be()), source.words()]
    }
}
