//! TC at the host's side of a task's veth on an overlay network: to the network's other tasks.
//!
//! There is no ARP, no flooding and no learning: `PEERS` says what an address of a network stands
//! for, on every node. A packet for a task's own address goes there as it is, whatever it carries.
//! One for a service's address goes to the task that the ring names and is translated at that
//! task's node, exactly as a client's request from outside (`dnat`); the answer gets the service's
//! address back before it leaves. So no flow is stored at the node that asks. The address of a
//! [task that stops](crate::conntrack::former_task) works like its service's, and unknown ones are
//! rejected.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{
        Caller, Config, CookieCheck, Counter, Endpoint, Flow, HAS_POLICY, NO_PREVIOUS_OWNERS, Peer,
        Request, Stage,
    },
    conntrack::call::{Call, Sighting},
    conntrack::{former_task, hairpin, track},
    handover::{Decision, conclude, discard, leave_to, weight},
    hooks::fast_path::deliver_request,
    hooks::own_address,
    hooks::sender::{not_ip, sender},
    lb::select::{ring_and_hash, steer},
    nat::dnat,
    policy::clearance::has_data,
    tunnel::encap::encapsulate,
    wire::bytes::{MacWords, mac_words},
    wire::echo,
    wire::inner_source::InnerSource,
    wire::ip::{Coverage, ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, Ip, V4, V6, tcp_flags},
    wire::packet::{ethertype, put_macs},
    wire::protocol::{ACK, Protocol, RST, SYN, begins},
};

/// Decides on a packet from a task on its way to another.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn overlay_tc<P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    let decided = match ethertype(packet) {
        ETHERTYPE_IPV4 => decide::<V4, _, _>(packet, tables, add),
        ETHERTYPE_IPV6 => decide::<V6, _, _>(packet, tables, add),
        other => Err(not_ip(other)),
    };
    conclude(decided.unwrap_or_else(|reason| discard(reason, tables)), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T, add: Counter) -> Decision {
    let (endpoint, _) = sender::<F, _, _>(packet, tables)?;
    let Ok(ip) = F::parse(packet) else { return Ok(leave_to(Stage::Overlay)) };
    to_peer(packet, (&ip, true), (endpoint, [ip.source, ip.destination]), tables, add)
}

/// Sends a task's packet to the task or service that has its destination address.
///
/// * `has_ports` - whether `ip` is valid.
#[inline(always)]
pub(crate) fn to_peer<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    (ip, has_ports): (&Ip<F>, bool),
    (endpoint, [source, destination]): (&Endpoint, [F::Bits; 2]),
    tables: &T,
    add: Counter,
) -> Decision {
    let config = tables.config().filter(|config| config.node != 0).ok_or(Reason::NotReady)?;
    let vni = endpoint.vni;
    if !F::are_neighbours(source, destination) {
        return Err(Reason::TaskNoPeer);
    }
    let peer = tables.peer(&F::peer(destination, vni)).ok_or(Reason::TaskNoPeer)?;
    let own_ring = tables.backend(endpoint.backend()).map_or(0, |backend| backend.service);
    let is_member = peer.ring == own_ring;
    let asks_service = match peer.state {
        0 => peer.backend == 0,
        // Its fellows mean that very task, as the members of a database do.
        Peer::DRAINING..=Peer::EXPIRED if is_member || peer.ring == 0 => false,
        state => former_task::leads_to_service(packet, ip, vni, state, tables),
    };
    if asks_service {
        // The response will come from an address that is no virtual IP.
        if peer.state == Peer::ENDED && has_ports && is_own_datagram(ip) {
            tables.sight(Call::from_task(ip, vni), Sighting::Sent);
        }
        let task = Asking { endpoint, is_member };
        return ask(packet, (ip, has_ports), task, peer.ring, tables, config, add);
    }
    to_task(packet, (ip, has_ports), (endpoint, [source, destination]), peer, config, tables)
}

/// The same for a task's address.
#[inline(always)]
pub(crate) fn to_task<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    (ip, has_ports): (&Ip<F>, bool),
    (sender, [source, destination]): (&Endpoint, [F::Bits; 2]),
    peer: Peer,
    config: &Config,
    tables: &T,
) -> Decision {
    let vni = sender.vni;
    if peer.backend == 0 {
        return Err(Reason::TaskPeerEnded);
    }
    // What was asked by the service's address must be answered from there.
    if has_ports {
        // Nor is an error about another's flow an answer. One that is not read here, because of
        // options, is between the tasks, as all that is not TCP or UDP.
        if ip.source != source {
            return Err(Reason::TaskSpoofed);
        }
        if tcp_flags(packet, ip) & (SYN | ACK) == SYN | ACK {
            tables.sight(Call::from_task(ip, vni), Sighting::Accepted);
        } else if sender.flags & HAS_POLICY != 0
            && has_data(packet, ip)
            && tcp_flags(packet, ip) & RST == 0
            && !tables.is_cleared(Call::from_task(ip, vni))
        {
            return Ok(leave_to(Stage::Review));
        }
        let mut flow = Flow::default();
        if track::response(packet, ip, vni, &mut flow, tables)? {
            let is_translated = F::narrow(&flow.frontend) != source
                || u16::from_be(flow.client_port) != ip.destination_port;
            if is_translated && !dnat::reverse(packet, ip, &flow) {
                return Err(Reason::TaskRefused);
            }
        } else if is_own_datagram(ip) {
            tables.sight(Call::from_task(ip, vni), Sighting::Sent);
        }
    }
    let backend = tables.backend(peer.backend).ok_or(Reason::TaskNoPeer)?;
    let task = mac_words(&backend.mac);
    if backend.node == config.node {
        // Tables change while they are read: the number may mean a task of another network by now.
        let here = tables
            .endpoint(task)
            .filter(|here| here.vni == vni && F::address_of(here) == Some(destination));
        let here = here.ok_or(Reason::TaskNoEndpoint)?;
        let reasons = [Reason::TaskDelivered, Reason::TaskRefused];
        return own_address::deliver::<F, _, _>(packet, (task, here), reasons, tables);
    }
    let macs = [task, mac_words(&NO_PREVIOUS_OWNERS)];
    tunnel(packet, ip, macs, backend.node, vni, tables, config)
}

/// Whether these are the headers of a UDP datagram, and not of one that an error quotes.
#[inline(always)]
fn is_own_datagram<F: Family>(ip: &Ip<F>) -> bool {
    ip.protocol == Protocol::Udp && ip.coverage != Coverage::Quoted
}

/// Puts a packet into the tunnel to a node.
///
/// * `macs` - the task that it is for, and the previous owners.
#[inline(always)]
fn tunnel<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    macs: [MacWords; 2],
    node: u16,
    vni: u32,
    tables: &T,
    config: &Config,
) -> Decision {
    let node = tables.node(node).filter(|node| node.address != [0; 16]);
    let node = node.ok_or(Reason::TaskNoNode)?;
    if !put_macs(packet, macs) {
        return Err(Reason::TaskRefused);
    }
    let way = encapsulate(packet, ip, (vni, ip.spread()), (node, config), tables);
    Ok((way.ok_or(Reason::TaskRefused)?, Reason::TaskForwarded))
}

/// A task that asks a service.
struct Asking<'e> {
    endpoint: &'e Endpoint,
    /// Whether it is one of the service's own tasks.
    is_member: bool,
}

/// A packet for a service's address.
#[inline(always)]
fn ask<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    (ip, has_ports): (&Ip<F>, bool),
    task: Asking<'_>,
    ring: u16,
    tables: &T,
    config: &Config,
    add: Counter,
) -> Decision {
    if !has_ports && echo::reply::<F, _>(packet) {
        return if hairpin::turn_back::<F, _>(packet) {
            Ok((Verdict::peer(task.endpoint.ifindex), Reason::TaskEchoed))
        } else {
            Err(Reason::TaskRefused)
        };
    }
    if !has_ports {
        return Err(Reason::TaskMalformed);
    }
    if F::address_of(task.endpoint) != Some(ip.source) {
        // An error about another's flow.
        return Err(Reason::TaskSpoofed);
    }
    let vni = task.endpoint.vni;
    let (key, hash) = ring_and_hash(ip, ring, (0, 0));
    let slot = tables.slot(key, hash).ok_or(Reason::TaskNoBackend)?;
    let slot = steer(slot, ip, ring, || begins(tcp_flags(packet, ip)), tables);
    // The slot may be the task's own only since a moment ago, so all but a SYN may be another's.
    let is_own_slot = slot.backend() == task.endpoint.backend();
    let opens = is_own_slot && begins(tcp_flags(packet, ip));
    if task.is_member && hairpin::is_own(ip, vni, opens, tables) {
        return hairpin::return_to::<F, _>(packet, ip.coverage, task.endpoint);
    }
    let backend = tables.backend(slot.backend()).ok_or(Reason::TaskNoBackend)?;
    if backend.node == 0 {
        return Err(Reason::TaskNoBackend);
    }
    tables.count_service(ring, add);
    let source = InnerSource::in_slot(slot);
    if backend.node != config.node {
        let macs = [mac_words(&backend.mac), source.words()];
        return tunnel(packet, ip, macs, backend.node, vni, tables, config);
    }
    let (mac_start, mac_end) = mac_words(&backend.mac);
    let request = Request {
        mac_start,
        mac_end,
        service: ring,
        vni,
        target_port: ip.destination_port,
        ingress: 0,
        caller: Caller::Overlay,
        delivery: source.delivery(),
        marks: 0,
        cookie: CookieCheck::Pending,
    };
    if is_own_slot {
        tables.hand_over(&request);
        return Ok(leave_to(Stage::Begin));
    }
    deliver_request(packet, ip, &request, config, tables, add)
}
