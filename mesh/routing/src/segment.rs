//! TCP segments that the daemon sends by a raw socket.

use std::net::SocketAddr;

use shoal_datapath::wire::protocol::TCP;

use crate::datagram::{checksum, ip_packet, octets};

/// One without data.
#[derive(Clone, Copy, Debug)]
pub struct Segment<'a> {
    /// Its sender.
    pub from: SocketAddr,
    /// Its receiver, of the same IP family.
    pub to: SocketAddr,
    /// Its sequence number.
    pub sequence: u32,
    /// Its acknowledgement number.
    pub acknowledged: u32,
    /// TCP's flags.
    pub flags: u8,
    /// Up to ten words of options.
    pub options: &'a [u32],
}

impl Segment<'_> {
    /// The TCP header.
    #[must_use]
    pub fn write(self) -> Vec<u8> {
        let words = self.options.iter().fold(5, |words, _| words + 1);
        let ports = u32::from(self.from.port()) << 16 | u32::from(self.to.port());
        let flags_and_window = words << 28 | u32::from(self.flags) << 16 | 0xffff;
        let header = [ports, self.sequence, self.acknowledged, flags_and_window, 0];
        let mut bytes =
            Vec::from_iter(header.iter().chain(self.options).flat_map(|it| it.to_be_bytes()));
        let summed = [octets(self.from.ip()), octets(self.to.ip()), bytes.clone()].concat();
        let sum = checksum(u32::from(TCP) + words * 4, &summed);
        bytes[16..18].copy_from_slice(&sum.to_be_bytes());
        bytes
    }

    /// The whole IP packet.
    #[must_use]
    pub fn packet(self) -> Vec<u8> {
        ip_packet(self.from.ip(), self.to.ip(), TCP, &self.write())
    }
}
