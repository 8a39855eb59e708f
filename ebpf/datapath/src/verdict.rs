//! Verdicts: what a program does with a packet.

use crate::abi::{Endpoint, FORWARDER, HAS_POLICY, Stage};

/// What a hook does with a packet.
///
/// No `enum` that holds the interface: where there is none, nothing would be written, and the
/// compiler lets programs read it all the same, which Linux before 6.3 refuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// What to do.
    pub action: Action,
    /// Index of the interface that it goes to, or the stage's number; 0 where the action names
    /// neither.
    pub interface: u32,
}

/// What can be done with a packet.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Leave it to whoever comes next: TC after XDP, the host's stack after TC.
    Pass,
    /// Send it out of an interface as it is.
    Redirect,
    /// Hand it to the other end of a veth, as if it had arrived there.
    Peer,
    /// Send it out of an interface to the next hop that the kernel knows.
    Neighbour,
    /// Hand it to this host's own stack, as if it had come over the loopback.
    Host,
    /// Drop it.
    Drop,
    /// Send it back out of the interface it came from.
    Transmit,
    /// It came out of a tunnel: let `mesh_tc` decide.
    Inside,
    /// Let a [`Stage`] decide.
    Stage,
    /// Free it: it was for the programs themselves, so it is not lost.
    Consume,
    /// It has an Ethernet header now: let [`ingress_tc`](crate::ingress_tc) decide.
    Framed,
}

impl Action {
    /// All of them, by their numbers.
    pub const ALL: [Self; 11] = [
        Self::Pass,
        Self::Redirect,
        Self::Peer,
        Self::Neighbour,
        Self::Host,
        Self::Drop,
        Self::Transmit,
        Self::Inside,
        Self::Stage,
        Self::Consume,
        Self::Framed,
    ];
}

impl Verdict {
    /// See [`Action::Pass`].
    pub const PASS: Self = Self::of(Action::Pass, 0);
    /// See [`Action::Drop`].
    pub const DROP: Self = Self::of(Action::Drop, 0);
    /// See [`Action::Transmit`].
    pub const TRANSMIT: Self = Self::of(Action::Transmit, 0);
    /// See [`Action::Host`].
    pub const HOST: Self = Self::of(Action::Host, 0);
    /// See [`Action::Inside`].
    pub const INSIDE: Self = Self::of(Action::Inside, 0);
    /// See [`Action::Framed`].
    pub const FRAMED: Self = Self::of(Action::Framed, 0);
    /// See [`Action::Consume`].
    pub const CONSUME: Self = Self::of(Action::Consume, 0);
    /// XDP's hook leaves the packet to the first of [its stages](crate::abi::XDP_STAGES). Their
    /// indexes are inverted, so that none is the number of a [`Stage`].
    pub const GENERAL_XDP: Self = Self::of(Action::Stage, !0);
    /// The second.
    pub const COOKIE_XDP: Self = Self::of(Action::Stage, !1);
    /// The third.
    pub const TO_SERVER_XDP: Self = Self::of(Action::Stage, !2);
    /// The fourth.
    pub const FROM_SERVER_XDP: Self = Self::of(Action::Stage, !3);

    /// See [`Action::Redirect`].
    #[inline(always)]
    pub const fn redirect(interface: u32) -> Self {
        Self::of(Action::Redirect, interface)
    }

    /// See [`Action::Peer`].
    #[inline(always)]
    pub const fn peer(interface: u32) -> Self {
        Self::of(Action::Peer, interface)
    }

    /// Delivers a packet to a local task, by way of its policy if it has one.
    #[inline(always)]
    pub const fn endpoint(endpoint: &Endpoint) -> Self {
        if endpoint.flags & HAS_POLICY == 0 {
            Self::task(endpoint.ifindex)
        } else {
            Self::stage(Stage::Guard)
        }
    }

    /// Delivers a packet to the task of an [`Endpoint::ifindex`], whatever its policy is.
    #[inline(always)]
    pub(crate) const fn task(interface: u32) -> Self {
        if interface == FORWARDER { Self::stage(Stage::ToServer) } else { Self::peer(interface) }
    }

    /// See [`Action::Neighbour`].
    #[inline(always)]
    pub const fn neighbour(interface: u32) -> Self {
        Self::of(Action::Neighbour, interface)
    }

    /// See [`Action::Stage`].
    #[inline(always)]
    pub const fn stage(stage: Stage) -> Self {
        Self::of(Action::Stage, stage as u32)
    }

    #[inline(always)]
    const fn of(action: Action, interface: u32) -> Self {
        Self { action, interface }
    }
}
