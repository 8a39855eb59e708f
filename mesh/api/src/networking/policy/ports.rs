//! The part of a rule that names ports and a protocol.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use crate::Protocol;

/// `5432`, `8000-8010`, `53/udp`, or nothing for all ports and protocols.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Ports {
    /// Every IP protocol, which includes ping.
    All,
    /// A protocol with its first and last port.
    Range(Protocol, u16, u16),
}

impl Ports {
    /// One port.
    #[must_use]
    pub const fn single(protocol: Protocol, port: u16) -> Self {
        Self::Range(protocol, port, port)
    }

    /// The numbers that it covers, where each is an IP protocol number above a 16-bit port.
    #[must_use]
    pub fn numbers(self) -> RangeInclusive<u32> {
        let Self::Range(protocol, first, last) = self else { return 0..=0xff_ffff };
        let base = protocol.ip_number() << 16;
        base | u32::from(first)..=base | u32::from(last)
    }

    /// Whether it includes all of another.
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        let (own, other) = (self.numbers(), other.numbers());
        own.contains(other.start()) && own.contains(other.end())
    }

    /// Reads what follows the colon of a rule, if that has one.
    pub(super) fn after_colon(text: Option<&str>) -> Result<Self, &'static str> {
        match text {
            // A variable that is not set must not open all ports.
            Some("") => Err("a port must follow the colon"),
            text => text.unwrap_or_default().parse(),
        }
    }

    /// Writes a rule that ends in these ports.
    pub(super) fn write_after(
        self,
        f: &mut fmt::Formatter<'_>,
        head: impl fmt::Display,
    ) -> fmt::Result {
        if self == Self::All { write!(f, "{head}") } else { write!(f, "{head}:{self}") }
    }
}

impl Protocol {
    /// Its number in the IP header.
    #[must_use]
    pub const fn ip_number(self) -> u32 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
        }
    }
}

impl FromStr for Ports {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.is_empty() {
            return Ok(Self::All);
        }
        let (range, protocol) = match text.split_once('/') {
            None => (text, Protocol::Tcp),
            Some((range, word)) if word.eq_ignore_ascii_case("tcp") => (range, Protocol::Tcp),
            Some((range, word)) if word.eq_ignore_ascii_case("udp") => (range, Protocol::Udp),
            Some(_) => return Err("the protocol must be tcp or udp"),
        };
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        match (first.parse(), last.parse()) {
            (Ok(first @ 1..), Ok(last)) if first <= last => Ok(Self::Range(protocol, first, last)),
            _ => Err("use a port from 1 to 65535, or a range such as 8000-8010"),
        }
    }
}

impl fmt::Display for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Range(protocol, first, last) = *self else { return Ok(()) };
        write!(f, "{first}")?;
        if last != first {
            write!(f, "-{last}")?;
        }
        if protocol == Protocol::Udp { f.write_str("/udp") } else { Ok(()) }
    }
}
