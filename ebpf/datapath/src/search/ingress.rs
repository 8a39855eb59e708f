//! The ingress node's part of a search. For each message that returns, it chooses the next node to
//! query or the task that gets the packet. It begins with the ring slot's previous owner.

use crate::{
    Reason, Skb,
    abi::{Backend, Counter, Links, Message, MessageKind, NODES_MAX, Request, Slot, Stage},
    handover::{Decision, leave_to},
    lb::select::{Place, place_of},
    nat::headers::read,
    search::budget::{Account, Purpose, cost},
    search::pins::WEAK,
    search::relay::{deliver_finally, reject_too_big, send_message},
    search::tables::SearchTables,
    search::unanswered::{index_of, may_query},
    skb::longest,
    wire::ip::{Family, Ip, tcp_flags},
    wire::protocol::{Protocol, begins},
};

/// Decides on a packet with a message for the ingress node.
#[inline(always)]
pub(crate) fn decide<F: Family, P: Skb, T: SearchTables>(
    packet: &mut P,
    tables: &T,
    add: Counter,
) -> Decision {
    let (request, received) = tables.handover().zip(tables.message()).ok_or(Reason::NotReady)?;
    let (ip, error) = read::<F, _, _>(packet, request.network(), tables);
    if error.is_some() {
        return Err(Reason::FlowUnknown);
    }
    let length = longest(packet, &ip);
    let search = Search::new(&ip, begins(tcp_flags(packet, &ip)), request, tables)?;
    let received = &Message { flags: received.flags & !Message::OWN, ..*received };
    let next = match received.kind {
        MessageKind::Miss => search.begin(received, add, tables)?,
        MessageKind::Found => {
            tables.count(Reason::SearchFound, add);
            search.record_response(received, tables);
            search.found(received, 0, tables)
        }
        MessageKind::Absent => {
            search.record_response(received, tables);
            search.advance(received, tables)?
        }
        // It was not sent.
        MessageKind::Query => search.advance(received, tables)?,
    };
    let backend = tables.backend_of(request.service, next.backend).ok_or(Reason::FlowUnknown)?;
    // Before `may_query`, or the node would seem to ignore queries.
    if let Some(rejected) =
        reject_too_big::<F, _, _>(packet, (length, backend.node), request, tables)
    {
        return Ok(rejected);
    }
    if next.kind == MessageKind::Found {
        let is_incomplete = next.flags & Message::INCOMPLETE != 0;
        return deliver_finally(packet, (backend, is_incomplete), request, tables);
    }
    if tables.config().is_some_and(|config| config.node == backend.node) {
        tables.leave_message(&Message { flags: next.flags | Message::OWN, ..next });
        return Ok(leave_to(Stage::Query));
    }
    // A delivery gets no response.
    if next.flags != Message::LAST && !may_query(index_of(backend.node, request.service), tables) {
        tables.leave_message(&Message { flags: next.flags | Message::INCOMPLETE, ..next });
        return Ok(leave_to(Stage::Search));
    }
    tables.leave_message(&next);
    send_message(packet, backend.node, request, tables)
}

/// One step of a search. Its methods give the next query, or `Found` with who gets the packet.
struct Search {
    place: Place,
    slot: Slot,
    account: Account,
    is_udp: bool,
}

impl Search {
    #[inline(always)]
    fn new<F: Family, T: SearchTables>(
        ip: &Ip<F>,
        is_syn: bool,
        request: &Request,
        tables: &T,
    ) -> Result<Self, Reason> {
        let service = request.service;
        let place = place_of(ip, (request.vni, service), tables);
        let slot = tables.slot(place.ring, place.hash).ok_or(Reason::FlowUnknown)?;
        let selected = tables.backend_of(service, slot.backend()).ok_or(Reason::FlowUnknown)?;
        let purpose = match ip.protocol {
            Protocol::Tcp if !is_syn => Purpose::Connection,
            Protocol::Udp if !selected.is_sticky() => Purpose::Session,
            _ => Purpose::Client,
        };
        let cost = cost(selected.links.cost, ip.length);
        let account = Account { purpose, service, cost, key: place.key };
        Ok(Self { place, slot, account, is_udp: ip.protocol == Protocol::Udp })
    }

    #[inline(always)]
    fn begin<T: SearchTables>(
        &self,
        miss: &Message,
        add: Counter,
        tables: &T,
    ) -> Result<Message, Reason> {
        let pinned = Some(tables.pinned(self.place.key)).filter(|pinned| *pinned != miss.task);
        let hint = self.hint(pinned.unwrap_or(0), false, tables);
        let flags = if self.account.begin(hint != 0 && Some(hint) == pinned, tables) {
            tables.count(Reason::SearchStarted, add);
            0
        } else if hint == 0 && self.account.purpose == Purpose::Connection {
            return Err(Reason::SearchLimited);
        } else {
            // Above the budget, it gets the one query that is most likely to succeed.
            Message::INCOMPLETE | Message::LAST
        };
        let backend = if hint == 0 { self.slot.backend() } else { hint };
        let start = self.backend(backend, tables).ok_or(Reason::FlowUnknown)?.node;
        let may_have_it = self.account.purpose == Purpose::Connection || miss.flags != 0;
        let task = if may_have_it { miss.task } else { 0 };
        Ok(Message { backend, task, start, kind: MessageKind::Query, flags, ..*miss })
    }

    /// The most likely backend among the suspected ones, or among the others; or 0.
    #[inline(always)]
    fn hint<T: SearchTables>(&self, pinned: u32, is_suspected: bool, tables: &T) -> u32 {
        let fits = |number| {
            self.backend(number, tables).is_some_and(|it| it.is_suspected() == is_suspected)
        };
        let [newer, older] = self.slot.previous_owners();
        if fits(pinned) {
            pinned
        } else if fits(newer) {
            newer
        } else if fits(older) {
            older
        } else {
            0
        }
    }

    #[inline(always)]
    fn record_response<T: SearchTables>(&self, response: &Message, tables: &T) {
        if let Some(backend) = self.backend(response.backend, tables) {
            tables.set_unanswered(index_of(backend.node, self.account.service), 0);
        }
    }

    #[inline(always)]
    fn advance<T: SearchTables>(&self, absent: &Message, tables: &T) -> Result<Message, Reason> {
        let mut flags = absent.flags | Message::INCOMPLETE;
        if flags & Message::LAST == 0
            && let Some(asked) = self.backend(absent.backend, tables)
            && let link = asked.links.next_node
            && let Some(next) = self.backend(link & !Links::SKIPS, tables)
        {
            if link & Links::SKIPS == 0 {
                flags = absent.flags;
            }
            // The distance grows with each query, so a search ends whatever changes meanwhile.
            let distance = |node: u16| u32::from(node.wrapping_sub(absent.start)) % NODES_MAX;
            if distance(next.node) > distance(asked.node) {
                let backend = link & !Links::SKIPS;
                return Ok(Message { backend, kind: MessageKind::Query, flags, ..*absent });
            }
        }
        self.end(&Message { flags, ..*absent }, tables)
    }

    /// No task that was queried has the flow, unless as a provisional session.
    #[inline(always)]
    fn end<T: SearchTables>(&self, last: &Message, tables: &T) -> Result<Message, Reason> {
        if self.account.purpose != Purpose::Connection && self.backend(last.task, tables).is_some()
        {
            let pin = self.suspected_pin(last, tables);
            let found = self.found(&Message { kind: MessageKind::Found, ..*last }, pin, tables);
            return Ok(Message { flags: last.flags & Message::INCOMPLETE, ..found });
        }
        let is_short = last.flags & Message::LAST != 0;
        let mut end = Message { backend: self.slot.backend(), kind: MessageKind::Found, ..*last };
        self.account.not_found(is_short, tables);
        if self.account.purpose != Purpose::Connection {
            tables.pin(self.place.key, self.suspected_pin(last, tables));
            if self.slot.has(Slot::FALLBACK) {
                end.flags |= Message::INCOMPLETE;
            }
        } else if is_short {
            let was_limited =
                !self.backend(last.backend, tables).is_some_and(Backend::is_suspected);
            return Err(if was_limited { Reason::SearchLimited } else { Reason::SearchIncomplete });
        } else if last.flags & Message::INCOMPLETE != 0 {
            // The suspicion may be false. If it is not, the packet is lost on the way.
            let backend = self.hint(tables.pinned(self.place.key), true, tables);
            if backend == 0 {
                return Err(Reason::SearchIncomplete);
            }
            let flags = Message::INCOMPLETE | Message::LAST;
            return Ok(Message { backend, kind: MessageKind::Query, flags, ..*last });
        } else if self.backend(last.task, tables).is_some() {
            // It may have the connection as closed, or have evicted it.
            end.backend = last.task;
        }
        Ok(end)
    }

    /// A pin to the suspected backend that a session may have left. Without one, the ring could
    /// select the fallback again after the session's return, and it would not search for 8 s.
    #[inline(always)]
    fn suspected_pin<T: SearchTables>(&self, last: &Message, tables: &T) -> u32 {
        if !self.is_udp || last.flags & Message::INCOMPLETE == 0 {
            return 0;
        }
        self.hint(tables.pinned(self.place.key), true, tables) | WEAK
    }

    /// * `pin` - the pin of a flow that is at the selected task.
    #[inline(always)]
    fn found<T: SearchTables>(&self, found: &Message, pin: u32, tables: &T) -> Message {
        self.account.found(found.flags & Message::LAST != 0, tables);
        if self.backend(found.task, tables).is_none() {
            return Message { kind: MessageKind::Query, flags: Message::LAST, ..*found };
        }
        let is_selected = found.task == self.slot.backend();
        tables.pin(self.place.key, if is_selected { pin } else { found.task });
        if !is_selected {
            tables.mark_pinned(self.place.ring, self.place.hash);
        }
        // The flow may be half-open there, and the connection at a task that was not queried.
        let flags = u8::from(self.account.purpose == Purpose::Connection) * Message::INCOMPLETE;
        Message { backend: found.task, flags, ..*found }
    }

    #[inline(always)]
    fn backend<'t, T: SearchTables>(&self, number: u32, tables: &'t T) -> Option<&'t Backend> {
        tables.backend_of(self.account.service, number)
    }
}
