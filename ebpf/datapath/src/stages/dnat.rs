//! Destination NAT at the node of a request's task: from the published address to the task's own.
//!
//! 1. [`named_task`] and, where that task does not know the flow, [`previous_owner`] find the task.
//!    They write nothing.
//! 2. [`track`] remembers the flow, so that the answer finds back.
//! 3. [`translate`] gives the packet the task's address and port.
//!
//! A hook does this only where step 1 needs no search. It leaves the rest to
//! [`begin_tc`](crate::stages::begin), which starts again from step 1.
//!
//! The task sees its clients' own addresses, and all that tells two flows of one client apart is
//! the client's port, because all published addresses become the task's one. But a client chooses
//! its port for each server anew, so it may use one port for two published addresses at a time:
//!
//! * A new TCP connection gets an [alternate port](crate::conntrack::alternate_port), by which the task tells
//!   the two apart. The reply gets the client's own port back. Where all alternates are taken, too,
//!   the SYN is dropped: better than to break a connection that stands.
//! * Once a connection has ended, its port is free.
//! * A segment of a connection that nobody knows gets an alternate port, too, where the task
//!   refuses it. It is of a task that is gone, and must not break the connection that has the port.
//! * A datagram gets an alternate port, too. Nothing tells when a UDP flow ends, so its port is
//!   free once its client has been silent for half a minute. Where all are taken, the datagram
//!   takes its own port over.
//!
//! # Floods
//! Who sends one packet under each of a million addresses must not push out the flows of others. So
//! a new flow is unconfirmed, and evicts no flow that is confirmed. A connection is confirmed when
//! its client acknowledges the task's last segment, a UDP flow by its second datagram.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{
        Backend, CLOSED, Caller, Config, Counter, Endpoint, FINISHED, Flow, FlowKey, HANDSHAKE,
        INGRESS_MARKS, Node, OPEN, Request, UNCONFIRMED, VIA_INGRESS, VNI_DAISY_CHAIN,
    },
    conntrack::candidates::Candidates,
    conntrack::daisy_chain::endpoint_on,
    conntrack::events::Transition,
    conntrack::flow::{self, awaits_last, has_ended, is_acknowledged_by, is_same, is_udp},
    handover::Within,
    nat::rewrite::rewrite,
    tunnel::encap::divert,
    wire::bytes::{MacWords, mac_words},
    wire::ip::{Coverage, Family, Ip, Side, V6, tcp_flags},
    wire::packet::{Tunnel, put_macs},
    wire::previous_owners::PreviousOwners,
    wire::protocol::{Protocol, SYN, begins, both_ports},
};

/// What became of a request.
pub(crate) enum Delivery<'t> {
    /// It goes into the veth with this index.
    Task(u32),
    /// It goes to the node of a previous owner, unchanged so far.
    NextHop(NextHop<'t>),
    /// It needs a search, which the next stage does. Nothing is changed.
    Search,
}

/// The way to a previous owner on another node.
#[derive(Clone, Copy)]
pub(crate) struct NextHop<'t> {
    node: &'t Node,
    task: MacWords,
    previous_owners: PreviousOwners,
}

/// Gives a request to its task, or says which other node to ask.
///
/// A flow that is known as it is costs a look and no write. One that came through another node
/// before is answered the new way.
///
/// # Errors
/// The reason to drop it for.
#[inline(always)] // one caller per program
pub(crate) fn dnat_to_task<'t, F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    (request, within): (&Request, Within),
    config: &Config,
    tables: &'t T,
    add: Counter,
) -> Result<Delivery<'t>, Reason> {
    // The task's answer, which says what a stranger wants it to say, would leave a node of the
    // cluster for another node's tunnel. On an overlay network answers never leave for the underlay
    // as they are.
    let is_from_tunnel = ip.protocol == Protocol::Udp && ip.source_port == config.vxlan_port;
    if within == Within::Hook && request.vni == 0 && is_from_tunnel {
        return Err(Reason::FlowReflected);
    }
    let flags = tcp_flags(packet, ip);
    let [_, acknowledged] = F::tcp_numbers(packet).unwrap_or_default();
    let flow = request.flow(ip, flags, tables);
    // A local of its own: what a map is given stays in memory, all else in registers.
    let mut key = request.key(ip);
    let named =
        named_task::<F, _>(&mut key, &flow, (request, within), (ip.protocol, flags), tables)?;
    let target = match named.target {
        Some(target) => target,
        None if within == Within::Hook || named.candidates.is_empty() => {
            return Ok(Delivery::Search);
        }
        None => {
            let Named { candidates, open_only, .. } = named;
            let is_ipv6 = F::NUMBER == V6::NUMBER;
            let found = tables.find_owner(&mut key, &flow, candidates, open_only, is_ipv6);
            let backend = tables.backend(found.first()).ok_or(Reason::FlowUnknown)?;
            if backend.node != config.node {
                let next = next_hop(backend, found.rest(), open_only, request, tables)?;
                return Ok(Delivery::NextHop(next));
            }
            previous_owner::<F, _>(
                mac_words(&backend.mac),
                &key,
                &flow,
                open_only,
                request,
                tables,
            )?
        }
    };
    if target.is_previous_owner {
        tables.count(Reason::FlowSecond, add);
    }
    if matches!(ip.coverage, Coverage::Later | Coverage::Quoted) && target.entry.known.is_none() {
        return Err(Reason::FlowUnknown);
    }
    if matches!(target.entry.reason, Reason::FlowClash) {
        return Err(Reason::FlowClash);
    }
    // An error says nothing of the flow's future.
    if ip.coverage != Coverage::Quoted
        && !track(&key, flow, target.entry, (flags, acknowledged), request, tables, add)
    {
        return Err(Reason::FlowLost);
    }
    let interface = target.endpoint.ifindex;
    let ports = both_ports(u16::from_be(key.client_port), request.target_port);
    if translate(packet, ip, &target, ports) {
        Ok(Delivery::Task(interface))
    } else {
        Err(request.refused())
    }
}

/// Sends a request to the node of a previous owner; `None` when the kernel refuses.
#[inline(always)] // one caller per program
pub(crate) fn send_on<P: Skb>(
    packet: &mut P,
    next: NextHop<'_>,
    request: &Request,
    config: &Config,
) -> Option<Verdict> {
    let NextHop { node, task, previous_owners } = next;
    let daisy_chain = VNI_DAISY_CHAIN | u32::from(request.ingress);
    let vni = if request.vni == 0 { daisy_chain } else { request.vni };
    if !put_macs(packet, [task, previous_owners.words()]) {
        return None;
    }
    if let Some(verdict) = divert(packet, vni, node, config) {
        return Some(verdict);
    }
    let is_set = packet.set_tunnel(&Tunnel { vni, remote: node.address }, &config.address);
    is_set.then_some(Verdict::redirect(config.vxlan))
}

/// A task of this node that takes a request, and what is known of the flow there.
struct Target<'t, F: Family> {
    endpoint: &'t Endpoint,
    mac: MacWords,
    address: F::Bits,
    entry: Entry<'t>,
    /// The ring does not name the task any more, and it knows the flow.
    is_previous_owner: bool,
}

/// What the task says that a request names.
struct Named<'t, F: Family> {
    /// `None` where another one may know the flow, or another stage must choose its task or port.
    target: Option<Target<'t, F>>,
    /// Those to ask then.
    candidates: Candidates,
    /// Whether only a flow that has not ended may take the packet there.
    open_only: bool,
}

/// Looks at the task that a request names, and leaves the flow's key in `key`.
///
/// It takes the request, but for segments of a connection that it does not know while a previous
/// owner of the ring's slot may.
#[inline(always)]
fn named_task<'t, F: Family, T: Tables>(
    key: &mut FlowKey,
    flow: &Flow,
    (request, within): (&Request, Within),
    (protocol, flags): (Protocol, u8),
    tables: &'t T,
) -> Result<Named<'t, F>, Reason> {
    let mut open_only = request.open_only;
    let Some(endpoint) = endpoint_on(request.vni, request.mac(), tables) else {
        let candidates = candidates_of(request, 0);
        if request.is_first_hop() || candidates.is_empty() {
            return Err(request.no_endpoint());
        }
        return Ok(Named { target: None, candidates, open_only });
    };
    // Other hooks have taken the task from the service's ring themselves.
    if within == Within::Hook
        && request.caller == Caller::Mesh
        && is_of_another(endpoint, request.service, tables)
    {
        return Err(Reason::MeshOtherService);
    }
    // Once: the entry may become another task's while we look at it.
    let address = F::address_of(endpoint).ok_or_else(|| request.no_endpoint())?;
    key.task = F::wide(address);
    // The hook has looked under the client's own port, and the search begins there too.
    let needs_affinity = || request.needs_affinity(endpoint, tables);
    let is_new = || protocol == Protocol::Udp && !needs_affinity();
    let own =
        if within == Within::Stage { None } else { own_entry(key, flow, flags, is_new, tables) };
    let opens = protocol == Protocol::Udp || begins(flags);
    let entry = match own {
        Some(entry) => entry,
        None if within == Within::Hook || opens && needs_affinity() => {
            return Ok(Named { target: None, candidates: Candidates::EMPTY, open_only });
        }
        None => search_entry(key, flow, flags, tables),
    };
    let takes = match entry.known {
        Some(known) if has_ended(known) => {
            let takes = match request.is_first_hop() {
                true => awaits_last(known),
                false => !open_only,
            };
            open_only |= request.is_first_hop();
            takes
        }
        known => known.is_some(),
    };
    let may_be_others = protocol == Protocol::Tcp && flags & SYN == 0;
    if within == Within::Hook && may_be_others && !takes {
        return Ok(Named { target: None, candidates: Candidates::EMPTY, open_only });
    }
    let mut candidates = Candidates::EMPTY;
    if within == Within::Stage && may_be_others {
        candidates = candidates_of(request, endpoint.backend());
    }
    let is_previous_owner = takes && !request.is_first_hop();
    let target = Target { endpoint, mac: request.mac(), address, entry, is_previous_owner };
    let target = (takes || candidates.is_empty()).then_some(target);
    Ok(Named { target, candidates, open_only })
}

/// Looks at the task of this node where [`find_owner`](Tables::find_owner) has found a flow's
/// `key`.
#[inline(always)]
fn previous_owner<'t, F: Family, T: Tables>(
    mac: MacWords,
    key: &FlowKey,
    flow: &Flow,
    open_only: bool,
    request: &Request,
    tables: &'t T,
) -> Result<Target<'t, F>, Reason> {
    let endpoint = endpoint_on(request.vni, mac, tables).ok_or(Reason::FlowUnknown)?;
    // The entry may have become another task's since.
    let address = F::address_of(endpoint).filter(|address| F::wide(*address) == key.task);
    let address = address.ok_or(Reason::FlowUnknown)?;
    let entry = Entry::of(tables.flow(key), flow);
    let is_previous_owner = entry.known.is_some_and(|known| !(open_only && has_ended(known)));
    Ok(Target { endpoint, mac, address, entry, is_previous_owner })
}

/// The way to a previous owner on another node.
///
/// * `rest` - who may be asked after it.
#[inline(always)]
pub(crate) fn next_hop<'t, T: Tables>(
    backend: &Backend,
    rest: Candidates,
    open_only: bool,
    request: &Request,
    tables: &'t T,
) -> Result<NextHop<'t>, Reason> {
    let node = tables.node(backend.node).filter(|node| node.address != [0; 16]);
    let node = node.ok_or(Reason::FlowUnknown)?;
    let previous_owners = PreviousOwners {
        backends: [rest.first(), rest.rest().first()],
        open_only,
        // The ingress network's VNI says it.
        is_daisy_chained: request.vni != 0,
        ingress_marks: request.marks,
    };
    Ok(NextHop { node, task: mac_words(&backend.mac), previous_owners })
}

/// Gives a packet to a task: its address and port, its MAC, and its gateway as the sender.
#[inline(always)]
fn translate<F: Family, P: Skb>(
    packet: &mut P,
    ip: &Ip<F>,
    target: &Target<'_, F>,
    ports: u32,
) -> bool {
    let macs = [target.mac, mac_words(&target.endpoint.gateway)];
    rewrite(packet, ip, Side::Client, target.address, ports) && put_macs(packet, macs)
}

/// Whom to ask when the task does not know the flow. The task where the search began comes last;
/// one without a number could not be found again, so nobody else is asked.
///
/// * `named` - backend number of the request's task; 0 if it is not here.
#[inline(always)]
pub(crate) fn candidates_of(request: &Request, named: u32) -> Candidates {
    let [one, two] = request.previous_owners;
    if !request.is_first_hop() {
        return Candidates::of([one, two, 0]);
    }
    match (one, two, named) {
        (0, ..) | (.., 0) => Candidates::EMPTY,
        (_, 0, home) => Candidates::of([one, home, 0]),
        (.., home) => Candidates::of([one, two, home]),
    }
}

/// Whether the task is known to be of another service.
#[inline(always)]
fn is_of_another<T: Tables>(endpoint: &Endpoint, service: u16, tables: &T) -> bool {
    // A task whose entry is not written yet is believed.
    endpoint.backend() != 0
        && tables
            .backend(endpoint.backend())
            .is_some_and(|backend| backend.service != 0 && backend.service != service)
}

/// Remembers a flow, or how it ends; false where there is no room.
///
/// * `acknowledged` - the lowest byte of the number that the segment acknowledges.
#[inline(always)]
fn track<T: Tables>(
    key: &FlowKey,
    mut flow: Flow,
    entry: Entry<'_>,
    (flags, acknowledged): (u8, u8),
    request: &Request,
    tables: &T,
    add: Counter,
) -> bool {
    let reason = match entry.known {
        Some(known) => {
            let (client_end, marks) = flow::client_end(known);
            let moved = known.node != flow.node;
            let again = begins(flags) && (client_end | flow::task_end(known)) != OPEN;
            let ends = !again && flow.client_end.max(client_end) == FINISHED;
            if ends && is_acknowledged_by(known, acknowledged) {
                flow.client_end = CLOSED;
            }
            let is_confirmed =
                marks & UNCONFIRMED != 0 && flow::confirms(key, known, flags, acknowledged);
            if !moved && !again && !is_confirmed {
                let marked = if begins(flags) { marks | VIA_INGRESS } else { marks };
                if flow.client_end > client_end || marked != marks {
                    tables.observe(key, &flow, Transition::of(known, Side::Client, flags));
                    tables.end(key, Side::Client, flow.client_end | marked);
                }
                if is_udp(key) && known.task_end != flow.task_end {
                    tables.end(key, Side::Task, flow.task_end);
                }
                return true;
            }
            tables.observe(key, &flow, Transition::of(known, Side::Client, flags));
            if again {
                flow.client_end |= UNCONFIRMED | HANDSHAKE;
            } else {
                let kept = if is_confirmed { marks & INGRESS_MARKS } else { marks };
                flow.client_end = flow.client_end.max(client_end) | kept;
                if !is_udp(key) && !is_confirmed {
                    flow.task_end = known.task_end;
                }
            }
            if is_confirmed && !moved {
                return tables.remember(key, &flow);
            }
            if moved { Reason::FlowMoved } else { Reason::FlowNew }
        }
        None => {
            flow.client_end |= UNCONFIRMED;
            if begins(flags) {
                tables.observe(key, &flow, Transition::first(flags));
                flow.client_end |= HANDSHAKE;
            }
            if key.client_port == flow.client_port { entry.reason } else { Reason::FlowAlternate }
        }
    };
    flow.client_end |= request.marks;
    let is_remembered = tables.remember(key, &flow);
    if is_remembered {
        tables.count(reason, add);
    }
    is_remembered
}

/// Where a flow is remembered, or is to be. No `enum`: of what one does not hold nothing would be
/// written, and the compiler lets programs copy that before they ask, which the verifier refuses.
#[derive(Clone, Copy)]
struct Entry<'t> {
    /// It is there.
    known: Option<&'t Flow>,
    /// What counts when it is put under its client's own port. [`Reason::FlowClash`] where there is
    /// no room for it.
    reason: Reason,
}

impl<'t> Entry<'t> {
    /// The entry of a connection under the port that a search has found for it.
    ///
    /// * `there` - what is remembered under that port.
    #[inline(always)]
    fn of(there: Option<&'t Flow>, flow: &Flow) -> Self {
        match there {
            Some(known) if is_same(known, flow) => Self::known(known),
            Some(other) if !has_ended(other) => Self::free(Reason::FlowClash),
            Some(_) => Self::free(Reason::FlowMoved),
            None => Self::free(Reason::FlowNew),
        }
    }

    #[inline(always)]
    const fn known(flow: &'t Flow) -> Self {
        Self { known: Some(flow), reason: Reason::FlowNew }
    }

    #[inline(always)]
    const fn free(reason: Reason) -> Self {
        Self { known: None, reason }
    }
}

/// The entry of a flow under its client's own port; `None` where it may be under another.
///
/// * `is_new` - whether a flow that is not there is a new one of this task.
#[inline(always)] // as a call, key and flow would have to be copied
fn own_entry<'t, T: Tables>(
    key: &FlowKey,
    flow: &Flow,
    flags: u8,
    is_new: impl FnOnce() -> bool,
    tables: &'t T,
) -> Option<Entry<'t>> {
    if begins(flags) {
        return None;
    }
    match tables.flow(key) {
        Some(known) if is_same(known, flow) => Some(Entry::known(known)),
        None if is_new() => Some(Entry::free(Reason::FlowNew)),
        _ => None,
    }
}

/// Finds the entry of a flow: under its client's own port, else under an alternate port.
///
/// * `key` - comes with the client's own port and leaves with the one that the task sees.
#[inline(always)] // as above
fn search_entry<'t, T: Tables>(
    key: &mut FlowKey,
    flow: &Flow,
    flags: u8,
    tables: &'t T,
) -> Entry<'t> {
    let found = tables.find_client_port(key, flow, begins(flags));
    key.client_port = found.port();
    let entry = Entry::of(if found.is_unused() { None } else { tables.flow(key) }, flow);
    match entry.reason {
        // The other one is idle, or no port is left.
        Reason::FlowClash if is_udp(key) => Entry::free(Reason::FlowMoved),
        _ => entry,
    }
}
