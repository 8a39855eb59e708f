//! The state of a flow, and all its transitions.
//!
//! A flow is *unconfirmed* until its client shows that it receives the task's packets: by
//! acknowledging the task's last segment, or by a second datagram. Unconfirmed flows evict no
//! confirmed ones, so a flood from forged addresses breaks no connection.

use crate::{
    abi::{
        CLOSED, ConnectionEvent, FINISHED, HANDSHAKE, INGRESS_MARKS, OPEN, PROVISIONAL, TIME_WAIT,
        UNCONFIRMED, VIA_INGRESS,
    },
    wire::ip::Side,
    wire::protocol::{ACK, FIN, RST, SYN, begins},
};

/// The bits of either byte that hold [`OPEN`], [`FINISHED`] or [`CLOSED`].
const ENDS: u8 = 0b11;

/// The state of a flow. Flows outlive upgrades, so the bytes keep their meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlowState {
    /// The client's end, with [`UNCONFIRMED`], [`HANDSHAKE`], [`TIME_WAIT`], [`INGRESS_MARKS`] and
    /// [`PROVISIONAL`].
    client: u8,
    /// The task's end, below six bits of a number. With TCP, it acknowledges the task's FIN, or its
    /// last segment while the flow is unconfirmed. In [`TIME_WAIT`], it is the time of the close,
    /// and with UDP that of the last request.
    task: u8,
}

/// Which transitions apply to a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A connection to a published port or a virtual IP.
    Tcp,
    /// A connection to a task's own address. Of the client, only the SYN is tracked. It cannot
    /// forge its address, so the task's SYN-ACK completes the handshake.
    Direct,
    /// Datagrams.
    Udp,
}

/// What a packet says about its flow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Segment {
    /// Its direction.
    pub is_from_task: bool,
    /// TCP's flags; 0 with UDP.
    pub flags: u8,
    /// The lowest byte of the number that the client acknowledges, or that would acknowledge the
    /// task's segment. With UDP, a timestamp.
    pub number: u8,
    /// A request's [`INGRESS_MARKS`], and [`PROVISIONAL`] if another task may have got this SYN.
    pub marks: u8,
    /// A request's timestamp, if it may change the state.
    pub time: u8,
    /// The marks that a datagram takes from its flow.
    pub clears: u8,
    /// A request's ingress node.
    pub node: u16,
}

impl Segment {
    /// In one word, as a global BPF function takes it.
    #[inline(always)]
    #[must_use]
    pub const fn to_bits(self) -> u64 {
        let bytes = [self.flags, self.number, self.marks, self.is_from_task as u8];
        let high = (self.node as u64) << 16 | (self.clears as u64) << 8 | self.time as u64;
        high << 32 | u32::from_le_bytes(bytes) as u64
    }

    /// The reverse.
    #[inline(always)]
    #[must_use]
    pub const fn from_bits(word: u64) -> Self {
        let [flags, number, marks, from_task, time, clears, ..] = word.to_le_bytes();
        let node = (word >> 48) as u16;
        Self { is_from_task: from_task != 0, flags, number, marks, time, clears, node }
    }
}

/// A set of [`ConnectionEvent`]s: a FIN may also complete the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Events(pub u32);

impl Events {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// Of a SYN that opens a connection.
    pub const ATTEMPTED: Self = Self::of(false, Some(ConnectionEvent::Attempted));
    /// Of a segment whose cookie opens one.
    pub const BY_COOKIE: Self = Self::of(true, Some(ConnectionEvent::Attempted));
    /// Of the reset that refuses a SYN.
    pub const REFUSED: Self = Self::of(false, Some(ConnectionEvent::Refused));

    #[inline(always)]
    const fn of(is_accepted: bool, other: Option<ConnectionEvent>) -> Self {
        let other = if let Some(event) = other { event as u32 + 1 } else { 0 };
        Self(other << 1 | is_accepted as u32)
    }

    /// Whether it has [`ConnectionEvent::Accepted`].
    #[inline(always)]
    #[must_use]
    pub const fn is_accepted(self) -> bool {
        self.0 & 1 != 0
    }

    /// The one other event that it may have.
    #[inline(always)]
    #[must_use]
    pub fn other(self) -> Option<ConnectionEvent> {
        ConnectionEvent::ALL.into_iter().find(|event| *event as u32 + 1 == self.0 >> 1)
    }
}

impl FlowState {
    /// From the client's byte and the task's.
    #[inline(always)]
    #[must_use]
    pub const fn from_bytes([client, task]: [u8; 2]) -> Self {
        Self { client, task }
    }

    /// The reverse.
    #[inline(always)]
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 2] {
        [self.client, self.task]
    }

    /// The state after a client's first packet.
    #[inline(always)]
    #[must_use]
    pub fn new(kind: Kind, segment: Segment) -> Self {
        let handshake = if begins(segment.flags) { HANDSHAKE } else { 0 };
        // A direct connection is over when the task says so.
        let end = if kind == Kind::Direct { FINISHED } else { ending(segment.flags) };
        let task = if kind == Kind::Udp { segment.number } else { OPEN };
        Self { client: end | UNCONFIRMED | handshake | segment.marks, task }
    }

    /// The same without a mark.
    #[inline(always)]
    pub(crate) const fn without(self, mark: u8) -> Self {
        Self { client: self.client & !mark, ..self }
    }

    /// Whether it has a mark.
    #[inline(always)]
    #[must_use]
    pub const fn has(self, mark: u8) -> bool {
        self.client & mark != 0
    }

    /// One side's end: [`OPEN`], [`FINISHED`] or [`CLOSED`].
    #[inline(always)]
    #[must_use]
    pub const fn end(self, side: Side) -> u8 {
        ENDS & match side {
            Side::Client => self.client,
            Side::Task => self.task,
        }
    }

    /// Whether both sides have sent a FIN, or one a reset.
    #[inline(always)]
    #[must_use]
    pub const fn has_ended(self) -> bool {
        const { assert!(CLOSED >= FINISHED + FINISHED) };
        self.end(Side::Client) + self.end(Side::Task) >= FINISHED + FINISHED
    }

    /// Whether only the client's acknowledgement of the task's FIN is missing.
    #[inline(always)]
    pub(crate) const fn awaits_last(self) -> bool {
        self.end(Side::Client) == FINISHED && self.end(Side::Task) == FINISHED
    }

    /// Whether a UDP flow has been silent for so long that a new one may take its port.
    #[inline(always)]
    pub(crate) const fn is_idle(self, new: Self) -> bool {
        new.task.wrapping_sub(self.task) >= with_number(OPEN, IDLE_STEPS)
    }

    /// Whether a UDP flow has had a datagram recently enough to stay with its task.
    ///
    /// * `now` - a [`stamp`].
    #[inline(always)]
    pub(crate) const fn is_session(self, now: u8) -> bool {
        now.wrapping_sub(self.task) < with_number(OPEN, SESSION_STEPS)
    }

    /// The state of a UDP flow that is looked up. The timestamp of an idle one is kept at
    /// `OLDEST_STEPS`, or it would wrap and pass for a session's again.
    ///
    /// * `now` - in seconds; it may be up to a step ahead.
    /// * `unseen` - seconds since the flow's last lookup.
    #[inline(always)]
    #[must_use]
    pub const fn aged(self, now: u32, unseen: u32) -> Self {
        let oldest = with_number(OPEN, OLDEST_STEPS);
        let is_old = stamp(now).wrapping_sub(self.task) > oldest
            || unseen >> STAMP_SHIFT >= OLDEST_STEPS as u32;
        if is_old { Self { task: stamp(now).wrapping_sub(oldest), ..self } } else { self }
    }

    /// Whether the task's socket is likely to be in `TIME_WAIT`, where it refuses a SYN whose
    /// sequence number and timestamp are of another connection's client.
    #[inline(always)]
    pub(crate) const fn lingers(self, now: u8) -> bool {
        let is_recent = now.wrapping_sub(self.task & !ENDS) < with_number(OPEN, TIME_WAIT_STEPS);
        self.has(TIME_WAIT) && self.end(Side::Task) == FINISHED && (is_recent || self.awaits_last())
    }

    /// The same flow with its task's socket in `TIME_WAIT`; `None` if it is known to be there, or
    /// cannot be. That socket lingers after all if the client's FIN came first, but the task had
    /// sent its own before it got the client's.
    #[inline(always)]
    pub(crate) const fn with_crossed_fins(self, now: u8) -> Option<Self> {
        if self.has(TIME_WAIT) || self.end(Side::Task) != FINISHED || !self.has_ended() {
            return None;
        }
        let task = if self.awaits_last() { self.task } else { now | FINISHED };
        Some(Self { client: self.client | TIME_WAIT, task })
    }

    /// A quick test that a client's packet changes nothing, unless the flow has moved.
    #[inline(always)]
    #[must_use]
    pub fn ignores_request(self, kind: Kind, segment: Segment) -> bool {
        segment.flags & (SYN | FIN | RST) | self.client & UNCONFIRMED == 0
            && !self.has_ended()
            && (kind != Kind::Udp || self.task == segment.number)
    }

    /// The same for a task's packet with these TCP flags.
    #[inline(always)]
    #[must_use]
    pub const fn ignores_response(self, flags: u8) -> bool {
        let is_watched = self.awaits_confirmation() || self.has(PROVISIONAL);
        flags & (SYN | FIN | RST) == 0 && (!is_watched || flags & ACK == 0)
    }

    /// Whether a task's segment with these flags must not reach the client.
    ///
    /// A retransmitted SYN may have opened the connection at another task, and left it half-open
    /// here. This task responds to that connection's segments with a reset that lacks the ACK flag.
    /// The reset closes the flow, so the client's next segment is searched for.
    #[inline(always)]
    pub(crate) const fn withholds(self, flags: u8) -> bool {
        flags & (RST | ACK) == RST
            && (self.has(PROVISIONAL) || self.has(HANDSHAKE) && self.end(Side::Task) == OPEN)
    }

    /// The state after a packet, and the connection events that it causes.
    ///
    /// * `has_moved` - it is a request through another ingress node than before.
    #[inline(always)]
    #[must_use]
    pub fn after(self, kind: Kind, segment: Segment, has_moved: bool) -> (Self, Events) {
        let marks = if has_moved { segment.marks } else { 0 };
        if kind == Kind::Udp {
            let client = self.client & !(UNCONFIRMED | segment.clears) | marks;
            let next = Self { client, task: segment.number };
            return (if segment.is_from_task { self } else { next }, Events::NONE);
        }
        let events = self.events(kind == Kind::Direct, segment);
        let next = match segment.is_from_task {
            true if events.is_accepted() => self.without(HANDSHAKE).after_response(segment),
            true => self.after_response(segment),
            false => self.after_request(segment, has_moved),
        };
        let events = if next == self { Events::NONE } else { events };
        (Self { client: next.client | marks, ..next }, events)
    }

    #[inline(always)]
    const fn awaits_confirmation(self) -> bool {
        self.client & (UNCONFIRMED | ENDS) == UNCONFIRMED
    }

    #[inline(always)]
    fn after_request(self, segment: Segment, has_moved: bool) -> Self {
        let Segment { flags, number, .. } = segment;
        if begins(flags) {
            return match (self.client | self.task) & ENDS {
                OPEN if has_moved => self,
                // A retransmission: direct server return may not reach this client.
                OPEN => Self { client: self.client | VIA_INGRESS, ..self },
                _ => Self::new(Kind::Tcp, segment),
            };
        }
        let end = ending(flags).max(self.end(Side::Client));
        if end == FINISHED && self.end(Side::Task) == FINISHED {
            return self.closing(segment);
        }
        if self.has(UNCONFIRMED)
            && flags & (SYN | ACK | RST) == ACK
            && self.task == expecting(number)
        {
            // One in 63 segments of another connection gets here, too.
            return Self { client: self.client & (INGRESS_MARKS | PROVISIONAL) | end, task: OPEN };
        }
        // After a reset, a segment gets here by a search that has found no other task, if any runs.
        let settled = if self.end(Side::Task) == CLOSED { PROVISIONAL } else { 0 };
        Self { client: self.client & !(ENDS | settled) | end, ..self }
    }

    /// After a request, once both sides have sent a FIN.
    #[inline(always)]
    const fn closing(self, Segment { number, time, .. }: Segment) -> Self {
        let mark = if self.end(Side::Client) == OPEN { TIME_WAIT } else { 0 };
        let client = self.client & !ENDS | mark;
        if self.task != with_number(FINISHED, number) {
            return Self { client: client | FINISHED, ..self };
        }
        let task = if client & TIME_WAIT == 0 { self.task } else { time | FINISHED };
        Self { client: client | CLOSED, task }
    }

    #[inline(always)]
    fn after_response(self, Segment { flags, number, .. }: Segment) -> Self {
        let end = self.end(Side::Task);
        if ending(flags) > end {
            let mark = if self.withholds(flags) { PROVISIONAL } else { 0 };
            let client = self.client & !PROVISIONAL | mark;
            Self { client, task: with_number(ending(flags), number) }
        } else if end == OPEN && self.awaits_confirmation() && flags & (SYN | ACK) != 0 {
            // A repeated SYN-ACK: by now, the client may have repeated its SYN.
            let mark = if flags & SYN != 0 && self.task != OPEN { PROVISIONAL } else { 0 };
            Self { client: self.client | mark, task: expecting(number) }
        } else if end == OPEN && flags & (SYN | ACK) == ACK {
            // The task has the connection.
            self.without(PROVISIONAL)
        } else {
            self
        }
    }

    /// The events of a TCP segment, if it changes the state.
    #[inline(always)]
    fn events(self, is_direct: bool, Segment { is_from_task, flags, .. }: Segment) -> Events {
        let client_open = if is_direct { FINISHED } else { OPEN };
        if self.end(Side::Client) != client_open || self.end(Side::Task) != OPEN {
            return if !is_from_task && begins(flags) { Events::ATTEMPTED } else { Events::NONE };
        }
        let in_handshake = self.has(HANDSHAKE);
        let is_unconfirmed = self.has(UNCONFIRMED) && !is_direct;
        let only = |event| Events::of(false, Some(event));
        match (is_from_task, ending(flags)) {
            (false, OPEN) => Events::of(in_handshake && !begins(flags), None),
            (false, FINISHED) => Events::of(in_handshake, Some(ConnectionEvent::Closed)),
            // Port scans and many health checks end their handshakes with a reset.
            (false, _) if is_unconfirmed => Events::NONE,
            (false, _) => only(ConnectionEvent::ClientReset),
            (true, OPEN) => Events::of(in_handshake && is_direct && flags & SYN != 0, None),
            (true, FINISHED) if in_handshake => Events::NONE,
            (true, FINISHED) => only(ConnectionEvent::Closed),
            (true, _) if in_handshake && flags & ACK != 0 => only(ConnectionEvent::Refused),
            (true, _) if in_handshake || is_unconfirmed => only(ConnectionEvent::Stale),
            (true, _) => only(ConnectionEvent::TaskReset),
        }
    }
}

/// What is remembered of the task's end.
///
/// * `number` - the lowest byte of the number by which the client will acknowledge it.
#[inline(always)]
const fn with_number(end: u8, number: u8) -> u8 {
    end | number << ENDS.count_ones()
}

/// What is remembered of the task's open end until the client confirms the flow. Never [`OPEN`]
/// alone, which says that the task has not responded.
///
/// * `number` - the lowest byte of the number by which the client will acknowledge a segment.
#[inline(always)]
#[must_use]
pub const fn expecting(number: u8) -> u8 {
    with_number(OPEN, number % 63 + 1)
}

/// Seconds are counted in steps of eight for [`stamp`].
const STAMP_SHIFT: u32 = 3;

/// Steps after which a UDP flow is idle: 24 to 32 seconds.
const IDLE_STEPS: u8 = 4;

/// Steps after which a UDP session has ended: 120 to 128 seconds.
const SESSION_STEPS: u8 = 16;

/// Steps beyond which a UDP flow's age does not matter. Twice as many must not wrap.
const OLDEST_STEPS: u8 = 24;

/// Steps that cover Linux's `TIME_WAIT` of 60 seconds.
const TIME_WAIT_STEPS: u8 = 9;

/// The timestamp of this second in a flow. It wraps after 512 s.
#[inline(always)]
pub(crate) const fn stamp(now: u32) -> u8 {
    with_number(OPEN, (now >> STAMP_SHIFT).to_le_bytes()[0])
}

/// What TCP's flags say of the sender's end of the flow.
#[inline(always)]
pub(crate) fn ending(flags: u8) -> u8 {
    if flags & RST != 0 {
        CLOSED
    } else if flags & FIN != 0 {
        FINISHED
    } else {
        OPEN
    }
}
