//! Published ports, and who may ask them.

use super::wire::Address;

/// `FRONTENDS[protocol index << 16 | port]`: what a published port stands for.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Frontend {
    /// Service number; 0 means that the port is not published.
    pub service: u16,
    /// Port that the task listens on.
    pub target_port: u16,
    /// Number of the one backend that answers, without a ring: a task of this node that has the
    /// port for itself. 0 means that the service's ring says which.
    pub backend: u32,
    /// [`BY_CLIENT_ADDRESS`] and [`RESTRICTED`], or zero, and bits of [`LEFT_TO_HOST`].
    pub flags: u32,
}

/// Flags of a frontend: a process of this host has the port at those of the node's own addresses
/// that have one of these bits, too, so what clients send there is its. Tasks here answer those who
/// asked other addresses or nodes all the same.
pub const LEFT_TO_HOST: u32 = !0xff;
/// Of these, the one that all IPv4 addresses have.
pub const ANY_IPV4: u32 = 1 << 8;
/// The one that all IPv6 addresses have. The others are for one address each, and the highest for
/// all that find no other.
pub const ANY_IPV6: u32 = 1 << 9;

/// Flag of a frontend: a client's port has no part in its place in the ring, so that all its
/// connections lead to one task.
pub const BY_CLIENT_ADDRESS: u32 = 1;

/// Flag of a frontend: only clients that `ALLOWED` knows may ask, but for those of this host.
pub const RESTRICTED: u32 = 4;

/// A client of a service, as `ALLOWED` is asked for it: a trie, whose keys are these and how many
/// of their bits count. The service and the family always do.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Client {
    /// The service's number.
    pub service: u16,
    /// 4 or 6: `::/0` has no IPv4 client in it.
    pub family: u16,
    /// The client's address.
    pub address: Address,
}

impl Client {
    /// Bits of a whole one.
    pub const BITS: u32 = 160;
}
