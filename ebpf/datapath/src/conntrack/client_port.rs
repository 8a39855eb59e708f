//! The result of the [search for a client's port](crate::conntrack::alternate_port).

use crate::{
    abi::{Flow, FlowKey, PROVISIONAL},
    conntrack::flow::{is_same, is_udp},
};

/// A port, and what is remembered under it. In one word: the kernel's verifier takes numbers out of
/// a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientPort(pub u32);

impl ClientPort {
    /// Nothing is remembered under it.
    const UNUSED: u32 = 1 << 16;
    /// The flow that was looked for is.
    const KNOWN: u32 = 1 << 17;
    /// Whatever flow is, it has neither ended nor gone idle.
    const OPEN: u32 = 1 << 18;
    /// The flow that was looked for is, and still belongs to its task: a connection that has not
    /// been closed, or a UDP session that is not provisional.
    const ALIVE: u32 = 1 << 19;
    /// The flow that was looked for is, as a [`PROVISIONAL`] session.
    const PROVISIONAL: u32 = 1 << 20;

    /// * `there` - what is remembered under `key`.
    #[inline(always)]
    pub(crate) fn of(key: &FlowKey, there: Option<&Flow>, flow: &Flow) -> Self {
        let marks = match there {
            None => Self::UNUSED,
            Some(there) => {
                let is_alive = match is_udp(key) {
                    true => there.state().is_session(flow.task_end),
                    false => !there.state().has_ended() || there.state().awaits_last(),
                };
                let is_provisional = is_udp(key) && there.state().has(PROVISIONAL);
                let alive = if is_provisional { Self::PROVISIONAL } else { Self::ALIVE };
                let alive = if is_alive { alive } else { 0 };
                let known = if is_same(there, flow) { Self::KNOWN | alive } else { 0 };
                let is_over =
                    there.state().has_ended() || is_udp(key) && there.state().is_idle(flow.state());
                known | if is_over { 0 } else { Self::OPEN }
            }
        };
        Self(marks | u32::from(key.client_port))
    }

    /// A port that another open flow has.
    #[inline(always)]
    pub(crate) const fn taken(port: u16) -> Self {
        Self(Self::OPEN | port as u32)
    }

    /// The same with a number that says how well a new flow could use it.
    #[inline(always)]
    pub(crate) const fn ranked(self, rank: u8) -> Self {
        Self(self.0 | (rank as u32) << 24)
    }

    #[inline(always)]
    pub(crate) const fn rank(self) -> u8 {
        (self.0 >> 24) as u8
    }

    /// Network order.
    #[inline(always)]
    pub(crate) const fn port(self) -> u16 {
        (self.0 & 0xffff) as u16
    }

    #[inline(always)]
    pub(crate) const fn is_unused(self) -> bool {
        self.0 & Self::UNUSED != 0
    }

    #[inline(always)]
    pub(crate) const fn is_known(self) -> bool {
        self.0 & Self::KNOWN != 0
    }

    #[inline(always)]
    pub(crate) const fn is_alive(self) -> bool {
        self.0 & Self::ALIVE != 0
    }

    #[inline(always)]
    pub(crate) const fn is_provisional(self) -> bool {
        self.0 & Self::PROVISIONAL != 0
    }

    #[inline(always)]
    pub(crate) const fn is_free(self) -> bool {
        self.0 & Self::OPEN == 0
    }
}
