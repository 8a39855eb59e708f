//! TCP and UDP: their numbers, flags and ports.

/// TCP: all is sent.
pub const FIN: u8 = 1;
/// TCP: a connection begins.
pub const SYN: u8 = 2;
/// TCP: the connection is broken off.
pub const RST: u8 = 4;
/// TCP: the data is to be handed on at once.
pub const PSH: u8 = 8;
/// TCP: the acknowledgement counts.
pub const ACK: u8 = 16;

/// IP's number of TCP.
pub const TCP: u8 = 6;
/// IP's number of UDP.
pub const UDP: u8 = 17;

/// A protocol that the mesh carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

impl Protocol {
    /// The protocol of a number in the IP header.
    #[inline(always)]
    #[must_use]
    pub const fn of(number: u8) -> Option<Self> {
        match number {
            TCP => Some(Self::Tcp),
            UDP => Some(Self::Udp),
            _ => None,
        }
    }

    /// Its half of `FRONTENDS`.
    #[inline(always)]
    #[must_use]
    pub const fn index(self) -> u32 {
        match self {
            Self::Tcp => 0,
            Self::Udp => 1,
        }
    }

    /// Its number in the IP header.
    #[inline(always)]
    #[must_use]
    pub const fn number(self) -> u8 {
        match self {
            Self::Tcp => TCP,
            Self::Udp => UDP,
        }
    }

    /// Bytes of its smallest header.
    #[inline(always)]
    pub(crate) const fn header(self) -> u32 {
        match self {
            Self::Tcp => 20,
            Self::Udp => 8,
        }
    }
}

/// Index into `FRONTENDS`.
///
/// * `port` - host order.
#[inline(always)]
#[must_use]
pub const fn frontend_index(protocol: Protocol, port: u16) -> u32 {
    protocol.index() << 16 | port as u32
}

/// Source and destination port as the word that they are in the packet.
#[inline(always)]
pub(crate) const fn both_ports(source: u16, destination: u16) -> u32 {
    (source as u32) << 16 | destination as u32
}

/// Whether TCP's flags ask for a new connection.
#[inline(always)]
pub(crate) fn begins(flags: u8) -> bool {
    flags & (SYN | ACK | RST | FIN) == SYN
}
