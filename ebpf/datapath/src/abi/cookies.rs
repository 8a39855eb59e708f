//! What a node knows about a service that is under a SYN flood.

use super::own_node::Config;

/// Seconds without a manager after which a node sends no more [cookies](crate::cookie). It would
/// not hear of the flood's end, after which the other nodes forget the key.
pub const COOKIE_LEASE: u32 = 20;

/// The [`verified_node`](crate::Skb::verified_node) of a segment with a valid cookie, on its way
/// into a task. No node has this number.
pub const COOKIE_MARK: u16 = 0x7fff;

/// `COOKIES[service]`, per CPU and in pages like `SERVICES`. It is all zero without a flood.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cookies {
    /// The flood's secret key, which all nodes share.
    pub key: [u64; 2],
    /// The largest packet that a client is told to send.
    pub mtu: u32,
    /// 1 if the service has external backends. Its clients then get a zero window, because their
    /// data would arrive before the server has a connection.
    pub holds_data: u32,
    /// The cookies that this node has sent, and those that have opened a flow here. Only these
    /// differ between CPUs.
    pub counts: [u64; 2],
}

impl Cookies {
    /// Index into [`Self::counts`].
    pub const SENT: usize = 0;
    /// The other one.
    pub const ACCEPTED: usize = 1;

    /// Whether there is a flood.
    #[inline(always)]
    #[must_use]
    pub const fn has_key(&self) -> bool {
        self.key[0] | self.key[1] != 0
    }
}

impl Config {
    /// Whether the [lease](COOKIE_LEASE) holds at this second.
    #[inline(always)]
    #[must_use]
    pub const fn may_send_cookies(&self, now: u32) -> bool {
        now <= self.managed_at.wrapping_add(COOKIE_LEASE)
    }
}

/// Whether a request is the last segment of a handshake that a node has answered with a cookie.
#[repr(u8)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CookieCheck {
    /// Nobody has looked.
    Pending,
    /// It is not.
    Failed,
    /// It is.
    Passed,
}
