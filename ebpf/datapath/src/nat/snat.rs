//! Source NAT for what a task sends to external networks: it leaves with an address of its node and
//! a port that [`snat_port`](crate::nat::snat_port) allocates.
//!
//! The address is that of the uplink which leads there, and what no uplink leads to is rejected.
//! Once a second the route is looked up again. When another uplink leads there, the flow goes on
//! from that one's address, but for connections, which keep theirs. A flow to a published port
//! of the node itself comes from the address that it asks, and any other from the [`host_link`].
//!
//! What an external host sends to such a port goes to the task only if the task addressed that
//! host. Anything else is the host's.

use crate::{
    Reason, Skb, Verdict,
    abi::{Config, HOST_LINK_MAC, SnatEntry, SnatKey, Stage, TO_FLOATING_IP},
    conntrack::state::ending,
    handover::{discard, leave_to, reject},
    nat::rewrite::rewrite,
    nat::snat_port::{PortProbe, answered_task, entry_of, has_ended, is_from_server, response_key},
    nat::snat_source::{is_for_floating_service, pick_source},
    nat::{NatTables, SnatEvent, host_link},
    skb::longest,
    wire::bytes::mac_words,
    wire::ip::{Coverage, Family, Ip, Side, V4, tcp_flags},
    wire::packet::{FROM_TASK, LOOPBACK, Packet, macs, put_macs},
    wire::protocol::{Protocol, RST, TCP, begins, both_ports},
};

/// First port that Linux gives a client by itself.
pub(crate) const CLIENT_PORT_MIN: u16 = 32_768;

/// Where code runs that hooks and stages share. A constant in each program, so that a hook has
/// neither the code nor the stack frames of what it leaves to a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Within {
    /// It searches nothing.
    Hook,
    /// It decides on every packet.
    Stage,
}

/// What became of a task's egress packet: one number, as a function of a program may give
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// It leaves by the uplink.
    Uplink,
    /// It is for a port that the programs serve at an address of the node itself.
    Loopback,
    /// It is for the host's stack.
    HostLink,
    /// It is left to [`egress`](crate::stages::egress), unchanged.
    Stage,
    /// It is larger than the MTU of its uplink, and unchanged.
    TooBig,
    /// It goes nowhere.
    Dropped(Reason),
}

impl Exit {
    /// The exit of a packet that has this source address now.
    #[inline(always)]
    pub(crate) fn of<F: Family>(source: F::Bits, destination: F::Bits) -> Self {
        if source == destination {
            Self::Loopback
        } else if host_link::contains::<F>(&F::wide(source)) {
            Self::HostLink
        } else {
            Self::Uplink
        }
    }

    /// Sends the packet there.
    #[inline(always)]
    pub(crate) fn send<P: Packet, T: NatTables>(
        self,
        packet: &mut P,
        uplink: u32,
        tables: &T,
    ) -> (Verdict, Reason) {
        match self {
            Self::Uplink => (Verdict::neighbour(uplink), Reason::TaskLeft),
            Self::Loopback if put_macs(packet, [LOOPBACK, FROM_TASK]) => {
                (Verdict::HOST, Reason::TaskHome)
            }
            Self::HostLink if put_macs(packet, [mac_words(&HOST_LINK_MAC), FROM_TASK]) => {
                (Verdict::redirect(tables.config().map_or(0, |it| it.host_link)), Reason::TaskHome)
            }
            Self::Loopback | Self::HostLink => (Verdict::DROP, Reason::TaskRefused),
            Self::Stage => leave_to(Stage::Egress),
            Self::TooBig => {
                let mtu = tables.uplink(uplink).map_or(0, |uplink| uplink.mtu);
                reject(Reason::TaskTooBig, mtu, tables)
            }
            Self::Dropped(reason) => discard(reason, tables),
        }
    }
}

/// Index of the interface by which the host's routes lead a task's egress packet. It need
/// not be an uplink, and is [`NO_ROUTE`](crate::NO_ROUTE) where they lead nowhere.
#[inline(always)]
pub(crate) fn uplink<F: Family, P: Skb, T: NatTables>(packet: &P, tables: &T) -> u32 {
    // As the kernel asks for a socket that has no address yet.
    tables
        .config()
        .map_or(0, |config| uplink_of::<F>(packet.egress_route::<F>(config.vxlan), config))
}

/// The same for the result of a route lookup.
#[inline(always)]
pub(crate) fn uplink_of<F: Family>(route: u32, config: &Config) -> u32 {
    match route {
        0 => config.uplink,
        by if by == config.overruled[usize::from(F::NUMBER != V4::NUMBER)] => config.uplink,
        interface => interface,
    }
}

/// Gives a task's egress packet its new source, if its flow is known and up to date.
#[inline(always)]
pub(crate) fn snat_known<F: Family, P: Skb, T: NatTables>(
    packet: &mut P,
    ip: &Ip<F>,
    tables: &T,
) -> Exit {
    if !ip.is_plain {
        return Exit::Stage;
    }
    translate(packet, ip, tables, 0, Within::Hook).unwrap_or_else(Exit::Dropped)
}

/// Gives any packet of a task for external networks its new source.
///
/// * `uplink` - see [`uplink`].
#[inline(always)] // one caller
pub(crate) fn snat_from_task<F: Family, P: Skb, T: NatTables>(
    packet: &mut P,
    ip: &Ip<F>,
    tables: &T,
    uplink: u32,
) -> Exit {
    translate(packet, ip, tables, uplink, Within::Stage).unwrap_or_else(Exit::Dropped)
}

#[inline(always)]
fn translate<F: Family, P: Skb, T: NatTables>(
    packet: &mut P,
    ip: &Ip<F>,
    tables: &T,
    uplink: u32,
    within: Within,
) -> Result<Exit, Reason> {
    let config = config_for::<F, _>(ip.destination, tables)?;
    let is_datagram = ip.protocol == Protocol::Udp;
    // It would arrive in another node's tunnel and pass for this node's.
    if is_datagram && ip.destination_port == config.vxlan_port {
        return Err(Reason::TaskForbidden);
    }
    // The task's own MTU fits the default uplink, but maybe no VPN.
    if within == Within::Stage
        && uplink != config.uplink
        && tables.uplink(uplink).is_some_and(|uplink| longest(packet, ip) > uplink.mtu)
        && ip.coverage == Coverage::Whole
    {
        return Ok(Exit::TooBig);
    }
    let flags = tcp_flags(packet, ip);
    // Of a connection that nobody knows, this may be the task's answer to a client whose flow was
    // forgotten: from another port it would end the connection, while the client comes again. Its
    // port says so.
    let goes_on = flags & RST == 0 && ip.source_port >= CLIENT_PORT_MIN;
    let may_begin = ip.coverage != Coverage::Quoted && (is_datagram || begins(flags) || goes_on);
    let [_, task] = macs(packet).ok_or(Reason::TaskMalformed)?;
    let mut key = SnatKey {
        remote: F::wide(ip.destination),
        remote_port: ip.destination_port.to_be(),
        port: 0,
        protocol: ip.protocol.number().into(),
    };
    let mut entry = SnatEntry {
        owner: SnatEntry::owner(task, ip.source_port.to_be()),
        seen: tables.now(),
        task_end: ending(flags),
        ..SnatEntry::default()
    };
    match within {
        Within::Stage => {
            track::<F, _>(&mut key, &mut entry, (may_begin, begins(flags)), uplink, tables)?;
        }
        Within::Hook if !begins(flags) && goes_on_as_it_is(&mut key, &mut entry, tables) => {}
        Within::Hook => return Ok(Exit::Stage),
    }
    let source = F::narrow(&entry.address);
    let ports = both_ports(u16::from_be(key.port), ip.destination_port);
    if !rewrite(packet, ip, Side::Task, source, ports) {
        return Err(Reason::TaskRefused);
    }
    // A connection from before an upgrade may have another source, and then keeps its way.
    if entry.by_default_uplink == TO_FLOATING_IP && source == F::node_address(config) {
        return Ok(Exit::Loopback);
    }
    Ok(Exit::of::<F>(source, ip.destination))
}

/// [`track`] for most packets: their flow has the first of its ports, and was found to leave by
/// the default uplink within this second. False, with nothing remembered, for all others.
#[inline(always)]
fn goes_on_as_it_is<T: NatTables>(key: &mut SnatKey, entry: &mut SnatEntry, tables: &T) -> bool {
    key.port = PortProbe::of(key, entry).next().to_be();
    let is_fresh = |known: &&SnatEntry| known.seen == entry.seen && known.by_default_uplink != 0;
    let Some(known) = entry_of(key, entry, tables).filter(is_fresh) else {
        return false;
    };
    (entry.address, entry.by_default_uplink) = (known.address, known.by_default_uplink);
    if entry.task_end > known.task_end {
        tables.note_snat(key, SnatEvent::TaskEnd(entry.task_end));
    }
    true
}

/// The node's configuration, where a task's packet to this address may leave.
///
/// # Errors
/// The reason to drop it for.
#[inline(always)]
pub(crate) fn config_for<F: Family, T: NatTables>(
    destination: F::Bits,
    tables: &T,
) -> Result<&Config, Reason> {
    if F::is_for_neighbours(destination) {
        return Err(Reason::TaskArp);
    }
    if F::is_host_local(destination) {
        return Err(Reason::TaskForbidden);
    }
    let config = tables.config().filter(|config| config.node != 0 && config.uplink != 0);
    config.ok_or(Reason::NotReady)
}

/// Finds a flow's source address and port, or allocates them, and remembers that.
///
/// * `key` - leaves with the port.
/// * `entry` - whose it is, as it would begin now; leaves with the address.
/// * `uplink` - see [`uplink`].
/// * `begins` - whether a flow that nobody knows may begin with this packet, and whether one that
///   has ended begins again.
///
/// # Errors
/// [`Reason::TaskNoRoute`], [`Reason::TaskNoFlow`], [`Reason::TaskNoPort`], [`Reason::FlowLost`].
#[inline(always)]
pub(crate) fn track<F: Family, T: NatTables>(
    key: &mut SnatKey,
    entry: &mut SnatEntry,
    (may_begin, begins): (bool, bool),
    uplink: u32,
    tables: &T,
) -> Result<(), Reason> {
    let floats = is_for_floating_service(key, tables);
    let is_for_host = floats || tables.is_own(&key.remote);
    let has_source = |uplink| F::narrow(F::snat_address(uplink)) != F::Bits::default();
    if !is_for_host && !tables.uplink(uplink).is_some_and(has_source) {
        return Err(Reason::TaskNoRoute);
    }
    let is_default = tables.config().is_some_and(|config| config.uplink == uplink);
    entry.by_default_uplink =
        if floats { TO_FLOATING_IP } else { u8::from(is_for_host || is_default) };
    key.port = PortProbe::of(key, entry).next().to_be();
    let mut known = entry_of(key, entry, tables);
    if known.is_none() {
        key.port = tables.find_port(key, entry, key.protocol == u32::from(TCP) && !begins);
        if key.port == 0 && !may_begin {
            return Err(Reason::TaskNoFlow);
        }
        if key.port == 0 {
            key.port = tables.allocate_port(key, entry);
        }
        if key.port == 0 {
            return Err(Reason::TaskNoPort);
        }
        known = entry_of(key, entry, tables);
    }
    if let Some(known) = known {
        entry.address = known.address;
        if known.seen != entry.seen {
            // A server knows a connection by its address: a route that is away for a moment must
            // not change it.
            let keeps = key.protocol == u32::from(TCP) && !begins;
            pick_source::<F, _>(key, entry, uplink, keeps, tables);
        }
        if entry.address == known.address && !(begins && has_ended(known)) {
            if known.seen != entry.seen || known.by_default_uplink != entry.by_default_uplink {
                tables.note_snat(key, SnatEvent::Seen(entry.seen, entry.by_default_uplink));
            }
            if entry.task_end > known.task_end {
                tables.note_snat(key, SnatEvent::TaskEnd(entry.task_end));
            }
            return Ok(());
        }
    } else {
        pick_source::<F, _>(key, entry, uplink, false, tables);
    }
    // The uplink may have gone meanwhile.
    if entry.address == [0; 16] {
        return Err(Reason::TaskNoRoute);
    }
    if tables.remember_snat(key, entry) { Ok(()) } else { Err(Reason::FlowLost) }
}

/// Gives a packet from an external host to the task that it answers; `None`, with the packet
/// untouched, where it answers none.
#[inline(always)]
pub(crate) fn answer_to_task<F: Family, P: Skb, T: NatTables>(
    packet: &mut P,
    ip: &Ip<F>,
    tables: &T,
) -> Option<Verdict> {
    if is_from_server(ip, tables) {
        return Some(Verdict::stage(Stage::FromServer));
    }
    let ip = &ip.reloaded(packet)?;
    let key = response_key(ip);
    let (entry, endpoint) = answered_task::<F, _>(&key, ip.destination, tables)?;
    // An error says that somebody else did not get through.
    if entry.answered == 0 && ip.coverage != Coverage::Quoted {
        tables.note_snat(&key, SnatEvent::Answered);
    }
    // Meant for the host and nobody behind it, as clouds mark their machines' credentials.
    if F::hop_limit(packet) <= 1 {
        return Some(Verdict::DROP);
    }
    let (address, interface) = (F::address_of(endpoint)?, endpoint.ifindex);
    let (task, port) = entry.task();
    let macs = [mac_words(&task), mac_words(&endpoint.gateway)];
    let ports = both_ports(ip.source_port, u16::from_be(port));
    let end = ending(tcp_flags(packet, ip));
    if end > entry.remote_end {
        tables.note_snat(&key, SnatEvent::RemoteEnd(end));
    }
    let is_written = rewrite(packet, ip, Side::Client, address, ports) && put_macs(packet, macs);
    Some(if is_written { Verdict::peer(interface) } else { Verdict::DROP })
}
