//! Counts a flow's bytes for the access log, and hands the [`Account`] to the daemon at its end.
//!
//! The programs close the account of a connection that has ended. The daemon closes all others.
//! Those include a client's reset: the server may ignore it, and the connection go on unlogged.

use crate::{
    Packet, Reason, Side,
    abi::{Account, Binding, Counter, FINISHED, FlowKey, OPEN},
    conntrack::flow::is_udp,
    conntrack::state::ending,
    external::{ExternalTables, binding::end_after},
    wire::ip::{Coverage, Family, Ip, tcp_flags},
    wire::layout::eth,
    wire::protocol::{Protocol, RST, begins},
};

impl Account {
    /// Whether both sides have sent a FIN, or one a reset.
    #[inline(always)]
    #[must_use]
    pub const fn has_ended(&self) -> bool {
        self.ends[0].wrapping_add(self.ends[1]) >= FINISHED + FINISHED
    }
}

/// Adds a packet to its flow's account, if the binding asks for that. Returns whether it has opened
/// the account, which the caller must then [`complete`].
#[inline(always)]
pub(crate) fn note<F: Family, P: Packet, T: ExternalTables>(
    packet: &P,
    (ip, side): (&Ip<F>, Side),
    binding: &Binding,
    tables: &T,
) -> bool {
    if binding.extensions & Binding::ACCOUNTED == 0 || ip.coverage == Coverage::Quoted {
        return false;
    }
    let header = match (ip.coverage, ip.protocol) {
        (Coverage::Later, _) => 0,
        (Coverage::Whole, Protocol::Tcp) => F::tcp_header(packet),
        (_, protocol) => protocol.header(),
    };
    // The header's field cannot tell the length of BIG TCP.
    let length = if ip.length == 0xffff { packet.length() - eth::BYTES } else { ip.length };
    let bytes = length.saturating_sub(F::HEADER + header);
    tables.add_to_account(&binding.flow, side, tcp_flags(packet, ip), bytes)
}

/// Applies a packet with these TCP flags and so much payload. A SYN or a client's datagram opens an
/// account, so that none begins in the middle of a connection. Returns whether this one has.
#[inline(always)] // the body of a global function
pub fn add<T: ExternalTables>(
    tables: &T,
    key: &FlowKey,
    side: Side,
    flags: u8,
    bytes: u32,
) -> bool {
    let may_open = side == Side::Client && (is_udp(key) || begins(flags));
    if may_open && tables.edit_account(key, |it| it.has_ended()) == Some(true) {
        close(key, tables);
    }
    let opens = may_open && tables.edit_account(key, |_| ()).is_none();
    if opens && open(key, tables).is_none() {
        count_unlogged(tables);
        return false;
    }
    let now = tables.uptime_ms();
    let has_ended = tables.edit_account(
        key,
        #[inline(always)]
        |it| {
            it.times_ms[1] = now;
            if side == Side::Client {
                it.bytes[0] = it.bytes[0].wrapping_add(bytes.into());
                it.ends[0] = end_after(it.ends[0], flags);
            } else {
                it.bytes[1] = it.bytes[1].wrapping_add(bytes.into());
                it.ends[1] = it.ends[1].max(ending(flags));
                it.is_closed_by_server |= u8::from(it.ends[1] == FINISHED && it.ends[0] == OPEN);
                it.is_answered |= u8::from(flags & RST == 0);
            }
            it.has_ended() && it.ends[1] != OPEN
        },
    );
    if has_ended == Some(true) {
        close(key, tables);
    }
    opens
}

#[inline(always)]
fn open<T: ExternalTables>(key: &FlowKey, tables: &T) -> Option<()> {
    let snat = tables.binding_key(key)?;
    let (binding, now) = (tables.binding(snat)?, tables.uptime_ms());
    tables.open_account(key).then_some(())?;
    tables.edit_account(
        key,
        #[inline(always)]
        |it| {
            (it.key, it.snat, it.source, it.times_ms) = (*key, *snat, binding.source, [now; 2]);
        },
    )
}

/// Ends a flow's account by its server's reset, as [`add`] would with more stack.
#[inline(always)]
pub(crate) fn note_reset<T: ExternalTables>(key: &FlowKey, tables: &T) {
    let now = tables.uptime_ms();
    tables.edit_account(key, |it| (it.times_ms[1], it.ends[1]) = (now, ending(RST)));
    close(key, tables);
}

/// Writes what the client has connected to into a flow's new account. Inside [`add`], the lookup
/// would need too much stack.
#[inline(always)]
pub(crate) fn complete<T: ExternalTables>(key: &FlowKey, tables: &T) {
    if let Some(flow) = tables.flow(key) {
        tables.edit_account(key, |it| it.flow = *flow);
    }
}

/// Hands a flow's account to the daemon, if it has one.
#[inline(always)]
pub(crate) fn close<T: ExternalTables>(key: &FlowKey, tables: &T) {
    if !tables.close_account(key) {
        count_unlogged(tables);
    }
}

#[inline(always)]
fn count_unlogged<T: ExternalTables>(tables: &T) {
    tables.count(Reason::ExternalUnlogged, Counter { packets: 1, bytes: 0 });
}
