//! The life of a [`Binding`].
//!
//! Clients are not trusted as tasks are, so only a completed handshake holds a port: a SYN flood
//! takes ports from its own like. A datagram holds its port for as long as a response may be due.

use crate::{
    Packet, Side,
    abi::{Binding, CLOSED, FINISHED, FlowKey, Forwarder, OPEN, SnatKey},
    conntrack::{flow::is_udp, state::ending},
    external::ExternalTables,
    nat::snat_port::{
        CONNECTION_IDLE, ENDED_IDLE, FREE, NAMES, OTHER_IDLE, RESPONSE_DUE,
        SHORTAGE_UNANSWERED_IDLE, TAKEN, rank_idle,
    },
    wire::bytes::take,
    wire::ip::{Coverage, Family, Ip, V6, tcp_flags},
    wire::layout::tcp,
    wire::protocol::{ACK, FIN, RST, SYN, begins},
};

/// Seconds after which an idle connection's binding is removed, though nobody needs its port.
const LONGEST_IDLE: u32 = 24 * 3600;
/// Seconds by which an ended connection counts as older, so that it yields before a handshake.
const ENDED_HEAD_START: u32 = 10;
/// How far a handshake's last ACK may lie beyond the SYN-ACK: with Fast Open, data follows that.
const ACK_WINDOW: u32 = 1 << 16;

impl Binding {
    /// Whether the daemon removes it.
    #[must_use]
    pub fn has_expired(&self, now: u32) -> bool {
        self.rank(now) == FREE
    }

    /// Whether it keeps its port even where no other is free.
    #[must_use]
    pub fn holds_port(&self, now: u32) -> bool {
        self.rank(now) == TAKEN
    }

    /// How well its port suits a new flow.
    #[inline(always)]
    pub(crate) fn rank(&self, now: u32) -> u32 {
        let timeouts = match (is_udp(&self.flow), self.phase >= Self::CONFIRMED) {
            (true, _) if self.is_finished_lookup() => (OTHER_IDLE, SHORTAGE_UNANSWERED_IDLE),
            (true, _) => (OTHER_IDLE, RESPONSE_DUE),
            (false, _) if self.has_ended() => {
                let later = now.wrapping_add(ENDED_HEAD_START);
                return rank_idle([self.seen, later], (ENDED_IDLE + ENDED_HEAD_START, 0));
            }
            (false, false) => (ENDED_IDLE, 0),
            // Clients that vanish never respond to the server's FIN.
            (false, _) if self.server_end != OPEN => (CONNECTION_IDLE, ENDED_IDLE),
            (false, _) => (LONGEST_IDLE, CONNECTION_IDLE),
        };
        rank_idle([self.seen, now], timeouts)
    }

    /// Whether it is of DNS queries that have all been answered. Only there is it known that one
    /// request has one response.
    #[inline(always)]
    const fn is_finished_lookup(&self) -> bool {
        self.flow.task_port == NAMES.to_be() && self.phase == Self::ANSWERED && self.sequence == 0
    }

    /// Counts the datagrams that have no response yet, until the flow has become a session.
    #[inline(always)]
    fn on_datagram(&mut self, side: Side) {
        match side {
            Side::Client if self.phase == Self::NEW => {
                self.sequence = self.sequence.wrapping_add(1);
            }
            Side::Client => self.phase = Self::CONFIRMED,
            Side::Task => {
                self.phase = self.phase.max(Self::ANSWERED);
                self.sequence = self.sequence.saturating_sub(1);
            }
        }
    }

    #[inline(always)]
    const fn has_ended(&self) -> bool {
        self.client_end.wrapping_add(self.server_end) >= FINISHED + FINISHED
    }

    #[inline(always)]
    fn on_request(&mut self, flags: u8, acknowledged: u32) {
        let (is_ack, received) = (flags & (SYN | ACK | RST) == ACK, acknowledged.wrapping_sub(1));
        let is_handshake = is_ack && received.wrapping_sub(self.sequence) < ACK_WINDOW;
        if self.phase == Self::ANSWERED && is_handshake {
            self.phase = Self::CONFIRMED;
        } else if self.phase == Self::NEW && is_ack {
            self.sequence = received;
        }
        if begins(flags) && self.server_end != OPEN && self.has_ended() {
            (self.client_end, self.server_end, self.phase) = (OPEN, OPEN, Self::NEW);
        }
        self.client_end = end_after(self.client_end, flags);
    }

    #[inline(always)]
    fn on_response(&mut self, flags: u8, sequence: u32) {
        // A SYN may be forged, so only a SYN-ACK restarts a flow that the server has not ended.
        let is_new = self.phase == Self::NEW;
        if flags & SYN != 0 && (is_new || sequence != self.sequence) {
            (self.client_end, self.server_end) = (OPEN, OPEN);
            (self.sequence, self.phase) = (sequence, Self::ANSWERED);
        } else if is_new && flags & (ACK | RST) == ACK {
            // The server continues a connection that has lost its binding, as in a reboot, and got
            // the same port again. The client's ACK confirms it, and may have come first: none
            // follows the response to a keepalive.
            let sent = sequence.wrapping_sub(1);
            self.phase = if sent == self.sequence { Self::CONFIRMED } else { Self::ANSWERED };
            self.sequence = sent;
        }
        self.server_end = end_after(self.server_end, flags);
    }
}

/// A side that goes on after its reset did not send it.
#[inline(always)]
pub(super) fn end_after(end: u8, flags: u8) -> u8 {
    if end == CLOSED && flags & ACK != 0 { ending(flags) } else { end.max(ending(flags)) }
}

/// Applies a packet of either side to its binding.
#[inline(always)]
pub(crate) fn track<F: Family, P: Packet, T: ExternalTables>(
    packet: &P,
    (ip, side): (&Ip<F>, Side),
    (key, binding): (&SnatKey, &Binding),
    tables: &T,
) {
    let (flags, now) = (tcp_flags(packet, ip), tables.now());
    let is_steady = binding.seen == now
        && binding.phase == Binding::CONFIRMED
        && (binding.client_end | binding.server_end) & CLOSED == 0;
    // A datagram counts once, however many fragments it has.
    let is_whole = matches!(ip.coverage, Coverage::Whole | Coverage::First);
    if is_steady && flags & (SYN | FIN | RST) == 0 || !is_whole {
        return;
    }
    let at = if side == Side::Client { tcp::ACKNOWLEDGED } else { tcp::SEQUENCE };
    let header = packet.bytes::<{ tcp::WINDOW }>(F::TRANSPORT).filter(|_| flags != 0);
    let number = header.map_or(0, |header| u32::from_be_bytes(take(header, at)));
    tables.edit_binding(
        key,
        #[inline(always)]
        |binding| {
            binding.seen = now;
            match side {
                _ if is_udp(&binding.flow) => binding.on_datagram(side),
                Side::Client => binding.on_request(flags, number),
                Side::Task => binding.on_response(flags, number),
            }
        },
    );
}

/// The key of a flow's binding, but for its port.
#[inline(always)]
pub(crate) fn key_of(flow: &FlowKey, forwarder: &Forwarder) -> SnatKey {
    let remote_port = if forwarder.port == 0 { flow.task_port } else { forwarder.port };
    SnatKey { remote: forwarder.server, remote_port, port: 0, protocol: flow.protocol & 0xff }
}

/// Whether a binding leads to this forwarder's server: another one may have had its address.
#[inline(always)]
#[must_use]
pub fn is_of(key: &SnatKey, flow: &FlowKey, forwarder: &Forwarder) -> bool {
    let wanted = key_of(flow, forwarder);
    V6::narrow(&key.remote) == V6::narrow(&wanted.remote) && key.remote_port == wanted.remote_port
}

/// A flow's binding.
#[inline(always)]
pub(crate) fn find<'t, T: ExternalTables>(
    flow: &FlowKey,
    forwarder: &Forwarder,
    tables: &'t T,
) -> Option<(&'t SnatKey, &'t Binding)> {
    let key = tables.binding_key(flow).filter(|key| is_of(key, flow, forwarder))?;
    Some((key, tables.binding(key).filter(|it| it.flow.is(flow))?))
}

impl FlowKey {
    /// Equality in words: for bytes the compiler would call a loop.
    #[inline(always)]
    #[must_use]
    pub fn is(&self, other: &Self) -> bool {
        let rest = |it: &Self| (it.client_port, it.task_port, it.protocol);
        V6::narrow(&self.client) == V6::narrow(&other.client)
            && V6::narrow(&self.task) == V6::narrow(&other.task)
            && rest(self) == rest(other)
    }
}
