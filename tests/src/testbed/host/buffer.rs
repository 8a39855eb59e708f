//! A packet in a vector.

use std::net::SocketAddrV4;

use shoal_datapath::abi::{Address, Config};
use shoal_datapath::tunnel::outer::overhead;
use shoal_datapath::wire::ip::{Family, Ip, V4, mapped, unmapped};
use shoal_datapath::wire::protocol::Protocol;
use shoal_datapath::{Frame, MacWords, Packet, Rewritable, RouteQuery, Skb, SocketState, Tunnel};

use crate::testbed::policy::OWN_NAMESPACE;
use crate::testbed::world::{INTERFACE, mac_words};
use crate::testbed::{Case, Context, Hook};

/// Bytes in the first part of a packet of several pages, in XDP's test runs on x86.
pub const FIRST_PART: u32 = 3520;

/// Bytes of each segment of a packet that stands for several.
pub const SEGMENT: u32 = 8;

/// A packet in memory, in whatever hook.
pub(super) struct Buffer {
    pub(super) bytes: Vec<u8>,
    pub(super) hook: Hook,
    pub(super) context: Context,
    pub(super) claimed: bool,
    pub(super) decap_refused: bool,
    pub(super) leaves: Option<Tunnel>,
}

impl Buffer {
    pub(super) fn of(case: &Case) -> Self {
        Self::new(case.packet.clone(), case.hook, case.context)
    }

    pub(super) const fn new(bytes: Vec<u8>, hook: Hook, context: Context) -> Self {
        Self { bytes, hook, context, claimed: false, decap_refused: false, leaves: None }
    }

    /// Replaces words under a checksum the way that the kernel does: on the inverted sum, with
    /// one exception for UDP.
    ///
    /// * `difference` - new words and inverted old ones, summed up as they lie in memory.
    fn replace_sum<F: Family>(&mut self, protocol: Protocol, difference: u64) -> bool {
        let at = F::checksum_at(protocol);
        let Some(field) = self.bytes.get_mut(at..at + 2) else {
            return false;
        };
        let old = u16::from_ne_bytes([field[0], field[1]]);
        if protocol == Protocol::Udp && old == 0 {
            return true;
        }
        let mut sum = u64::from(!old) + difference;
        while sum > 0xffff {
            sum = (sum & 0xffff) + (sum >> 16);
        }
        let new = match !u16::try_from(sum).expect("folded") {
            0 if protocol == Protocol::Udp => 0xffff,
            new => new,
        };
        field.copy_from_slice(&new.to_ne_bytes());
        true
    }
}

impl Packet for Buffer {
    fn bytes<const N: usize>(&self, at: usize) -> Option<&[u8; N]> {
        self.bytes.get(at..)?.first_chunk()
    }

    fn bytes_mut<const N: usize>(&mut self, at: usize) -> Option<&mut [u8; N]> {
        self.bytes.get_mut(at..)?.first_chunk_mut()
    }

    fn holds(&self, bytes: u32) -> bool {
        self.bytes.len() >= bytes as usize
    }

    fn length(&self) -> u32 {
        let all = u32::try_from(self.bytes.len()).expect("a packet's length");
        if self.hook == Hook::IngressXdp { all.min(FIRST_PART) } else { all }
    }

    fn interface(&self) -> u32 {
        INTERFACE
    }
}

impl Frame for Buffer {
    fn grow(&mut self, bytes: u32) -> bool {
        if self.context.no_headroom {
            return false;
        }
        let room = vec![0xa5; bytes as usize];
        self.bytes.splice(0..0, room);
        true
    }

    fn shrink(&mut self, bytes: u32) -> bool {
        self.bytes.drain(..bytes as usize);
        true
    }

    fn set_length(&mut self, bytes: u32) -> bool {
        self.bytes.resize(bytes as usize, 0);
        true
    }

    fn next_hop(&self, _from: u32, _way: &RouteQuery) -> Option<[u32; 3]> {
        self.context.next_hop.map(mac_words)
    }

    fn nic(&self) -> u32 {
        INTERFACE
    }

    fn note_tagged(&self, _macs: [MacWords; 2], _node: u16) {}
}

impl Rewritable for Buffer {
    fn change_family(&mut self, ethertype: u16) -> bool {
        let (removed, added) = if ethertype == V4::ETHERTYPE { (20, 0) } else { (0, 20) };
        self.bytes.splice(14..14 + removed, vec![0; added]);
        true
    }

    fn word(&self, at: u32) -> u32 {
        let bytes = self.bytes.get(at as usize..).and_then(<[u8]>::first_chunk);
        bytes.map_or(u32::MAX, |bytes| u32::from_be_bytes(*bytes))
    }

    fn reach(&mut self, _bytes: u32) {}

    fn store<const N: usize>(&mut self, at: u32, bytes: &[u8; N]) -> bool {
        let place = self.bytes.get_mut(at as usize..at as usize + N);
        place.map(|place| place.copy_from_slice(bytes)).is_some()
    }

    fn replace_address_sum<F: Family>(&mut self, protocol: Protocol, difference: u32) -> bool {
        self.replace_sum::<F>(protocol, difference.into())
    }

    fn replace_port_sum<F: Family>(&mut self, protocol: Protocol, from: u32, to: u32) -> bool {
        let (from, to) = (from.to_be(), to.to_be());
        self.replace_sum::<F>(protocol, u64::from(!from) + u64::from(to))
    }

    fn add_to_packet_sum(&mut self, _difference: u32) {}
}

impl Skb for Buffer {
    fn segments(&self) -> u32 {
        self.context.segments.max(1)
    }

    fn is_for_this_host(&self) -> bool {
        !self.context.other_host
    }

    fn vlan(&self) -> Option<u16> {
        self.context.vlan
    }

    fn claim(&mut self) {
        self.claimed = true;
    }

    fn mark_verified(&mut self, node: u16) {
        self.context.verified = node;
    }

    fn verified_node(&self) -> u16 {
        self.context.verified
    }

    fn tunnel(&self) -> Option<Tunnel> {
        let (vni, from) = self.context.tunnel?;
        Some(Tunnel { remote: mapped(from.octets()), vni })
    }

    fn set_tunnel(&mut self, vni: u32, remote: &Address, _local: &Address) -> bool {
        self.leaves = Some(Tunnel { vni, remote: *remote });
        true
    }

    fn is_decapsulated(&self) -> bool {
        self.context.decapsulated
    }

    fn note_tagged(&mut self, _tunnel: &Tunnel) {}

    fn note_untagged(&mut self, tunnel: &Tunnel) {
        self.leaves = Some(*tunnel);
    }

    fn is_untagged(&self) -> bool {
        self.context.untagged
    }

    fn set_hash(&mut self, _hash: u32) {}

    fn neighbour(&self, _from: u32, _way: &RouteQuery, _interface: u32) -> Option<[u32; 3]> {
        None
    }

    fn push_outer<O: Family>(&mut self, vni: u32, remote: &Address) -> bool {
        // In a test run the kernel takes what stands for several packets for something else than
        // TCP.
        if self.context.segments > 0 {
            return false;
        }
        self.bytes.splice(14..14, vec![0xa5; overhead::<O>() as usize]);
        self.leaves = Some(Tunnel { vni, remote: *remote });
        true
    }

    fn pop_outer<O: Family>(&mut self, tunnel: &Tunnel, _ethertype: u16) -> bool {
        // As above.
        if self.context.segments > 0 {
            self.decap_refused = true;
            return false;
        }
        self.bytes.drain(14..14 + overhead::<O>() as usize);
        self.leaves = Some(*tunnel);
        true
    }

    fn note_departure(&mut self, vni: u32, remote: u32) {
        self.leaves = (vni != 0).then(|| Tunnel { vni, remote: mapped(remote.to_be_bytes()) });
    }

    fn noted_departure(&self) -> (u32, u32) {
        let noted = self.leaves.expect("the hook has noted it");
        (noted.vni, u32::from_be_bytes(unmapped(&noted.remote)))
    }

    fn push_for_wireguard(&mut self, _ethertype: u16) -> bool {
        self.leaves.is_some_and(|noted| self.push_outer::<V4>(noted.vni, &noted.remote))
    }

    fn pop_decrypted(&mut self, tunnel: &Tunnel, ethertype: u16) -> bool {
        self.pop_outer::<V4>(tunnel, ethertype)
    }

    fn is_decrypted(&self) -> bool {
        self.context.decrypted
    }

    fn segment_size(&self) -> u32 {
        if self.context.segments > 0 { SEGMENT } else { 0 }
    }

    fn reply_route<F: Family>(&self, _from: u32) -> u32 {
        self.context.route
    }

    fn egress_route<F: Family>(&self, _from: u32) -> u32 {
        self.context.route
    }

    fn route_to(&self, _destination: &Address, _from: u32) -> u32 {
        self.context.route
    }

    fn tunnel_route(&self, _node: &Address, _config: &Config) -> u32 {
        self.context.route
    }

    fn push_ethernet(&mut self) -> bool {
        self.bytes.splice(0..0, [0; 14]);
        true
    }

    fn resize(&mut self, bytes: u32) -> bool {
        if self.context.fixed_size {
            return false;
        }
        self.bytes.resize(bytes as usize, 0);
        true
    }

    fn has_tcp_socket<F: Family>(&self) -> bool {
        F::parse(self).is_ok_and(|ip| self.context.listener == Some(ip.destination_port))
    }

    fn has_socket_in<F: Family>(&self, namespace: i32, ip: &Ip<F>, state: SocketState) -> bool {
        let ends = [(ip.source, ip.source_port), (ip.destination, ip.destination_port)]
            .map(|(address, port)| SocketAddrV4::new(unmapped(&F::wide(address)).into(), port));
        let found =
            if self.context.connection.is_some_and(|it| it == ends || it == [ends[1], ends[0]]) {
                Some(SocketState::Established)
            } else {
                (self.context.listener == Some(ip.destination_port))
                    .then_some(SocketState::Listening)
            };
        namespace == OWN_NAMESPACE && found == Some(state)
    }
}
