//! What several paths of XDP's programs share: verdicts with their counting, and a parser.

use crate::{
    Reason, Tables, Verdict,
    abi::Counter,
    wire::ip::{Family, Ip},
    wire::packet::Frame,
    wire::protocol::{Protocol, TCP},
};

/// The verdict after an attempt to send a request; `None` if it must be decided anew.
#[inline(always)]
pub(crate) fn sent<P: Frame, T: Tables>(
    packet: &P,
    result: Result<(), Reason>,
    tables: &T,
) -> Option<Verdict> {
    match result {
        Ok(()) => Some(Verdict::TRANSMIT),
        Err(Reason::XdpRefused) => {
            tables.count(Reason::XdpRefused, weight(packet));
            Some(Verdict::DROP)
        }
        Err(_) => None,
    }
}

/// Leaves a packet to TC, for a reason that is a constant.
#[inline(always)]
pub(crate) fn pass<P: Frame, T: Tables>(packet: &P, reason: Reason, tables: &T) -> Verdict {
    tables.count_constant(reason, None, weight(packet));
    Verdict::PASS
}

#[inline(always)]
pub(crate) fn weight<P: Frame>(packet: &P) -> Counter {
    Counter { packets: 1, bytes: packet.length().into() }
}

/// Parses a segment that an earlier program has handed over. The compiler then omits all code for
/// other protocols.
#[inline(always)]
pub(crate) fn parse_tcp<F: Family, P: Frame>(packet: &P) -> Option<Ip<F>> {
    (F::protocol(packet) == Some(TCP)).then_some(())?;
    Some(Ip { protocol: Protocol::Tcp, ..F::parse(packet).ok()? })
}
