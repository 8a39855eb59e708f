//! `ping` from a task to external networks, and what comes back: the answer, or an error about it,
//! as `traceroute` reads them.
//!
//! An echo request has no ports: its identifier stands in the place of one, and is translated like
//! one.

use crate::{
    Reason, Skb, Verdict,
    abi::{SnatEntry, SnatKey},
    nat::snat::{Exit, config_for, track},
    nat::snat_port::answered_task,
    nat::{NatTables, SnatEvent},
    wire::bytes::mac_words,
    wire::ip::{Family, Side},
    wire::packet::{macs, put_macs},
};

/// Gives a task's echo request its new source, as
/// [`snat_from_task`](crate::nat::snat::snat_from_task) does with the rest.
#[inline(always)] // one caller
pub(crate) fn snat_request<F: Family, P: Skb, T: NatTables>(
    packet: &mut P,
    tables: &T,
    uplink: u32,
) -> Exit {
    match translate::<F, _, _>(packet, tables, uplink) {
        Ok(exit) => exit,
        Err(reason) => Exit::Dropped(reason),
    }
}

#[inline(always)]
fn translate<F: Family, P: Skb, T: NatTables>(
    packet: &mut P,
    tables: &T,
    uplink: u32,
) -> Result<Exit, Reason> {
    let (kind, id) = F::echo_id(packet).ok_or(Reason::TaskMalformed)?;
    let [source, destination] = F::addresses(packet).ok_or(Reason::TaskMalformed)?;
    let [_, task] = macs(packet).ok_or(Reason::TaskMalformed)?;
    if kind != F::ECHO[0] {
        return Err(Reason::TaskMalformed);
    }
    config_for::<F, _>(destination, tables)?;
    let mut key =
        SnatKey { remote: F::wide(destination), protocol: F::ICMP.into(), ..Default::default() };
    let mut entry = SnatEntry {
        owner: SnatEntry::owner(task, id.to_be()),
        seen: tables.now(),
        ..Default::default()
    };
    track::<F, _>(&mut key, &mut entry, (true, false), uplink, tables)?;
    let address = F::narrow(&entry.address);
    if !F::write_echo_id(packet, Side::Task, [source, address], u16::from_be(key.port)) {
        return Err(Reason::TaskRefused);
    }
    Ok(Exit::of::<F>(address, destination))
}

/// Gives a task the answer to its echo request, or an error about it; `None`, with the packet
/// untouched, for everything else.
#[inline(always)] // one caller per program
pub(crate) fn answer_to_task<F: Family, P: Skb, T: NatTables>(
    packet: &mut P,
    tables: &T,
) -> Option<Verdict> {
    let [source, destination] = F::addresses(packet)?;
    let answer = F::echo_id(packet);
    let (id, remote) = match answer {
        Some((kind, id)) if kind == F::ECHO[1] => (id, source),
        Some(_) => return None,
        None => F::quoted_echo(packet)?,
    };
    let key = SnatKey {
        remote: F::wide(remote),
        port: id.to_be(),
        protocol: F::ICMP.into(),
        ..Default::default()
    };
    let (entry, endpoint) = answered_task::<F, _>(&key, destination, tables)?;
    // An error says that somebody else did not get through.
    if entry.answered == 0 && answer.is_some() {
        tables.note_snat(&key, SnatEvent::Answered);
    }
    let (address, interface) = (F::address_of(endpoint)?, endpoint.ifindex);
    let (task, id) = entry.task();
    let macs = [mac_words(&task), mac_words(&endpoint.gateway)];
    let (addresses, id) = ([destination, address], u16::from_be(id));
    let is_written = match answer {
        Some(_) => F::write_echo_id(packet, Side::Client, addresses, id),
        None => F::write_quoted_echo(packet, addresses, id),
    };
    let is_written = is_written && put_macs(packet, macs);
    Some(if is_written { Verdict::peer(interface) } else { Verdict::DROP })
}
