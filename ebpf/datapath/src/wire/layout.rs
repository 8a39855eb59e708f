//! Offsets of header fields, each from the start of its header, and values of those fields.

/// Where the IP header begins in a frame.
pub const IP: usize = eth::LEN;

/// Ethernet, without a VLAN tag.
pub mod eth {
    /// Destination MAC.
    pub const DESTINATION: usize = 0;
    /// Source MAC.
    pub const SOURCE: usize = 6;
    /// Ethertype.
    pub const TYPE: usize = 12;
    /// Header length.
    pub const LEN: usize = 14;
    /// The same, for packet lengths.
    pub const BYTES: u32 = 14;
}

/// IPv4 (RFC 791).
pub mod ipv4 {
    /// Version and header length.
    pub const VERSION: usize = 0;
    /// DSCP and ECN.
    pub const TOS: usize = 1;
    /// Total length.
    pub const LENGTH: usize = 2;
    /// Identification.
    pub const ID: usize = 4;
    /// Flags and fragment offset.
    pub const FRAGMENT: usize = 6;
    /// Time to live.
    pub const TTL: usize = 8;
    /// Protocol.
    pub const PROTOCOL: usize = 9;
    /// Header checksum.
    pub const CHECKSUM: usize = 10;
    /// Source address.
    pub const SOURCE: usize = 12;
    /// Destination address.
    pub const DESTINATION: usize = 16;
    /// Header length without options.
    pub const LEN: usize = 20;
    /// [`VERSION`] of such a header.
    pub const NO_OPTIONS: u8 = 0x45;
    /// The offset in [`FRAGMENT`].
    pub const OFFSET_BITS: u16 = 0x1fff;
    /// The offset and "more fragments".
    pub const FRAGMENT_BITS: u16 = 0x3fff;
}

/// IPv6 (RFC 8200).
pub mod ipv6 {
    /// Version, and the upper half of the traffic class.
    pub const VERSION: usize = 0;
    /// Its lower half, which ends in ECN.
    pub const CLASS: usize = 1;
    /// Payload length.
    pub const LENGTH: usize = 4;
    /// Next header.
    pub const NEXT_HEADER: usize = 6;
    /// Hop limit.
    pub const HOP_LIMIT: usize = 7;
    /// Source address.
    pub const SOURCE: usize = 8;
    /// Destination address.
    pub const DESTINATION: usize = 24;
    /// Header length.
    pub const LEN: usize = 40;
    /// [`NEXT_HEADER`]: hop-by-hop options.
    pub const HOP_BY_HOP: u8 = 0;
    /// [`NEXT_HEADER`]: routing.
    pub const ROUTING: u8 = 43;
    /// [`NEXT_HEADER`]: fragment.
    pub const FRAGMENT: u8 = 44;
    /// [`NEXT_HEADER`]: destination options.
    pub const OPTIONS: u8 = 60;
}

/// IPv6's fragment header.
pub mod fragment {
    /// Next header.
    pub const NEXT_HEADER: usize = 0;
    /// Fragment offset, above three flags.
    pub const OFFSET: usize = 2;
    /// Identification.
    pub const ID: usize = 4;
    /// Header length.
    pub const LEN: usize = 8;
}

/// The start of a TCP or UDP header.
pub mod ports {
    /// Source port.
    pub const SOURCE: usize = 0;
    /// Destination port.
    pub const DESTINATION: usize = 2;
    /// Length of both.
    pub const LEN: usize = 4;
}

/// TCP (RFC 9293).
pub mod tcp {
    /// Sequence number.
    pub const SEQUENCE: usize = 4;
    /// Acknowledgement number.
    pub const ACKNOWLEDGED: usize = 8;
    /// Header length in words, in the upper four bits.
    pub const DATA_OFFSET: usize = 12;
    /// Flags.
    pub const FLAGS: usize = 13;
    /// Window.
    pub const WINDOW: usize = 14;
    /// Checksum.
    pub const CHECKSUM: usize = 16;
    /// Header length without options.
    pub const LEN: usize = 20;
}

/// UDP (RFC 768).
pub mod udp {
    /// Length of header and payload.
    pub const LENGTH: usize = 4;
    /// Checksum.
    pub const CHECKSUM: usize = 6;
    /// Header length.
    pub const LEN: usize = 8;
}

/// ICMP and ICMPv6.
pub mod icmp {
    /// Type.
    pub const TYPE: usize = 0;
    /// Code.
    pub const CODE: usize = 1;
    /// Checksum.
    pub const CHECKSUM: usize = 2;
    /// An echo's identifier, or an error's MTU.
    pub const REST: usize = 4;
    /// Header length.
    pub const LEN: usize = 8;
}

/// VXLAN (RFC 7348), from the start of its UDP header.
pub mod vxlan {
    /// Flags.
    pub const FLAGS: usize = 8;
    /// VNI, above a reserved byte.
    pub const VNI: usize = 12;
    /// The inner Ethernet header.
    pub const FRAME: usize = 16;
    /// Length up to the inner IP header.
    pub const LEN: usize = 30;
    /// [`FLAGS`] with a valid VNI and no extension.
    pub const VALID: u32 = 0x0800_0000;
}
