//! A packet as the kernel's stack has it, with what only the stack knows and does.

use crate::{
    abi::{Address, Config},
    wire::ip::{Family, Ip},
    wire::packet::{Packet, RouteQuery, Tunnel},
    wire::protocol::Protocol,
};

/// No interface's index.
pub const NO_ROUTE: u32 = u32::MAX;

/// The states of a TCP socket that the programs ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SocketState {
    /// It accepts connections.
    Listening,
    /// It is a connection that neither side has closed.
    Established,
}

/// What address translation needs of a packet in TC, whose checksums may not be computed yet.
pub trait Rewritable: Packet {
    /// Resizes the IP header to that of another family; false when the kernel refuses. The caller
    /// writes it.
    fn change_family(&mut self, ethertype: u16) -> bool;

    /// The four bytes at any offset, most significant first; all ones beyond the end.
    fn word(&self, at: u32) -> u32;

    /// Makes the first bytes readable, where a packet has so many; forgets nothing of it.
    fn reach(&mut self, bytes: u32);

    /// Writes bytes from an offset on; false where the packet is too short.
    fn store<const N: usize>(&mut self, at: u32, bytes: &[u8; N]) -> bool;

    /// Keeps the protocol's checksum right while an address of the pseudo header changes.
    ///
    /// A UDP checksum of zero, "none", stays zero; a computed one never becomes zero.
    ///
    /// * `difference` - see [`Family::difference`].
    fn replace_address_sum<F: Family>(&mut self, protocol: Protocol, difference: u32) -> bool;

    /// Keeps the protocol's checksum right while the ports change, source and destination in one
    /// word.
    fn replace_port_sum<F: Family>(&mut self, protocol: Protocol, from: u32, to: u32) -> bool;

    /// Adds a [difference](Family::difference) to the sum over the whole packet that the kernel
    /// may hold (`CHECKSUM_COMPLETE`).
    fn add_to_packet_sum(&mut self, difference: u32);
}

/// A packet in TC on the host, which may be of many segments.
pub trait Skb: Rewritable {
    /// Packets on the wire that this one stands for, also after [`Self::pop_outer`].
    fn segments(&self) -> u32;

    /// Whether the frame was addressed to the interface's own MAC.
    fn is_for_this_host(&self) -> bool;

    /// Number of the VLAN that the frame came tagged for; 0 where only a priority was said.
    ///
    /// The kernel takes the tag off before TC and keeps it beside the packet, so the bytes do not
    /// show it; a redirected frame carries it on.
    fn vlan(&self) -> Option<u16>;

    /// Lets the stack behind the next interface take the frame as its own.
    fn claim(&mut self);

    /// Notes that the packet came the way that leads to this node, by its number. The note stays
    /// with the packet through the host's stack and the VXLAN device.
    fn mark_verified(&mut self, node: u16);

    /// That number; 0 where no source check has passed.
    fn verified_node(&self) -> u16;

    /// The outer headers that it came in; `None` when it came in none.
    fn tunnel(&self) -> Option<Tunnel>;

    /// Chooses the outer headers that it leaves in; false when the kernel refuses.
    ///
    /// * `local` - the outer source address.
    fn set_tunnel(&mut self, vni: u32, remote: &Address, local: &Address) -> bool;

    /// Makes room for outer headers behind the frame's own, so that the kernel knows the packet for
    /// one in a tunnel; false, with nothing changed, when it refuses. The caller writes all
    /// headers.
    fn push_outer<O: Family>(&mut self, vni: u32, remote: &Address) -> bool;

    /// Takes outer headers away from behind the frame's own, and tells who goes on with the packet
    /// what they said; false, with nothing changed, when the kernel refuses.
    ///
    /// * `ethertype` - the inner packet's, which the caller writes.
    fn pop_outer<O: Family>(&mut self, tunnel: &Tunnel, ethertype: u16) -> bool;

    /// Whether it came by [`pop_outer`](Self::pop_outer), or [was tagged](Self::is_untagged).
    fn is_decapsulated(&self) -> bool;

    /// Tells a trace that the frame is about to be tagged for this tunnel.
    fn note_tagged(&mut self, tunnel: &Tunnel);

    /// Tells `mesh_tc` which tunnel a [tagged packet](crate::bypass) has bypassed.
    fn note_untagged(&mut self, tunnel: &Tunnel);

    /// Whether that was noted.
    fn is_untagged(&self) -> bool;

    /// Sets the flow hash, from which the VXLAN device derives its source port.
    fn set_hash(&mut self, hash: u32);

    /// Leaves the VNI and a word about the destination for the stage that encrypts or tags.
    fn note_departure(&mut self, vni: u32, remote: u32);

    /// What was left so.
    fn noted_departure(&self) -> (u32, u32);

    /// As [`push_outer`](Self::push_outer), for a packet that has no VXLAN device to fall back on.
    /// The kernel sends no ICMP error about it afterwards, which would quote it in the clear.
    ///
    /// * `ethertype` - the frame's.
    fn push_for_wireguard(&mut self, ethertype: u16) -> bool;

    /// As [`pop_outer`](Self::pop_outer), for a packet out of WireGuard that is not a GSO packet.
    fn pop_decrypted(&mut self, tunnel: &Tunnel, ethertype: u16) -> bool;

    /// Whether it came by [`pop_decrypted`](Self::pop_decrypted).
    fn is_decrypted(&self) -> bool;

    /// Bytes that each segment carries of a packet that stands for several; 0 of one that stands
    /// for itself.
    fn segment_size(&self) -> u32;

    /// Index of the interface that the kernel's routes lead a reply to; 0 where they name none, or
    /// can only name the default uplink.
    ///
    /// * `from` - index of the interface that the kernel takes it to come from.
    fn reply_route<F: Family>(&self, from: u32) -> u32;

    /// The same for a packet whose source address is still to be chosen; [`NO_ROUTE`] where they
    /// lead nowhere.
    fn egress_route<F: Family>(&self, from: u32) -> u32;

    /// The same for a packet to this address, of either family.
    fn route_to(&self, destination: &Address, from: u32) -> u32;

    /// As [`Self::reply_route`], for the tunnel's packets to a node.
    fn tunnel_route(&self, node: &Address, config: &Config) -> u32;

    /// A frame's first twelve bytes, if the routes lead it to a known neighbour on `interface`.
    fn neighbour(&self, from: u32, way: &RouteQuery, interface: u32) -> Option<[u32; 3]>;

    /// Puts room for an Ethernet header before a packet without one; false when the kernel refuses.
    fn push_ethernet(&mut self) -> bool;

    /// Cuts or extends the packet to so many bytes, all of them readable; false when the kernel
    /// refuses. It stands for one segment then.
    fn resize(&mut self, bytes: u32) -> bool;

    /// Whether a connection or a listener of the host would receive this TCP segment.
    fn has_tcp_socket<F: Family>(&self) -> bool;

    /// Whether the socket that would receive a TCP segment with these headers is in this state.
    ///
    /// * `namespace` - the ID by which the host knows the network namespace to look in.
    fn has_socket_in<F: Family>(&self, namespace: i32, ip: &Ip<F>, state: SocketState) -> bool;
}

/// Bytes of the IP packet, or of the longest that it stands for.
#[inline(always)]
pub(crate) fn longest<F: Family, P: Skb>(packet: &P, ip: &Ip<F>) -> u32 {
    match packet.segment_size() {
        0 => ip.length,
        size => {
            let header = match ip.protocol {
                Protocol::Tcp => F::tcp_header(packet),
                Protocol::Udp => 8,
            };
            size + header + F::HEADER
        }
    }
}
