//! TC at the host's side of a task's veth: a reply gets its frontend's address and goes back.
//!
//! A task speaks with its own addresses only. Each of its interfaces is on one network; this one is
//! the ingress network's, where it has clients and no peers, or leads to external networks alone.
//! What answers no client goes to external networks, if the task has a way there.
//!
//! Invariant: nothing from a task reaches the host's stack as it is, so there is no verdict `Pass`
//! here. What is for the host comes there by the loopback, translated. ARP never does: the task's
//! gateway is a permanent neighbour and no prefix is on its link, so nothing of ours asks, while
//! each question would cost the host an entry of its neighbour table, of which there is one for all
//! namespaces.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{
        Config, Counter, DIRECT_BY_UPLINK, DIRECT_RETURN, EGRESS, Endpoint, Node, VIA_INGRESS,
        VNI_RETURN,
    },
    handover::conclude,
    nat::headers::read,
    nat::reverse::{key_of, restore_frontend},
    nat::snat::{self, Exit},
    tunnel::encap::encapsulate,
    tunnel::exit::{to_client, uplink_to},
    wire::ip::{Coverage, ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, ParseError, V4, V6},
    wire::packet::{ETHERTYPE_ARP, ethertype, macs_in_words},
};

/// Decides on a packet from a task.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn task_tc<P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = Counter { packets: packet.segments().into(), bytes: packet.length().into() };
    let mut uplink = 0;
    let decided = match ethertype(packet) {
        ETHERTYPE_IPV4 => decide::<V4, _, _>(packet, tables, &mut uplink),
        ETHERTYPE_IPV6 => decide::<V6, _, _>(packet, tables, &mut uplink),
        other => Err(not_ip(other)),
    };
    let decided = match decided {
        Ok(Sent::Reply(verdict, reason)) => (verdict, reason),
        Ok(Sent::Egress(exit)) => exit.send(packet, uplink, tables),
        Err(reason) => (Verdict::DROP, reason),
    };
    conclude(decided, tables, add)
}

/// Where a task's packet goes.
enum Sent {
    /// To a client that asked the task.
    Reply(Verdict, Reason),
    /// To whom the task asks itself.
    Egress(Exit),
}

/// The endpoint that a packet from a task is of, by its MAC, interface and source address; and
/// where the packet comes from and goes.
///
/// # Errors
/// The reason to drop it for.
#[inline(always)] // one caller per program
pub(crate) fn sender<'t, F: Family, P: Skb, T: Tables>(
    packet: &P,
    tables: &'t T,
) -> Result<(&'t Endpoint, [F::Bits; 2]), Reason> {
    let ends = F::addresses(packet).ok_or(Reason::TaskMalformed)?;
    if F::is_for_neighbours(ends[1]) {
        return Err(Reason::TaskArp);
    }
    // The tag would leave with the packet, into a network that the task has no part in.
    if packet.vlan().is_some() {
        return Err(Reason::TaskSpoofed);
    }
    let [_, mac] = macs_in_words(packet).ok_or(Reason::TaskNotIp)?;
    let endpoint = tables.endpoint(mac).ok_or(Reason::TaskSpoofed)?;
    if endpoint.ifindex != packet.interface() || F::address_of(endpoint) != Some(ends[0]) {
        return Err(Reason::TaskSpoofed);
    }
    Ok((endpoint, ends))
}

/// Why a frame of this type goes nowhere.
#[inline(always)]
pub(crate) fn not_ip(ethertype: u16) -> Reason {
    if ethertype == ETHERTYPE_ARP { Reason::TaskArp } else { Reason::TaskNotIp }
}

/// Sends a reply to its client, and everything else to external networks.
///
/// * `uplink` - leaves with the default uplink. Beside the result, where programs would
///   read it before it is written.
///
/// # Errors
/// The reason to drop it for.
#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    tables: &T,
    uplink: &mut u32,
) -> Result<Sent, Reason> {
    let (endpoint, [source, _]) = sender::<F, _, _>(packet, tables)?;
    let (ip, error) = read::<F, _, _>(packet, 0, tables);
    let has_egress = || endpoint.flags & EGRESS != 0;
    match error {
        None => {}
        Some(ParseError::Foreign) if has_egress() => return Ok(Sent::Egress(Exit::Stage)),
        Some(_) => return Err(Reason::TaskMalformed),
    }
    // An error about another's flow.
    if ip.source != source {
        return Err(Reason::TaskSpoofed);
    }
    // No end of a path has cause to say that. Its client would believe it of all that this node
    // sends.
    if ip.coverage == Coverage::Quoted && F::is_too_big(packet) {
        return Err(Reason::TaskMalformed);
    }
    let key = key_of(&ip, 0);
    let Some(flow) = tables.flow(&key) else {
        if !has_egress() {
            return Err(Reason::TaskNoFlow);
        }
        *uplink = tables.config().map_or(0, |config| config.uplink);
        return Ok(Sent::Egress(snat::snat_known(packet, &ip, tables)));
    };
    let config = tables.config().ok_or(Reason::NotReady)?;
    if config.node == 0 || config.uplink == 0 {
        return Err(Reason::NotReady);
    }
    // The way back first: a packet without one stays as it was.
    let node = if flow.node == config.node {
        None
    } else {
        let node = tables.node(flow.node).filter(|node| node.address != [0; 16]);
        Some(node.ok_or(Reason::TaskNoNode)?)
    };
    if !restore_frontend(packet, &ip, &key, flow, tables) {
        return Err(Reason::TaskRefused);
    }
    // Addresses are read again: kept all the while, they would take room that Linux 6.1 does not
    // have.
    let Some(node) = node else {
        let ends = F::addresses(packet).ok_or(Reason::TaskRefused)?;
        return Ok(Sent::Reply(to_client::<F, _>(packet, ends, config), Reason::TaskReplied));
    };
    if config.flags & DIRECT_RETURN != 0
        && flow.client_end & VIA_INGRESS == 0
        && let Some(uplink) = direct_uplink::<F, _, _>(packet, node, config, tables)
    {
        return Ok(Sent::Reply(Verdict::neighbour(uplink), Reason::TaskReplied));
    }
    let way = encapsulate(packet, &ip, (VNI_RETURN, ip.spread()), node, config);
    Ok(Sent::Reply(way.ok_or(Reason::TaskRefused)?, Reason::TaskTunneled))
}

/// The uplink by which a reply, which has its frontend's address by now, may leave straight to its
/// client.
///
/// * `ingress` - the node that the client asked.
#[inline(always)]
fn direct_uplink<F: Family, P: Skb, T: Tables>(
    packet: &P,
    ingress: &Node,
    config: &Config,
    tables: &T,
) -> Option<u32> {
    let [frontend, client] = F::addresses(packet)?;
    // A node's own clients hear from it alone.
    if client == frontend
        || F::is_host_local(frontend)
        || F::wide(client) == ingress.address
        || tables.is_own(&F::wide(client))
    {
        return None;
    }
    let uplink = uplink_to::<F, _>(packet, config);
    let is_direct =
        config.flags & DIRECT_BY_UPLINK == 0 || tables.uplink(uplink)?.flags & DIRECT_RETURN != 0;
    is_direct.then_some(uplink)
}
