//! A client's segments on their way to the server.

use super::edit::{add_to_edges, add_to_option, add_to_quote, renumber, replace};
use super::{SpliceTables, header, numbers::has_reached};
use crate::{
    Reason, Skb,
    abi::{CLOSED, FINISHED, FlowKey, Splice},
    cookie::read_options,
    respond::segment::{self, Data, Header, NO_DATA, Shape},
    search::pins::note_key,
    siphash::siphash,
    wire::ip::Family,
    wire::options::{Options, Stamps},
    wire::protocol::{ACK, FIN, RST, SYN, begins},
};

/// Linux takes a segment for the end of a handshake if its numbers fit a SYN cookie but for this.
const COOKIE_SLACK: u32 = 3;

/// Stores the splice of a segment with a valid cookie; false if the table is full.
///
/// * `lag` - how far its sequence number is before the client's first byte.
#[inline(always)]
pub(crate) fn begin_by_cookie<F: Family, P: Skb, T: SpliceTables>(
    packet: &P,
    key: &FlowKey,
    (has_header, lag): (bool, u32),
    tables: &T,
) -> bool {
    // The next request then makes a binding that knows of the splice.
    tables.unbind(key);
    let (ack, _) = segment::read::<F, _>(packet);
    let splice = Splice {
        window: segment::window::<F, _>(packet),
        is_by_cookie: 1,
        ..new::<F>([ack.sequence.wrapping_add(lag), ack.acknowledged], has_header)
    };
    tables.put_splice(key, &splice)
}

#[inline(always)]
fn new<F: Family>([client_start, shown_start]: [u32; 2], has_header: bool) -> Splice {
    let header = if has_header { header::length::<F>() } else { 0 };
    Splice { client_start, shown_start, acknowledged: client_start, header, ..Splice::default() }
}

/// Translates a client's ICMP error about a response.
#[inline(always)]
pub(crate) fn error<F: Family, P: Skb, T: SpliceTables>(
    packet: &mut P,
    key: &FlowKey,
    tables: &T,
) -> Result<(), Reason> {
    let shifted = tables.splice(key).and_then(|it| add_to_quote::<F, _>(packet, it.shift()));
    shifted.ok_or(Reason::SpliceUnexpected)
}

/// Turns a client's segment into the one that the server gets.
///
/// * `has_data` - whether it has any payload.
#[inline(always)]
pub(crate) fn segment<F: Family, P: Skb, T: SpliceTables>(
    packet: &mut P,
    key: &FlowKey,
    (has_header, has_data): (bool, bool),
    tables: &T,
) -> Result<(), Reason> {
    let mut options = Options::NONE;
    read_options::<F, _, _>(packet, &mut options, tables);
    let (own @ Header { sequence, acknowledged, flags }, _) = segment::read::<F, _>(packet);
    if begins(flags) {
        renew::<F, _>(key, sequence, has_header, tables);
    }
    let splice = tables.splice(key).ok_or(Reason::SpliceLost)?;
    let is_bare = !has_data && flags & FIN == 0;
    if flags & RST != 0 {
        // Any other may be forged (RFC 5961). If it is not, the next SYN's keepalive finds out.
        if sequence == splice.acknowledged {
            tables.edit_splice(key, |it| it.ends[0] = CLOSED);
        }
        let numbers = [sequence, acknowledged.wrapping_add(splice.shift())];
        return renumber::<F, _>(packet, numbers, 0);
    }
    if begins(flags) || splice.phase == Splice::CONNECTING {
        return connect::<F, _, _>(packet, (key, splice), (flags, &options), tables);
    }
    if flags & (SYN | ACK) != ACK {
        return Err(Reason::SpliceUnexpected);
    }
    if splice.phase == Splice::ANSWERED || splice.phase == Splice::CONFIRMED && splice.header != 0 {
        // Nothing of the client's may take the header's place.
        if acknowledged != splice.shown_start
            || !is_bare && !has_reached(sequence, splice.client_start)
        {
            return Err(Reason::SpliceUnexpected);
        }
        let window = segment::window::<F, _>(packet);
        let stamps = [options.stamps.value, options.stamps.echo.wrapping_add(splice.stamp_shift)];
        tables.edit_splice(key, |it| {
            (it.window, it.phase) = (window, it.phase.max(Splice::CONFIRMED));
            it.header_stamps = stamps;
        });
        let splice = tables.splice(key).ok_or(Reason::SpliceLost)?;
        if is_bare && splice.header != 0 {
            return header::write::<F, _, _>(packet, (key, splice), tables);
        }
    }
    if flags & FIN != 0 {
        tables.edit_splice(key, |it| it.ends[0] = it.ends[0].max(FINISHED));
    }
    let window = splice.window_for_server(segment::window::<F, _>(packet));
    renumber::<F, _>(packet, numbers_for_server(splice, own, is_bare), window)?;
    if splice.stamp_shift != 0 && options.stamps.at != 0 {
        add_to_option::<F, _>(packet, options.stamps.at + 4, splice.stamp_shift)?;
    }
    add_to_edges::<F, _>(packet, &options, splice.shift())
}

/// Gives a SYN a new splice, unless the flow has one that it repeats or that may still be in use.
#[inline(always)]
fn renew<F: Family, T: SpliceTables>(key: &FlowKey, sequence: u32, has_header: bool, tables: &T) {
    let start = sequence.wrapping_add(1);
    let stays = |it: &Splice| {
        let is_proven = it.phase >= Splice::CONFIRMED || it.is_by_cookie != 0;
        !it.has_ended() && (is_proven || it.client_start == start)
    };
    if tables.splice(key).is_some_and(stays) {
        return;
    }
    // Whoever could guess this number could connect from a forged address.
    let unique = u64::from(start) << 32 | u64::from(tables.milliseconds());
    let shown = (siphash([tables.secret(), 0], [note_key(key), unique], 0) >> 32) as u32;
    tables.put_splice(key, &new::<F>([start, shown], has_header));
}

/// Writes the server's SYN. It has only the options that a splice can carry, and no data.
#[inline(always)]
fn connect<F: Family, P: Skb, T: SpliceTables>(
    packet: &mut P,
    (key, splice): (&FlowKey, &Splice),
    (flags, options): (u8, &Options),
    tables: &T,
) -> Result<(), Reason> {
    if splice.phase >= Splice::CONFIRMED {
        // The SYN may be forged, so the server gets a keepalive. If its connection is stale, a
        // reset of either side follows, and the client's next SYN begins a new one.
        let (sequence, acknowledged) = (splice.acknowledged.wrapping_sub(1), splice.server_start);
        let shape = Shape { window: 0, options: 0 };
        return replace::<F, _, 0>(
            packet,
            (Header { sequence, acknowledged, flags: ACK }, shape),
            &NO_DATA,
        );
    }
    let (offer, flags, window) = match (splice.is_by_cookie != 0, begins(flags)) {
        (true, false) => {
            tables.edit_splice(key, |it| it.stamp_shift = options.stamps.echo);
            (splice.offer(), SYN, segment::WINDOW)
        }
        (false, true) => (options.offer, flags, segment::window::<F, _>(packet)),
        _ => return Err(Reason::SpliceUnexpected),
    };
    let header = Header { sequence: splice.header_start().wrapping_sub(1), acknowledged: 0, flags };
    let words = offer.words(Stamps { echo: 0, ..options.stamps });
    replace::<F, _, 20>(packet, (header, Shape { window, options: 20 }), &Data::of_words(words))
}

/// A segment's sequence and acknowledgement number for the server.
///
/// Linux's SYN cookies grow with the client's sequence number. A segment whose two numbers have
/// advanced alike since the handshake would thus open a new connection without a header, once the
/// old one has closed. Such a segment is changed in a way that an open connection tolerates.
#[inline(always)]
const fn numbers_for_server(splice: &Splice, own: Header, is_bare: bool) -> [u32; 2] {
    const AWAY: u32 = 2 * COOKIE_SLACK + 2;
    let (sequence, acknowledged) = (own.sequence, own.acknowledged.wrapping_add(splice.shift()));
    let lead = acknowledged.wrapping_sub(splice.server_start);
    let lead = lead.wrapping_sub(sequence.wrapping_sub(splice.header_start()));
    if splice.header == 0 || lead.wrapping_add(COOKIE_SLACK) > 2 * COOKIE_SLACK {
        [sequence, acknowledged]
    } else if is_bare && has_reached(sequence, splice.acknowledged) {
        [sequence.wrapping_add(AWAY), acknowledged]
    } else {
        [sequence, acknowledged.wrapping_sub(AWAY)]
    }
}
