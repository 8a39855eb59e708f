//! SNAT port allocation for tasks' egress flows.
//!
//! Nobody hands these ports out. A flow's two ends name five *candidates* above the host's own
//! ephemeral ports, and each of its packets looks there for the flow; the first one takes a port
//! that is free. So a flow that was forgotten comes back with the task's next packet, mostly where
//! it was. One port serves many flows at a time, if each is to another remote address or port.
//!
//! A flow that finds all five taken searches the node's *spare* ports, and a datagram from a
//! published port keeps that one. `SNAT_PORTS` remembers what these flows got.
//!
//! NFS servers admit only privileged source ports, so a connection from one tries those first.
//!
//! A port passes to another task only when no response can be due to its last holder.
//!
//! Source: RFC 5382 and RFC 4787, for how long a silent flow keeps its port.

use crate::{
    abi::{
        Endpoint, FINISHED, LEFT_TO_HOST, Mark, Published, SNAT_PORT_MIN, SnatEntry, SnatFlow,
        SnatKey,
    },
    hash::{halves, last, round},
    nat::NatTables,
    wire::bytes::{mac_number, mac_words},
    wire::ip::{Family, Ip},
    wire::protocol::{Protocol, TCP, UDP, frontend_index},
};

/// Candidates of a flow.
const TRIES: usize = 5;
/// Spare ports that are tried. With nine in ten taken, one flow in 700,000 finds none.
pub(crate) const SPARE_TRIES: u32 = 128;
/// After so many, the best port that is not free is good enough.
pub(crate) const SPARE_CHOICE: u32 = 16;
/// How long a silent TCP connection keeps its port, in seconds (RFC 5382, REQ-5).
pub(crate) const CONNECTION_IDLE: u32 = 2 * 3600 + 4 * 60;
/// The same for everything else, and for a connection that nobody has answered: whoever dials a
/// dead server again and again would have all ports for it in an hour.
pub(crate) const OTHER_IDLE: u32 = 180;
/// The same for a question for a name that was answered: each has a port of its own, and no more to
/// come (RFC 4787, REQ-5).
const ANSWER_IDLE: u32 = 10;
/// The port of name servers.
pub(crate) const NAMES: u16 = 53;
/// For how long the remote host may still wait for stray segments of an ended connection, in
/// seconds. A new one from the same port could be taken for that one; where no other port is free
/// it is tried.
pub(crate) const ENDED_IDLE: u32 = 60;
/// Where no port is free, one may be taken from a flow that has been silent for so many seconds,
/// unless it is an open connection.
pub(crate) const SHORTAGE_IDLE: u32 = 10;
/// The same for datagrams that nobody has answered, as statsd's, and for answered DNS queries.
pub(crate) const SHORTAGE_UNANSWERED_IDLE: u32 = 2;
/// For how many seconds after a datagram a response may be due, as in Linux's connection tracking.
/// Until then, no other client gets its port, however short ports are.
pub(crate) const RESPONSE_DUE: u32 = 30;
/// How many ports the candidates are taken from.
pub(crate) const PORTS: u16 = u16::MAX - SNAT_PORT_MIN + 1;

/// The first and the number of the ports for connections from 512 to 1023. The host's own RPC
/// clients take theirs from 600 on.
const PRIVILEGED: [u16; 2] = [512, 88];

/// Rank of a port that may not be taken.
pub(crate) const TAKEN: u32 = 0;
/// Rank of one that is free. Between them are those for a shortage, the longest unused highest.
pub(crate) const FREE: u32 = u32::MAX;

/// The ports that a flow may get, in the order in which they are tried.
///
/// They depend on the flow's two ends alone, so each packet of it finds the same ones.
#[derive(Clone, Copy, Debug)]
pub struct PortProbe {
    at: u32,
    step: u32,
}

impl PortProbe {
    /// * `key` - the flow as the remote host sees it; its `port` does not matter.
    /// * `entry` - whose it is.
    #[inline(always)]
    #[must_use]
    pub fn of(key: &SnatKey, entry: &SnatEntry) -> Self {
        let hash = hash_of(key, entry);
        Self { at: ((hash >> 16) * u32::from(PORTS)) >> 16, step: (hash & 0x1ff) + 1 }
    }

    /// The next port, host order. The first nine are all different: nine steps of the longest go
    /// once around.
    #[inline(always)]
    #[must_use]
    pub const fn next(&mut self) -> u16 {
        let port = SNAT_PORT_MIN + (self.at & 0xffff) as u16;
        self.at += self.step;
        // The remainder, by a multiplication: with a branch, Linux 6.1 would verify all that
        // follows once for either way, again for each port, and give up.
        let rounds = (self.at as u64 * ((1 << 32) / PORTS as u64 + 1)) >> 32;
        self.at -= rounds as u32 * PORTS as u32;
        port
    }
}

/// The spare ports that a flow tries, in that order.
#[derive(Clone, Copy, Debug)]
pub struct SpareProbe {
    state: u32,
    first: u16,
    count: u16,
}

impl SpareProbe {
    /// As [`PortProbe::of`], among so many ports from the first on.
    #[inline(always)]
    #[must_use]
    pub fn of(key: &SnatKey, entry: &SnatEntry, range: [u16; 2]) -> Self {
        Self::new(hash_of(key, entry), range)
    }

    /// The same for any hash.
    #[inline(always)]
    #[must_use]
    pub const fn new(hash: u32, [first, count]: [u16; 2]) -> Self {
        Self { state: hash, first, count }
    }

    /// The next port, host order.
    #[inline(always)]
    #[must_use]
    pub const fn next(&mut self) -> u16 {
        // A linear congruential generator of full period, whose upper bits are used.
        self.state = self.state.wrapping_mul(0x2c92_77b5).wrapping_add(0xac56_4b05);
        self.first.wrapping_add((((self.state >> 16) * self.count as u32) >> 16) as u16)
    }
}

/// What a task sends from one port to many, as programs do that look for a way to each other,
/// leaves from one port (RFC 4787, REQ-1). Connections spread: they are opened from ports of their
/// own.
#[inline(always)]
fn hash_of(key: &SnatKey, entry: &SnatEntry) -> u32 {
    let [high, low] = halves(&key.remote);
    // All bits for TCP, none for the rest, without a branch: see `PortProbe::next`.
    let connects = (u64::from(key.protocol ^ u32::from(TCP)).wrapping_sub(1) >> 63).wrapping_neg();
    let mut mixed = round(high & connects, 0);
    mixed = round(mixed ^ low & connects, 1);
    mixed = round(mixed ^ entry.owner, 0);
    let remote_port = u64::from(key.remote_port) & connects;
    mixed = round(mixed ^ (remote_port << 16 | u64::from(key.protocol)), 1);
    last(mixed, 0)
}

/// The port that a flow has, network order; 0 where it has none.
///
/// Most flows have their first candidate, and never come here.
///
/// * `key` - the flow as the remote host sees it; its `port` does not matter.
/// * `entry` - whose it is.
/// * `is_open` - whether it is a connection that has begun before: then the spare ports are
///   searched too, because new flows may have evicted it from `SNAT_PORTS`.
#[inline(always)] // one caller per program
pub fn find_port<T: NatTables>(tables: &T, key: &SnatKey, entry: &SnatEntry, is_open: bool) -> u16 {
    let given = tables.snat_port(&SnatFlow::of(key, entry));
    // A copy: Linux before 6.2 looks nothing up by what a caller's pointer leads to.
    let mut asked = SnatKey { port: given.unwrap_or(0), ..*key };
    if given.is_some() && entry_of(&asked, entry, tables).is_some() {
        return asked.port;
    }
    let mut probe = PortProbe::of(key, entry);
    for _ in 0..TRIES {
        asked.port = probe.next().to_be();
        if entry_of(&asked, entry, tables).is_some() {
            return asked.port;
        }
    }
    if !is_open {
        return 0;
    }
    let spare = spare_ports(key, entry, tables);
    let mut probe = SpareProbe::of(key, entry, spare);
    for _ in 0..SPARE_TRIES {
        asked.port = probe.next().to_be();
        if entry_of(&asked, entry, tables).is_some() {
            return keep(&SnatFlow::of(key, entry), asked.port, tables);
        }
    }
    0
}

/// The first and the number of a flow's spare ports.
#[inline(always)]
fn spare_ports<T: NatTables>(key: &SnatKey, entry: &SnatEntry, tables: &T) -> [u16; 2] {
    let usual = tables.config().map_or([0; 2], |config| config.spare_ports);
    if is_privileged(key, entry) { PRIVILEGED } else { usual }
}

/// Whether a flow is a connection from a port that clients bind to prove that they are root.
#[inline(always)]
const fn is_privileged(key: &SnatKey, entry: &SnatEntry) -> bool {
    key.protocol == TCP as u32 && u16::from_be(entry.task().1) >> 9 == 1
}

/// A port for a flow that has none, network order; 0 where there is none. Key and entry as above.
#[inline(always)] // one caller per program
pub fn allocate_port<T: NatTables>(tables: &T, key: &SnatKey, entry: &SnatEntry) -> u16 {
    let flow = SnatFlow::of(key, entry);
    let mut asked = SnatKey { port: 0, ..*key };
    if key.protocol == u32::from(UDP) && tables.own_address(&key.remote).is_none() {
        asked.port = published_port(entry, tables);
    }
    let is_published = asked.port != 0;
    // A flow whose entry was evicted comes back where it was.
    if !is_published {
        asked.port = tables.snat_port(&flow).unwrap_or(0);
    }
    if asked.port != 0 {
        // Responses at a published port are for whichever task has it now.
        let rank =
            rank_port(tables, &asked, entry.seen, |held| is_published || is_same_task(held, entry));
        if rank == FREE || is_published && rank != TAKEN {
            return keep(&flow, asked.port, tables);
        }
    }

    let rank = |best: u64| (best >> 32) as u32;
    let port = |best: u64| (best & 0xffff) as u16;
    let mut best = 0;
    let mut probe = PortProbe::of(key, entry);
    for _ in 0..TRIES {
        asked.port = probe.next().to_be();
        best = tables.better_port(&asked, entry, best);
        if rank(best) == FREE {
            break;
        }
    }
    let candidate = port(best);
    if is_privileged(key, entry) {
        // The candidate remains the choice if all privileged ports are taken.
        best = candidate.into();
    } else if rank(best) == FREE {
        return candidate;
    }
    let spare = spare_ports(key, entry, tables);
    if spare[1] == 0 {
        return candidate;
    }
    let mut probe = SpareProbe::of(key, entry, spare);
    for turn in 1..SPARE_TRIES + 1 {
        asked.port = probe.next().to_be();
        best = tables.better_port(&asked, entry, best);
        if rank(best) == FREE || turn >= SPARE_CHOICE && rank(best) != TAKEN {
            break;
        }
    }
    if port(best) == candidate { candidate } else { keep(&flow, port(best), tables) }
}

/// One step of [`allocate_port`]: the better of the key's port and `best`, with the rank in the
/// upper half. The verifier checks it once, and not for each of 133 steps.
#[inline(always)] // the body of a global function
pub fn better_port<T: NatTables>(tables: &T, key: &SnatKey, entry: &SnatEntry, best: u64) -> u64 {
    // A flow that has not its first candidate is slow, so all tasks may take all candidates.
    let is_shared_out = key.protocol != u32::from(TCP) && u16::from_be(key.port) < SNAT_PORT_MIN;
    let task = last(round(mac_number(mac_words(&entry.task().0)), 0), 1);
    if is_shared_out && !is_in_share(task, key.port) || is_reserved(key, tables) {
        return best;
    }
    let rank = u64::from(rank_port(tables, key, entry.seen, |held| is_same_task(held, entry)));
    if rank > best >> 32 { rank << 32 | u64::from(key.port) } else { best }
}

/// Whether a client may take a port. Each is denied a different eighth of them, so that one client
/// cannot take all that another could use.
///
/// * `client` - a hash of the client's address, or of a task's.
#[inline(always)]
pub(crate) fn is_in_share(client: u32, port: u16) -> bool {
    last(round(u64::from(client) << 16 | u64::from(port), 0), 1) >> 29 != 0
}

#[inline(always)]
fn is_same_task(one: &SnatEntry, other: &SnatEntry) -> bool {
    mac_words(&one.task().0) == mac_words(&other.task().0)
}

/// The port at which a task's port is published, unless the host or another service has that on
/// the node's address; else 0.
#[inline(always)]
fn published_port<T: NatTables>(entry: &SnatEntry, tables: &T) -> u16 {
    let Some(&Published { port, is_bound, .. }) = tables.published(entry.owner) else { return 0 };
    let frontend = tables.frontend(frontend_index(Protocol::Udp, u16::from_be(port)));
    let is_left = frontend.is_some_and(|it| {
        it.flags & LEFT_TO_HOST != 0 || is_bound != 0 && it.service != 0 && !it.is_only_bound()
    });
    if is_left || is_hosts(Mark::HostUdp, u16::from_be(port), tables) { 0 } else { port }
}

/// Whether a server of the host or the tunnel has this port, in host order.
#[inline(always)]
fn is_hosts<T: NatTables>(mark: Mark, port: u16, tables: &T) -> bool {
    tables.is_marked(mark, port) || tables.config().is_some_and(|config| config.vxlan_port == port)
}

/// Notes a port that may be none of its flow's candidates, and gives it; 0 where there is no room.
#[inline(always)]
fn keep<T: NatTables>(flow: &SnatFlow, port: u16, tables: &T) -> u16 {
    tables.mark(Mark::Snat, u16::from_be(port));
    if tables.remember_snat_port(flow, port) { port } else { 0 }
}

/// Whether responses to this port would be taken for requests to a service or to the host, or for
/// packets of the tunnel.
#[inline(always)]
pub(crate) fn is_reserved<T: NatTables>(key: &SnatKey, tables: &T) -> bool {
    let port = u16::from_be(key.port);
    let (protocol, mark) = match key.protocol == u32::from(TCP) {
        true => (Protocol::Tcp, Mark::HostTcp),
        false => (Protocol::Udp, Mark::HostUdp),
    };
    let frontend = tables.frontend(frontend_index(protocol, port));
    frontend.is_some_and(|frontend| frontend.service != 0) || is_hosts(mark, port, tables)
}

/// How well the port in this key suits a new flow: the higher the better, and 0 for not at all.
///
/// * `is_own` - whether responses to the flow that holds the port may reach the new flow's task.
#[inline(always)]
fn rank_port<T: NatTables>(
    tables: &T,
    key: &SnatKey,
    now: u32,
    is_own: impl FnOnce(&SnatEntry) -> bool,
) -> u32 {
    // A copy, as above.
    let key = *key;
    if tables.binding(&key).is_some() { TAKEN } else { rank_unbound(tables, &key, now, is_own) }
}

/// The same for a port that no flow to an external backend has.
#[inline(always)]
pub(crate) fn rank_unbound<T: NatTables>(
    tables: &T,
    key: &SnatKey,
    now: u32,
    is_own: impl FnOnce(&SnatEntry) -> bool,
) -> u32 {
    let Some(held) = tables.snat_entry(key) else { return FREE };
    if may_get_response(key, held, now) && !is_own(held) {
        return TAKEN;
    }
    rank_idle([held.seen, now], idle_timeouts(key, held))
}

/// A TCP segment is of no use to another connection, but a datagram is to any socket.
#[inline(always)]
fn may_get_response(key: &SnatKey, entry: &SnatEntry, now: u32) -> bool {
    key.protocol != u32::from(TCP) && now.saturating_sub(entry.seen) < RESPONSE_DUE
}

/// The rank of a port whose flow has these [timeouts](idle_timeouts).
#[inline(always)]
pub(crate) fn rank_idle([seen, now]: [u32; 2], (free_after, shortage_after): (u32, u32)) -> u32 {
    // Another CPU's packet may be of the next second.
    match now.saturating_sub(seen) {
        idle if idle >= free_after => FREE,
        idle if idle >= shortage_after => TAKEN + 1 + idle,
        _ => TAKEN,
    }
}

/// Whether no other task can get a flow's port at this second, even where no other port is free.
#[must_use]
pub fn holds_port(key: &SnatKey, entry: &SnatEntry, now: u32) -> bool {
    may_get_response(key, entry, now)
        || now.saturating_sub(entry.seen) < idle_timeouts(key, entry).1
}

/// Seconds of silence after which a flow's port is free, and after which it may be taken in a
/// shortage.
#[inline(always)]
fn idle_timeouts(key: &SnatKey, entry: &SnatEntry) -> (u32, u32) {
    let (is_tcp, is_answered) = (key.protocol == u32::from(TCP), entry.answered != 0);
    if has_ended(entry) {
        (ENDED_IDLE, 0)
    } else if is_tcp && is_answered {
        (CONNECTION_IDLE, CONNECTION_IDLE)
    } else if is_answered && key.remote_port == NAMES.to_be() {
        (ANSWER_IDLE, SHORTAGE_UNANSWERED_IDLE)
    } else if is_tcp || is_answered {
        (OTHER_IDLE, SHORTAGE_IDLE)
    } else {
        (OTHER_IDLE, SHORTAGE_UNANSWERED_IDLE)
    }
}

/// What is remembered of a flow, if it has the port in its key.
#[inline(always)]
pub(crate) fn entry_of<'t, T: NatTables>(
    key: &SnatKey,
    entry: &SnatEntry,
    tables: &'t T,
) -> Option<&'t SnatEntry> {
    tables.snat_entry(key).filter(|known| known.owner == entry.owner)
}

/// Whether both ends have finished, or one has reset the connection.
#[inline(always)]
pub(crate) fn has_ended(entry: &SnatEntry) -> bool {
    entry.task_end + entry.remote_end >= FINISHED + FINISHED
}

/// Whether an egress flow may have this port, in host order.
#[inline(always)]
pub(crate) fn may_be_snat<T: NatTables>(port: u16, tables: &T) -> bool {
    port >= SNAT_PORT_MIN || tables.is_marked(Mark::Snat, port)
}

/// Key of the flow that an inbound packet would respond to.
#[inline(always)]
pub(crate) fn response_key<F: Family>(ip: &Ip<F>) -> SnatKey {
    SnatKey {
        remote: F::wide(ip.source),
        remote_port: ip.source_port.to_be(),
        port: ip.destination_port.to_be(),
        protocol: ip.protocol.number().into(),
    }
}

/// Whether a packet for a published port responds to what a task has sent from there.
#[inline(always)]
pub(crate) fn is_response<F: Family, T: NatTables>(ip: &Ip<F>, tables: &T) -> bool {
    may_be_response(ip, tables)
        && answered_task::<F, _>(&response_key(ip), ip.destination, tables).is_some()
}

/// Whether a task has ever sent from that port.
#[inline(always)]
pub(crate) fn may_be_response<F: Family, T: NatTables>(ip: &Ip<F>, tables: &T) -> bool {
    tables.is_marked(Mark::Snat, ip.destination_port)
}

/// Whether a packet is an external backend's, for a port that is bound.
#[inline(always)]
pub(crate) fn is_from_server<F: Family, T: NatTables>(ip: &Ip<F>, tables: &T) -> bool {
    tables.is_marked(Mark::Snat, ip.destination_port)
        && tables
            .binding(&response_key(ip))
            .is_some_and(|it| F::narrow(&it.source) == ip.destination)
}

/// The flow that has a port of this node, and its task.
///
/// * `destination` - the address that the answer is for.
#[inline(always)]
pub(crate) fn answered_task<'t, F: Family, T: NatTables>(
    key: &SnatKey,
    destination: F::Bits,
    tables: &'t T,
) -> Option<(&'t SnatEntry, &'t Endpoint)> {
    if !may_be_snat(u16::from_be(key.port), tables) {
        return None;
    }
    let entry = tables.snat_entry(key).filter(|entry| entry.address == F::wide(destination))?;
    let (mac, _) = entry.task();
    Some((entry, tables.endpoint(mac_words(&mac))?))
}
