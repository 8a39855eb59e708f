//! XDP at the uplink: a client's packet for a task on another node [leaves at
//! once](crate::hooks::request_xdp), and so does the task's [response](crate::hooks::reply_xdp).
//!
//! There are two main programs. The first is short: it handles what needs none of the rare steps of
//! [`choose`], and passes what is not ours. It leaves the other requests to the second by a tail
//! call, before it has changed or counted anything. Only the second decides on
//! [tags](crate::hooks::tag_xdp), and the first [repeats](crate::hooks::run_xdp) its decision for
//! the large segments that follow.
//!
//! Both leave SYNs that get a [cookie](crate::hooks::cookie_xdp), and the segments of
//! [external backends](crate::hooks::external_xdp), to further programs.
//!
//! TC decides on whatever they pass: packets for local tasks (after GRO, which XDP comes before),
//! fragments, options, and packets that are too big for the path.

use crate::{
    Reason, Tables, Verdict,
    abi::{Config, Run, Slot, Target},
    hooks::external_xdp::leave_to_forwarder,
    hooks::reply_xdp::{return_reply, return_tagged},
    hooks::request_xdp::{next_node, untagged},
    hooks::run_xdp::follow,
    hooks::tag_xdp::{self, may_tag},
    hooks::verdict_xdp::{pass, sent, weight},
    lb::screening::{Miss, Origin},
    lb::select::{Choice, choose, choose_plain},
    nat::snat_port::{is_response, may_be_response},
    runs,
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, Ip, ParseError, V4, V6},
    wire::packet::{Frame, ethertype},
    wire::protocol::{Protocol, TCP, UDP, frontend_index},
};

/// Decides on a packet from the uplink, or leaves it to [`general_xdp`].
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn ingress_xdp<P: Frame, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    match runs::type_of_large(packet) {
        ETHERTYPE_IPV4 => return large_segment::<V4, _, _>(packet, tables),
        ETHERTYPE_IPV6 => return large_segment::<V6, _, _>(packet, tables),
        _ => {}
    }
    match ethertype(packet) {
        ETHERTYPE_IPV4 => shortcut::<V4, _, _>(packet, tables),
        ETHERTYPE_IPV6 => shortcut::<V6, _, _>(packet, tables),
        _ => pass(packet, Reason::XdpForeign, tables),
    }
}

/// Decides on any request, and passes all other packets.
#[inline(always)] // as above
pub fn general_xdp<P: Frame, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    match ethertype(packet) {
        ETHERTYPE_IPV6 => request::<V6, _, _>(packet, tables),
        _ => request::<V4, _, _>(packet, tables),
    }
}

/// These get code of their own, so that other packets pay nothing for runs.
#[inline(always)]
fn large_segment<F: Family, P: Frame, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    if let Some(verdict) = follow::<F, _, _>(packet, tables) {
        return verdict;
    }
    plain_request::<F, true, _, _>(packet, Protocol::Tcp, tables).unwrap_or(Verdict::GENERAL_XDP)
}

#[inline(always)]
fn shortcut<F: Family, P: Frame, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    // Each protocol gets code of its own, in which the compiler knows it.
    let verdict = match F::protocol(packet) {
        Some(TCP) => plain_request::<F, false, _, _>(packet, Protocol::Tcp, tables),
        Some(UDP) => {
            let add = weight(packet);
            if return_reply::<F, _, _>(packet, tables).is_some() {
                tables.count_constant(Reason::XdpReturned, None, add);
                return Verdict::TRANSMIT;
            }
            plain_request::<F, false, _, _>(packet, Protocol::Udp, tables)
        }
        _ => None,
    };
    verdict.unwrap_or(Verdict::GENERAL_XDP)
}

/// `None`, with nothing changed or counted, for a packet that the second program must decide.
#[inline(always)]
fn plain_request<F: Family, const IS_LARGE_TCP: bool, P: Frame, T: Tables>(
    packet: &mut P,
    protocol: Protocol,
    tables: &T,
) -> Option<Verdict> {
    let ip = &Ip { protocol, ..F::parse(packet).ok()? };
    let frontend = tables.frontend(frontend_index(protocol, ip.destination_port))?;
    if frontend.service == 0 {
        // The tunnel's port is no frontend's.
        if protocol == Protocol::Tcp && return_tagged(packet, ip, tables).is_some() {
            tables.count_constant(Reason::BypassReturned, None, weight(packet));
            return Some(Verdict::TRANSMIT);
        }
        if protocol == Protocol::Tcp && may_be_response(ip, tables) {
            return Some(Verdict::FROM_SERVER_XDP);
        }
        if IS_LARGE_TCP {
            runs::begin::<F, _, _>(packet, Run::FOREIGN, tables);
        }
        return Some(pass(packet, Reason::XdpForeign, tables));
    }
    if protocol == Protocol::Udp && may_be_response(ip, tables) {
        return None;
    }
    let config = tables.config()?;
    let choice = choose_plain(ip, frontend, config, packet, tables)?;
    if choice.slot.has(Slot::COOKIES) {
        return Some(Verdict::COOKIE_XDP);
    }
    let node = match next_node(packet, choice.backend.node, config, tables) {
        Ok(node) => node,
        Err(Reason::XdpLocal) if is_for_forwarder(ip, &choice) => {
            return Some(leave_to_forwarder(&choice, tables));
        }
        Err(Reason::XdpLocal) => {
            if IS_LARGE_TCP {
                runs::begin::<F, _, _>(packet, Run::LOCAL, tables);
            }
            return Some(pass(packet, Reason::XdpLocal, tables));
        }
        Err(Reason::XdpEncrypted) => return Some(pass(packet, Reason::XdpEncrypted, tables)),
        Err(_) => return None,
    };
    let is_bulk = IS_LARGE_TCP && runs::is_bulk(packet, ip);
    if may_tag((ip, is_bulk), choice.hash, (node, config), tables) {
        return None;
    }
    let result = untagged(packet, (ip, is_bulk), || Target::of(&choice), (node, config), tables);
    sent(packet, result, tables)
}

#[inline(always)]
fn request<F: Family, P: Frame, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let ip = match F::parse(packet) {
        Ok(ip) => ip,
        Err(error) => {
            tables.count(unparsed(error), weight(packet));
            return Verdict::PASS;
        }
    };
    let chosen = choose(&ip, Origin::NetworkAtXdp, packet, || is_response(&ip, tables), tables);
    let (verdict, reason) = match chosen {
        // No wire leads to the loopback's address, which serves the host's own clients.
        Ok(_) if F::is_host_local(ip.destination) => (Verdict::PASS, Reason::XdpForeign),
        Ok(choice) if choice.slot.has(Slot::COOKIES) => return Verdict::COOKIE_XDP,
        Ok(choice) => match tables.config() {
            Some(config)
                if choice.backend.node == config.node && is_for_forwarder(&ip, &choice) =>
            {
                return leave_to_forwarder(&choice, tables);
            }
            Some(config) => match send(packet, &ip, &choice, config, tables) {
                Ok(()) => return Verdict::TRANSMIT,
                Err(Reason::XdpRefused) => (Verdict::DROP, Reason::XdpRefused),
                Err(reason) => (Verdict::PASS, reason),
            },
            None => (Verdict::PASS, Reason::NoConfig),
        },
        Err(Miss::Foreign) => (Verdict::PASS, Reason::XdpForeign),
        Err(Miss::NotAllowed) => (Verdict::DROP, Reason::XdpNotAllowed),
        Err(Miss::Denied) => (Verdict::DROP, Reason::XdpDenied),
        Err(Miss::OverRate) => (Verdict::DROP, Reason::XdpRateLimited),
        Err(Miss::OverClientRate) => (Verdict::DROP, Reason::XdpClientRateLimited),
        Err(Miss::Uncharged) => (Verdict::PASS, Reason::XdpMetered),
        Err(Miss::NoBackend) => (Verdict::PASS, Reason::XdpNoBackend),
        Err(Miss::Unreachable) => (Verdict::PASS, Reason::XdpUnreachable),
        Err(Miss::Health) => (Verdict::PASS, Reason::XdpHealth),
    };
    tables.count(reason, weight(packet));
    verdict
}

#[inline(always)]
fn is_for_forwarder<F: Family>(ip: &Ip<F>, choice: &Choice<'_>) -> bool {
    choice.slot.has(Slot::EXTERNAL) && ip.protocol == Protocol::Tcp
}

/// Sends and counts a request whose task is chosen.
#[inline(always)]
fn send<F: Family, P: Frame, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    choice: &Choice<'_>,
    config: &Config,
    tables: &T,
) -> Result<(), Reason> {
    let node = match next_node(packet, choice.backend.node, config, tables) {
        Ok(node) => node,
        Err(reason) => {
            if reason == Reason::XdpLocal && ip.protocol == Protocol::Tcp {
                runs::begin::<F, _, _>(packet, Run::LOCAL, tables);
            }
            return Err(reason);
        }
    };
    let (target, request) = (|| Target::of(choice), (ip, runs::is_bulk(packet, ip)));
    match may_tag(request, choice.hash, (node, config), tables) {
        true => tag_xdp::send(packet, request, &mut target(), (node, config), tables),
        false => untagged(packet, request, target, (node, config), tables),
    }
}

#[inline(always)]
const fn unparsed(error: ParseError) -> Reason {
    match error {
        ParseError::Foreign => Reason::XdpForeign,
        ParseError::Malformed => Reason::XdpMalformed,
        ParseError::Options => Reason::XdpOptions,
        ParseError::Fragment => Reason::XdpFragment,
    }
}
