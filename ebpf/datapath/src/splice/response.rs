//! A server's segments on their way to the client, or back to the server as the header.

use super::edit::{add_to_option, renumber, replace, turn_around};
use super::{SpliceTables, header, numbers::has_reached};
use crate::{
    Reason, Side, Skb,
    abi::{CLOSED, FlowKey, Splice},
    conntrack::state::ending,
    cookie::read_options,
    respond::segment::{self, Data, Header, NO_DATA, Shape},
    wire::ip::Family,
    wire::options::{Offer, Options, Stamps},
    wire::protocol::{ACK, RST, SYN},
};

/// A server that answers the header and never takes it would keep a packet circling.
const REPEATS_MAX: u32 = 64;
/// Each segment of the client's initial window may cause a reset that is not final.
const RESETS_MAX: u32 = 16;

/// Translates a server's segment, or answers it. Returns who gets the packet.
#[inline(always)]
pub(crate) fn segment<F: Family, P: Skb, T: SpliceTables>(
    packet: &mut P,
    key: &FlowKey,
    tables: &T,
) -> Result<Side, Reason> {
    let splice = tables.splice(key).ok_or(Reason::SpliceUnexpected)?;
    let mut options = Options::NONE;
    if splice.phase != Splice::OPEN || splice.stamp_shift != 0 {
        read_options::<F, _, _>(packet, &mut options, tables);
    }
    let (Header { sequence, acknowledged, flags }, _) = segment::read::<F, _>(packet);
    if splice.phase < Splice::CONFIRMED {
        if let Some(receiver) = handshake::<F, _, _>(packet, (key, splice), &options, tables)? {
            return Ok(receiver);
        }
    } else if flags & SYN != 0
        && (splice.phase == Splice::OPEN || sequence.wrapping_add(1) != splice.server_start)
    {
        return Err(Reason::SpliceUnexpected);
    }
    let splice = tables.splice(key).ok_or(Reason::SpliceUnexpected)?;
    let lacks_header = splice.phase != Splice::OPEN
        && splice.header != 0
        && flags & RST == 0
        && !has_reached(acknowledged, splice.client_start);
    if lacks_header || is_early_reset(splice, sequence, flags) {
        (splice.repeats < REPEATS_MAX).then_some(()).ok_or(Reason::SpliceUnexpected)?;
        tables.edit_splice(key, |it| {
            it.repeats += 1;
            if lacks_header {
                it.header_stamps = [options.stamps.echo, options.stamps.value];
            }
        });
        let splice = tables.splice(key).ok_or(Reason::SpliceUnexpected)?;
        turn_around::<F, _>(packet)?;
        header::write::<F, _, _>(packet, (key, splice), tables)?;
        return Ok(Side::Task);
    }
    if flags & SYN != 0 {
        return open_window::<F, _>(packet, splice, options.stamps).map(|()| Side::Client);
    }
    tables.edit_splice(key, |it| {
        it.ends[1] = it.ends[1].max(ending(flags));
        if flags & (ACK | RST) == ACK {
            (it.acknowledged, it.phase) = (acknowledged, Splice::OPEN);
        }
    });
    let window = splice.window_for_client(segment::window::<F, _>(packet), splice.server_scale);
    renumber::<F, _>(packet, [sequence.wrapping_sub(splice.shift()), acknowledged], window)?;
    if splice.stamp_shift != 0 && options.stamps.at != 0 {
        add_to_option::<F, _>(packet, options.stamps.at, splice.stamp_shift.wrapping_neg())?;
    }
    Ok(Side::Client)
}

/// Whether a reset may only mean that the client's data has arrived before the header.
///
/// A server that uses SYN cookies has no connection until the header arrives, and resets all other
/// segments. An open connection's reset has an ACK. If the header was merely overtaken, its ACK may
/// come before the reset.
#[inline(always)]
const fn is_early_reset(splice: &Splice, sequence: u32, flags: u8) -> bool {
    flags & (RST | ACK) == RST
        && splice.header != 0
        && sequence == splice.server_start
        && splice.acknowledged == splice.client_start
        && splice.ends[1] != CLOSED
        && splice.repeats < RESETS_MAX
}

/// Handles a segment that comes before both handshakes are complete. `None` for the SYN-ACK after a
/// cookie, which completes them.
#[inline(always)]
fn handshake<F: Family, P: Skb, T: SpliceTables>(
    packet: &mut P,
    (key, splice): (&FlowKey, &Splice),
    options: &Options,
    tables: &T,
) -> Result<Option<Side>, Reason> {
    let (Header { sequence, acknowledged, flags }, _) = segment::read::<F, _>(packet);
    let is_answer = flags & ACK != 0 && acknowledged == splice.header_start();
    let shown = match (flags & (SYN | RST), is_answer) {
        (SYN, true) if splice.is_by_cookie != 0 => {
            let Options { stamps, offer, .. } = options;
            let shift =
                if stamps.at == 0 { 0 } else { stamps.value.wrapping_sub(splice.stamp_shift) };
            tables.edit_splice(key, |it| {
                (it.server_start, it.stamp_shift) = (sequence.wrapping_add(1), shift);
                (it.server_scale, it.phase) = (offer.scale, Splice::CONFIRMED);
            });
            return Ok(None);
        }
        (SYN, true) => {
            tables.edit_splice(key, |it| {
                (it.server_start, it.phase) = (sequence.wrapping_add(1), Splice::ANSWERED);
            });
            splice.shown_start.wrapping_sub(1)
        }
        (RST, true) => {
            tables.edit_splice(key, |it| it.ends[1] = CLOSED);
            splice.shown_start
        }
        (0, false) if splice.phase == Splice::CONNECTING && flags & ACK != 0 => {
            // The server has an earlier connection on these ports, which the client cannot reset.
            turn_around::<F, _>(packet)?;
            let reset = Header { sequence: acknowledged, acknowledged: 0, flags: RST };
            replace::<F, _, 0>(packet, (reset, Shape { window: 0, options: 0 }), &NO_DATA)?;
            return Ok(Some(Side::Task));
        }
        _ => return Err(Reason::SpliceUnexpected),
    };
    let window = segment::window::<F, _>(packet);
    renumber::<F, _>(packet, [shown, splice.client_start], window)?;
    Ok(Some(Side::Client))
}

/// Replaces a SYN-ACK by a keepalive with one old byte. That opens the client's window, and its ACK
/// completes the server's handshake, even if the server is to speak first.
#[inline(always)]
fn open_window<F: Family, P: Skb>(
    packet: &mut P,
    splice: &Splice,
    stamps: Stamps,
) -> Result<(), Reason> {
    let (sequence, acknowledged) = (splice.shown_start.wrapping_sub(1), splice.client_start);
    let window = splice.window_for_client(segment::window::<F, _>(packet), Offer::NO_SCALE);
    let header = (Header { sequence, acknowledged, flags: ACK }, Shape { window, options: 12 });
    let stamps = Stamps { value: stamps.value.wrapping_sub(splice.stamp_shift), ..stamps };
    replace::<F, _, 13>(packet, header, &Data::of_words(stamps.words()))
}
