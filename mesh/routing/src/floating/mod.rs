//! Floating IPs: every node serves them, so it does not matter to a connection who announces one.
//!
//! That is why nodes need no quorum to choose who does, and why two holders for a moment do no
//! harm. [`Election`] is one node's part in that choice, and [`frames`] what it says on the link.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub use shoal_api::address::ROUTE_TABLE;
pub use shoal_api::{Announce, FloatingState};

mod conflict;
mod election;
pub mod frames;
mod pace;
mod priority;

pub use conflict::ConflictCheck;
pub use election::{Action, Election};
pub use pace::Pace;
pub use priority::Priority;

/// What a plan says of floating IPs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Floating {
    /// All of them.
    pub ips: BTreeMap<IpAddr, FloatingIp>,
    /// Numbers of the nodes that this one does not suspect. Empty without floating IPs.
    pub live: BTreeSet<u16>,
    /// The frontends of this node's tasks on the host network that are to keep running.
    pub host_network_ports: BTreeSet<u32>,
}

/// One of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FloatingIp {
    /// How it is announced.
    pub announce: Announce,
    /// The interface that the user has named; empty for the one whose subnet contains the IP.
    pub interface: String,
    /// `None` if this node may not announce it.
    pub candidacy: Option<Candidacy>,
    /// Number of the first live node that may.
    pub first: Option<u16>,
}

/// Where a node stands among those that may announce an IP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidacy {
    /// How many live ones come before it.
    pub rank: usize,
    /// Whether it should get clients. One that should not takes only an IP that nobody else does.
    pub is_fit: bool,
    /// Its share of the link's ARP packets.
    pub pace: Pace,
}
