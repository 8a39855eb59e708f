//! Node configuration and counters, as the programs see them.

use super::frontends::LEFT_TO_HOST;
use super::sizes::COUNTERS_MAX;
use super::wire::Address;

/// `CONFIG[0]`: what one node's programs must know about themselves.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Config {
    /// [`ABI_VERSION`](super::ABI_VERSION) of the daemon that made the maps.
    pub abi: u32,
    /// Interface index of the uplink; with [`SEVERAL_UPLINKS`], of the one for all that no route
    /// leads elsewhere.
    pub uplink: u32,
    /// Interface index of the VXLAN device.
    pub vxlan: u32,
    /// UDP port of the underlay's VXLAN, host order.
    pub vxlan_port: u16,
    /// This node's own number.
    pub node: u16,
    /// This node's data-path address as the host has it, so behind NAT the private one: the outer
    /// source.
    pub address: Address,
    /// The same if it is an IPv4 address that a task could respond to, else one that stands in.
    pub address4: [u8; 4],
    /// The first and the number of the source ports for tasks' flows that find their five
    /// candidates taken.
    pub spare_ports: [u16; 2],
    /// For IPv4 and IPv6, the interface of the host's default route if it is no uplink while
    /// [`Config::uplink`] has a default route too: then that one is taken. Else 0.
    pub overruled: [u32; 2],
    /// [`DIRECT_RETURN`], [`SEVERAL_UPLINKS`], [`RETURN_BY_XDP`], [`DIRECT_BY_UPLINK`],
    /// [`DECAP_GSO`], [`TUNNEL_IN_VPN`] and [`HAS_FLOATING`], or zero; and see
    /// [`Config::address_flags`].
    pub flags: u32,
    /// [`SENDS_ENCRYPTED`](super::SENDS_ENCRYPTED) and
    /// [`ACCEPTS_ONLY_ENCRYPTED`](super::ACCEPTS_ONLY_ENCRYPTED), or zero.
    pub encryption: u32,
    /// Interface index of the WireGuard device that sends; 0 while there is none.
    pub wireguard: u32,
    /// For the next daemon: a digest of what the last plan said of encryption.
    pub encryption_digest: u32,
    /// The first and the number of the VXLAN device's source ports.
    pub device_ports: [u16; 2],
    /// The TCP port of [tagged packets](crate::bypass), host order; 0 while the bypass is off.
    pub bypass_port: u32,
    /// Digest of the routes in the maps, to tell when they are [stale](crate::respond::staleness).
    pub routes_digest: u32,
    /// The last second at which the daemon ran and had a manager.
    pub managed_at: u32,
    /// Digest of the external backends that the rings avoid.
    pub checks_digest: u32,
    /// The last second at which the daemon ran, and so checked those backends.
    pub checked_at: u32,
    /// This node's priority in [heartbeats](crate::respond::heartbeat).
    pub floating_priority: u32,
    /// Interface index of the peer of the [host link](crate::nat::host_link).
    pub host_link: u32,
}

impl Config {
    /// Among the flags: the data-path address serves, and its bits of [`LEFT_TO_HOST`] are there.
    const ADDRESS_SERVES: u32 = 16;

    /// What `ADDRESSES` says of the data-path address, if it serves. Most clients ask there, and
    /// this copy spares their packets a hash.
    #[inline(always)]
    #[must_use]
    pub const fn address_flags(&self) -> Option<u32> {
        match self.flags & Self::ADDRESS_SERVES {
            0 => None,
            _ => Some(self.flags & LEFT_TO_HOST | SERVES),
        }
    }

    /// The same for any address; `None` for all others.
    #[inline(always)]
    #[must_use]
    pub fn flags_of(&self, address: &Address) -> Option<u32> {
        if self.address == *address { self.address_flags() } else { None }
    }

    /// Makes that copy. It has no room for [`PRIVATE`].
    pub const fn set_address_flags(&mut self, flags: u32) {
        self.flags &= !(Self::ADDRESS_SERVES | LEFT_TO_HOST);
        if flags & (SERVES | PRIVATE) == SERVES {
            self.flags |= Self::ADDRESS_SERVES | flags & LEFT_TO_HOST;
        }
    }
}

/// Entries of `OTHER_ROUTES`, of 64 bits each.
pub const OTHER_ROUTES_ENTRIES: u32 = (2 << 16) / 64;

/// Entry and bit of the addresses that begin with these 16 bits in `OTHER_ROUTES`. The bit is set
/// if any route may lead one of them by another interface than [`Config::uplink`]. Replies to other
/// clients need no look-up in the routes.
#[inline(always)]
#[must_use]
pub const fn other_routes_bit(is_ipv6: bool, prefix: u16) -> (u32, u64) {
    ((is_ipv6 as u32) << 10 | prefix as u32 >> 6, 1 << (prefix & 63))
}

/// A value of `ROUTE_CLASSES`, whose index is 256 for IPv6 plus the first byte of an address. The
/// second byte selects the address's class.
///
/// Addresses of one class match the same routes and rules in every table, so they have the same
/// next hop. A class is named by the first two bytes of one of its addresses, in network byte
/// order. That address continues with zeros and ends in 1. Zero means that each address needs a
/// route lookup of its own.
pub type RouteClasses = [u16; 256];
/// Entries of `ROUTE_CLASSES`. They end with the global unicast addresses of IPv6, `2000::/3`.
pub const ROUTE_CLASSES_ENTRIES: u32 = 256 + 0x40;

/// Entries of `XDP_NICS`, whose index is that of a NIC with XDP. The value is the index of the
/// uplink on which the NIC's packets count as received: its bond's, or [`NO_UPLINK`]. Zero stands
/// for the NIC itself.
pub const XDP_NICS_MAX: u32 = 2_048;
/// The value in `XDP_NICS` of a NIC from which XDP must not transmit, such as a bond's backup. No
/// next hop lies behind this index, so TC gets the packets.
pub const NO_UPLINK: u32 = u32::MAX;

/// Flag of a node's configuration: replies leave straight to their clients, though the address that
/// they come from is another node's.
pub const DIRECT_RETURN: u32 = 1;
/// Flag of a node's configuration: the kernel's routes say by which interface a packet leaves for a
/// client or external networks. It answers as a router would at the VXLAN device, so forwarding
/// must be on there.
pub const SEVERAL_UPLINKS: u32 = 2;
/// Flag of a node's configuration: XDP runs in the driver, where no packets are merged yet, and may
/// take replies out of the tunnel and tag requests.
pub const RETURN_BY_XDP: u32 = 4;
/// Flag of a node's configuration: [`DIRECT_RETURN`] holds only at the uplinks that have that flag,
/// too.
pub const DIRECT_BY_UPLINK: u32 = 8;
/// Flag of a node's configuration: the kernel is known to keep the transport header right when a
/// program decapsulates a GRO or GSO packet. Without it, those go to the VXLAN device.
pub const DECAP_GSO: u32 = 32;
/// Flag of a node's configuration: [`Config::uplink`] is a VPN, and the tunnel must not leave by
/// another interface, as the kernel's routes would have it while the VPN is down.
pub const TUNNEL_IN_VPN: u32 = 64;
/// Flag of a node's configuration: some address is [`FLOATING`].
pub const HAS_FLOATING: u32 = 128;

/// One counter; per CPU in the kernel.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counter {
    /// Packets, each segment of a GSO packet as one.
    pub packets: u64,
    /// Bytes from the inner Ethernet header on.
    pub bytes: u64,
}

/// `COUNTERS[0]`, by [`Reason`](crate::Reason). One value, because the kernel reaches each value of
/// a per-CPU array through a pointer of its own, which is one more cache miss.
pub type Counters = [Counter; COUNTERS_MAX as usize];

/// Flag of one of the node's own addresses: clients reach frontends there.
pub const SERVES: u32 = 1;
/// Flag of an address: it is a floating IP, where nothing but frontends is served.
pub const FLOATING: u32 = 2;
/// Flag of a floating IP: the host's stack does not have it.
pub const ELSEWHERE: u32 = 4;
/// Flag of an address: other nodes may have it too, so a connection may move between them.
pub const ANYCAST: u32 = 8;
/// Flag of a floating IP: this node has not had it for long, or is yet to get it. The last holder's
/// rings may have differed, so all slots count as [moved](super::Slot::MOVED).
pub const ARRIVED: u32 = 16;
/// Flag of an address: other nodes may have it too, each in a network of its own. Its flows are
/// [`NODE_LOCAL`](super::NODE_LOCAL).
pub const PRIVATE: u32 = 32;
/// Flag of a floating IP, set by the programs: the host still has it, but has ceded it to another
/// node, and ignores ARP and NDP for it.
pub const CEDED: u32 = 64;

/// `ADDRESS_LINKS[address]`: the link that one of `ADDRESSES` belongs to. Few packets need it.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AddressLink {
    /// For a floating IP, this node's own address on that link. Else all zero.
    pub node_address: Address,
    /// Index of the link's interface.
    pub interface: u32,
    /// 1 if the link lets this node send from the address.
    pub may_send: u32,
    /// Interfaces on which ports that are published on this address are not served, or 0.
    pub barred: [u32; 4],
}

impl AddressLink {
    /// Whether an interface is one of [`Self::barred`].
    #[inline(always)]
    #[must_use]
    pub const fn bars(&self, interface: u32) -> bool {
        let [a, b, c, d] = self.barred;
        a == interface || b == interface || c == interface || d == interface
    }
}

/// `UPLINKS[interface index]`: the source addresses of tasks' flows that leave by that interface.
/// All zero stands for none of that family. A flow goes on from the new address when one changes,
/// which ends its connection.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Uplink {
    /// The IPv4 one.
    pub address: Address,
    /// The IPv6 one.
    pub address6: Address,
    /// [`DIRECT_RETURN`] where replies may leave by it straight to their clients, and the
    /// [`INGRESS_MARKS`](super::INGRESS_MARKS) of the flows that arrive by it.
    pub flags: u32,
    /// Its MTU.
    pub mtu: u32,
}
