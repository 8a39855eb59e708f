//! Encryption between nodes: what a plan says of WireGuard, and how the agent uses the devices.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::SocketAddr;

pub use shoal_api::encryption::Key;
pub use shoal_api::{
    EncryptionPhase, EncryptionReport, PeerState, WireguardDevices, WireguardInfo, WireguardKey,
    WireguardPeer,
};
use shoal_datapath::abi::{ACCEPTS_ONLY_ENCRYPTED, ENCRYPTED_MAX, SENDS_ENCRYPTED, is_encrypted};

use crate::datagram::Datagram;

mod echo;

pub use echo::Echo;

/// What a plan says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Encryption {
    /// The leader's step. 0 in a cluster that has never encrypted anything.
    pub step: u64,
    /// How far all traffic is encrypted.
    pub phase: EncryptionPhase,
    /// Whether keys are being replaced.
    pub is_rotating: bool,
    /// This node's devices, the one that sends first. None if it has no WireGuard.
    pub devices: Vec<Device>,
    /// All other nodes by number, while anything is encrypted.
    pub nodes: BTreeMap<u16, Node>,
    /// The narrowest path between two nodes, while anything is encrypted.
    pub path: Option<Path>,
    /// Of all the rest. It is all that can be read back from the kernel's tables.
    pub digest: u32,
}

/// One WireGuard device.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Device {
    /// Of its key.
    pub generation: u32,
    /// Its UDP port.
    pub port: u16,
    /// The public key that the other nodes have for it.
    pub published: Option<Key>,
    /// By node number.
    pub peers: BTreeMap<u16, Peer>,
}

/// Another node's device.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Peer {
    /// Its public key.
    pub key: Key,
    /// Where it may be reached, to be tried in turn. At least one.
    pub endpoints: Vec<SocketAddr>,
}

/// Another node, as users are told of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its id.
    pub id: String,
    /// Its host name.
    pub name: String,
    /// Whether it can encrypt.
    pub has_wireguard: bool,
}

/// What WireGuard's packets must fit in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Path {
    /// Bytes of the largest IP packet.
    pub mtu: u32,
    /// Bytes of them that WireGuard needs.
    pub overhead: u32,
}

impl Path {
    /// The largest packet inside WireGuard that needs no fragments outside.
    ///
    /// * `mtu` - another limit of the path.
    #[must_use]
    pub fn inner_mtu(self, mtu: u32) -> u32 {
        self.mtu.min(mtu).saturating_sub(self.overhead).min(ENCRYPTED_MAX)
    }
}

/// All of a plan that the tasks' MTUs depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskPaths {
    path: Option<Path>,
    covers_all: bool,
}

impl TaskPaths {
    /// The path of a network's packets, if they are encrypted or about to be.
    #[must_use]
    pub fn of(self, vni: u32) -> Option<Path> {
        self.path.filter(|_| self.covers_all || is_encrypted(vni))
    }
}

impl Encryption {
    /// The value of `Config::encryption`.
    #[must_use]
    pub fn flags(&self) -> u32 {
        match self.phase {
            EncryptionPhase::Off | EncryptionPhase::Prepare => 0,
            EncryptionPhase::Send => SENDS_ENCRYPTED,
            EncryptionPhase::Enforce => SENDS_ENCRYPTED | ACCEPTS_ONLY_ENCRYPTED,
        }
    }

    /// `None` in a cluster that has never encrypted anything, whose tasks keep their first MTU.
    #[must_use]
    pub fn task_paths(&self) -> Option<TaskPaths> {
        let covers_all = self.phase != EncryptionPhase::Off;
        (self.step != 0).then_some(TaskPaths { path: self.path, covers_all })
    }
}

/// What the devices have for the agent.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A message from the daemon of the node with this number.
    Received(u16, &'a Datagram<'a>),
    /// News for the leader. In the phase `send`, it counts no node as reached in the clear.
    Report(Option<&'a EncryptionReport>),
}

/// Gets the events. Must not block.
pub type Listener = Box<dyn Fn(Event<'_>) + Send + Sync>;

/// A node's WireGuard devices, from any thread.
pub trait Wireguard: Debug + Send + Sync {
    /// Sends a message to a node by the device that sends, if there is one. It may get lost.
    fn send(&self, node: u16, datagram: Datagram<'_>);

    /// Gives all events to `listener`, beginning with the present report. There can be only one.
    fn listen(&self, listener: Listener);

    /// `None` while nothing is encrypted.
    fn info(&self) -> Option<WireguardInfo>;
}
