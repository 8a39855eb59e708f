//! A flow between a local task and a peer on an overlay network, in the two words that a global BPF
//! function can take.
//!
//! An IPv6 address on an overlay network ends in the IPv4 address of the same task, so those four
//! bytes identify both ends in either family.

use crate::{
    abi::{Address, FlowKey, InterfaceKey, PeerKey, TaskKey},
    conntrack::flow::{request_key, reverse_key},
    hash::round,
    wire::ip::{Family, Ip, mapped, unmapped},
};

/// The two ends of a flow, whichever has begun it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    /// The local task.
    pub task: TaskKey,
    /// From the lowest bits on: the peer's address, the peer's port and the task's port, all in
    /// network order.
    pub ends: u64,
}

/// What a hook has seen of a [`Call`].
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sighting {
    /// The task has sent a SYN-ACK.
    Accepted,
    /// A datagram has opened a flow through the virtual IP of the task's service.
    Opened,
    /// A datagram has arrived for the task's own address.
    Received,
    /// The task has sent a datagram to the peer's own address.
    Sent,
}

impl Sighting {
    /// The sighting with this number.
    #[inline(always)]
    #[must_use]
    pub const fn of(number: u32) -> Self {
        match number {
            0 => Self::Accepted,
            1 => Self::Opened,
            2 => Self::Received,
            _ => Self::Sent,
        }
    }
}

impl Call {
    /// The call of a flow whose client is the peer.
    #[inline(always)]
    pub(crate) const fn of(key: &FlowKey) -> Self {
        let ports = (key.task_port as u64) << 16 | key.client_port as u64;
        let ends = ports << 32 | u32::from_ne_bytes(unmapped(&key.client)) as u64;
        Self { task: TaskKey::of(key), ends }
    }

    /// The call of a packet for the task.
    #[inline(always)]
    pub(crate) fn to_task<F: Family>(ip: &Ip<F>, vni: u32) -> Self {
        Self::of(&request_key(ip, vni))
    }

    /// The call of a packet from the task.
    #[inline(always)]
    pub(crate) fn from_task<F: Family>(ip: &Ip<F>, vni: u32) -> Self {
        Self::of(&reverse_key(ip, vni))
    }

    #[inline(always)]
    pub(crate) const fn interface(self) -> InterfaceKey {
        InterfaceKey::overlay(self.task)
    }

    /// The peer's IPv4 address.
    #[inline(always)]
    pub(crate) const fn peer(self) -> Address {
        mapped(((self.ends & 0xffff_ffff) as u32).to_ne_bytes())
    }

    /// Where `PEERS` has the peer.
    #[inline(always)]
    pub(crate) const fn peer_key(self) -> PeerKey {
        PeerKey { address: self.peer(), vni: (self.task.0 >> 32) as u32, pad: 0 }
    }

    /// The task's port, in host order.
    #[inline(always)]
    pub(crate) const fn task_port(self) -> u16 {
        u16::from_be((self.ends >> 48) as u16)
    }

    /// A keyed hash. Every step is reversible, so two calls of one task never have the same one.
    #[inline(always)]
    pub(crate) fn hash(self, seed: u64) -> u64 {
        round(round(round(self.task.0 ^ seed, 0) ^ self.ends, 1), 0)
    }
}
