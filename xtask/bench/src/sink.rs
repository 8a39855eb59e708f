//! The programs that count and drop test packets, and the form in which they expect them.

use std::net::{Ipv4Addr, SocketAddrV4};

use anyhow::{Context as _, Result};
use aya::Ebpf;
use aya::maps::{Array, PerCpuArray};
use shoal_datapath::abi::Mac;
use shoal_tests::lab::daemon::DATA_PATH_PORT;

/// The TCP window by which the sinks know test packets.
pub const MARKER: u16 = 0x5ea1;
/// Bytes of a frame that a sink compares.
const COMPARED: usize = 96;
/// Bytes that VXLAN puts before a frame.
const TUNNEL: usize = 50;

/// The header fields that a test packet must have when it leaves a node.
#[derive(Clone, Copy, Debug)]
pub struct Form {
    next_hop: Mac,
    /// The node at the other end of a VXLAN tunnel, and the VNI.
    tunnel: Option<(Ipv4Addr, u32)>,
    server: Server,
}

/// The end of the connection that is not the client.
#[derive(Clone, Copy, Debug)]
enum Server {
    Source(SocketAddrV4),
    Destination(SocketAddrV4),
}

/// Segments that the sinks have dropped.
#[derive(Clone, Copy, Debug, Default)]
pub struct Arrived {
    pub expected: u64,
    /// Those in any other form.
    pub unexpected: u64,
}

impl Form {
    pub const fn request(next_hop: Mac, destination: SocketAddrV4) -> Self {
        Self { next_hop, tunnel: None, server: Server::Destination(destination) }
    }

    pub const fn response(next_hop: Mac, source: SocketAddrV4) -> Self {
        Self { next_hop, tunnel: None, server: Server::Source(source) }
    }

    pub const fn in_vxlan(self, node: Ipv4Addr, vni: u32) -> Self {
        Self { tunnel: Some((node, vni)), ..self }
    }

    /// The bytes of such a frame, followed by a mask of those that count.
    fn pattern(self) -> [u8; 2 * COMPARED] {
        let mut pattern = [0; 2 * COMPARED];
        let mut field = |at: usize, bytes: &[u8]| {
            pattern[at..][..bytes.len()].copy_from_slice(bytes);
            pattern[COMPARED + at..][..bytes.len()].fill(0xff);
        };
        field(0, &self.next_hop);
        let frame = self.tunnel.map_or(0, |(node, vni)| {
            field(23, &[17]);
            field(30, &node.octets());
            field(36, &DATA_PATH_PORT.to_be_bytes());
            field(46, &(vni << 8).to_be_bytes());
            TUNNEL
        });
        let (server, address, port) = match self.server {
            Server::Source(server) => (server, 26, 34),
            Server::Destination(server) => (server, 30, 36),
        };
        field(frame + 23, &[6]);
        field(frame + address, &server.ip().octets());
        field(frame + port, &server.port().to_be_bytes());
        pattern
    }
}

/// Makes the sinks expect either of two forms from now on.
pub fn expect(programs: &mut Ebpf, forms: [Form; 2]) -> Result<()> {
    let mut map =
        Array::<_, [u8; 2 * COMPARED]>::try_from(programs.map_mut("FORMS").context("no map")?)?;
    (0..).zip(forms).try_for_each(|(index, form)| Ok(map.set(index, &form.pattern(), 0)?))
}

/// The totals since the programs were loaded.
pub fn arrived(programs: &Ebpf) -> Result<Arrived> {
    let map = PerCpuArray::<_, u64>::try_from(programs.map("ARRIVED").context("no map")?)?;
    let sum = |index| anyhow::Ok(map.get(&index, 0)?.iter().sum());
    Ok(Arrived { expected: sum(0)?, unexpected: sum(1)? })
}

#[cfg(test)]
mod tests {
    use shoal_tests::testbed::packet::{Packet, frame};

    use super::*;

    #[test]
    fn a_form_matches_only_its_next_hop_tunnel_and_server() {
        let (hop, node, client) = ([2; 6], Ipv4Addr::new(10, 0, 0, 2), Ipv4Addr::new(10, 9, 0, 1));
        let server = SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 1), 8080);
        let request = frame(hop, [4; 6]).ipv4(client, *server.ip()).tcp(999, 8080);
        let tunnelled = |vni| {
            let outer = frame(hop, [4; 6]).ipv4(*server.ip(), node);
            outer.udp_without_checksum(50_000, DATA_PATH_PORT).vxlan(vni, &request)
        };
        let matches = |form: Form, packet: &Packet| {
            let pattern = form.pattern();
            let (bytes, mask) = pattern.split_at(COMPARED);
            packet.bytes().iter().zip(mask).zip(bytes).all(|((it, mask), byte)| it & mask == *byte)
        };
        let plain = Form::request(hop, server);
        assert!(matches(plain, &request) && matches(plain.in_vxlan(node, 7), &tunnelled(7)));
        assert!(!matches(plain, &tunnelled(7)) && !matches(plain.in_vxlan(node, 7), &request));
        assert!(!matches(plain.in_vxlan(node, 7), &tunnelled(8)));
        assert!(!matches(Form::request([6; 6], server), &request));
        assert!(!matches(Form::response(hop, server), &request));
    }
}
