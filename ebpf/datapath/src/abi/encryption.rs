//! Encryption between nodes: which packets need it, and their addresses inside WireGuard.

/// Flag of [`Config::encryption`](super::Config::encryption): all packets to other nodes go into
/// WireGuard.
pub const SENDS_ENCRYPTED: u32 = 1;
/// Flag of it: all packets from other nodes must come out of WireGuard.
pub const ACCEPTS_ONLY_ENCRYPTED: u32 = 2;

/// Whether a VNI is that of an encrypted network, whose packets need WireGuard whatever the flags
/// say. The number itself says it, so no table can be behind.
#[inline(always)]
#[must_use]
pub const fn is_encrypted(vni: u32) -> bool {
    vni >> 20 == 0xe
}

/// A node's IPv4 address inside WireGuard: 240.0.0.0 plus its number. Only peers' allowed IPs have
/// it; no interface and no route does.
#[inline(always)]
#[must_use]
pub const fn wireguard_address(node: u16) -> u32 {
    0xf000_0000 | node as u32
}

/// The node that has an address inside WireGuard.
#[inline(always)]
#[must_use]
pub const fn wireguard_node(address: u32) -> Option<u16> {
    let node = (address & 0xffff) as u16;
    if address == wireguard_address(node) { Some(node) } else { None }
}

/// The UDP destination port inside WireGuard, and the source port of VXLAN there. No socket can
/// have it, so GRO coalesces nothing that a program could not decapsulate.
pub const INNER_PORT: u16 = 0;

/// Bytes that WireGuard adds to a packet: IPv4, UDP, its header and its tag.
pub const WIREGUARD_OVERHEAD: u32 = 20 + 8 + 16 + 16;
/// The same between nodes with IPv6 addresses.
pub const WIREGUARD_OVERHEAD_IPV6: u32 = WIREGUARD_OVERHEAD + 20;

/// Largest IP packet that goes into WireGuard. Linux lets no program grow one beyond 16,000 bytes.
pub const ENCRYPTED_MAX: u32 = 15_000;
