//! Makes the test packets of numbered flows.

use std::net::{Ipv4Addr, SocketAddrV4};

use shoal_datapath::abi::Mac;
use shoal_tests::testbed::packet::{Packet, checksum, frame};

use super::PER_CLIENT;
use crate::sink::MARKER;

/// The clients' network.
pub const CLIENTS: &str = "10.128.0.0/9";
const FIRST_CLIENT: Ipv4Addr = Ipv4Addr::new(10, 128, 0, 0);
/// Bytes of the IP and TCP headers, with which a test packet ends.
const SEGMENT: usize = 40;

/// A packet whose client is yet to be filled in.
#[derive(Clone)]
pub struct Template {
    bytes: Vec<u8>,
    is_response: bool,
}

impl Template {
    /// * `wrap` - puts the frame into a tunnel, or leaves it.
    pub fn new(
        [destination, source]: [Mac; 2],
        server: SocketAddrV4,
        is_response: bool,
        wrap: impl FnOnce(Packet) -> Packet,
    ) -> Self {
        let (frame, ip, port) = (frame(destination, source), *server.ip(), server.port());
        let packet = match is_response {
            true => frame.ipv4(ip, FIRST_CLIENT).tcp(port, 0),
            false => frame.ipv4(FIRST_CLIENT, ip).tcp(0, port),
        };
        Self { bytes: wrap(packet.window(MARKER)).bytes(), is_response }
    }

    pub fn of(&self, flow: u32, flags: u8) -> Vec<u8> {
        let mut bytes = self.bytes.clone();
        let start = bytes.len() - SEGMENT;
        let ip = &mut bytes[start..];
        let (address, port) = if self.is_response { (16, 22) } else { (12, 20) };
        let client = FIRST_CLIENT.to_bits() + flow / PER_CLIENT;
        ip[address..][..4].copy_from_slice(&client.to_be_bytes());
        ip[port..][..2].copy_from_slice(&(40_000 + flow % PER_CLIENT).to_be_bytes()[2..]);
        ip[33] = flags;
        ip[36..38].fill(0);
        ip[10..12].fill(0);
        let header = checksum(&ip[..20]);
        let segment = checksum(&[&ip[12..], &[0, 6, 0, 20]].concat());
        ip[10..12].copy_from_slice(&header.to_be_bytes());
        ip[36..38].copy_from_slice(&segment.to_be_bytes());
        bytes
    }
}
