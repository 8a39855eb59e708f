//! UDP flows: which side has begun them, and how they are counted.

use shoal_datapath::abi::{EXCHANGE_WAYS, Peer};

use super::*;

impl Call {
    /// The peer's datagram. It has no checksum, because no NAT restores a quoted one.
    fn question(self, ip: Packet) -> Packet {
        ip.udp_without_checksum(FROM, self.port).payload(b"question")
    }

    pub(super) fn datagram(self, name: &'static str) -> Case {
        self.sends(name, |ip| self.question(ip))
    }

    fn datagram_of_task(self, name: &'static str) -> Case {
        self.responds(name, |ip| ip.udp(self.port, FROM).payload(b"answer"))
    }

    pub(super) fn refuses_datagram(self, case: Case) -> Case {
        let question = self.question(self.ip(self.caller, self.called));
        self.refuses(case, UDP, |ip| self.unreachable(ip, &question, 8))
    }

    /// The datagram must pass the policy, and be counted as a new flow.
    pub(super) fn accepts_datagram(self, case: Case) -> Case {
        case.passes_policy()
            .gets_clearance()
            .notes_exchange()
            .notes(self.key(UDP, CallEvent::Accepted))
    }

    /// The datagram must reach a task without a policy.
    fn delivers(self, case: Case) -> Case {
        let reason =
            if self.caller == ASKER { Reason::TaskDelivered } else { Reason::MeshDelivered };
        case.when(without_policy).is(Verdict::peer(INTERFACE), reason)
    }
}

pub(super) fn by_any_way(call: Call) -> Vec<Case> {
    let (other, first) = (call.forbidden(), call.datagram(""));
    let mut unguarded = call.delivers(call.datagram("without a policy, a UDP flow counts too"));
    // A flow through a virtual IP is in the flow table instead.
    unguarded.noted().is_exchanged = call.called == LOCAL_PEER;
    let second = call.datagram("but only its first datagram").after_packet(&unguarded);
    let answered = call.datagram_of_task("the task's answer begins no flow").after_packet(&first);
    let forbidden = call.datagram("an open UDP flow that is forbidden is refused");
    let mut refused = other.datagram("a datagram for another port is refused");
    // The entry is that of the local caller.
    refused.noted().is_exchanged = (call.caller, call.called) == (ASKER, LOCAL_PEER);
    vec![
        call.accepts_datagram(call.datagram("an allowed datagram passes, and its flow counts")),
        other.refuses_datagram(refused),
        call.refuses_datagram(forbidden.after_packet(&answered).when(forbid_all)),
        unguarded.notes(call.key(UDP, CallEvent::Accepted)),
        call.delivers(second),
        answered,
    ]
}

pub(super) fn cases(call: Call) -> Vec<Case> {
    [requests(call), responses(call), former_tasks(call), counts(call)].concat()
}

fn requests(call: Call) -> Vec<Case> {
    let other = call.forbidden();
    let after = |name, seconds| call.datagram(name).after_packet(&call.datagram("").ago(seconds));
    let mut crowded = call.datagram("a new UDP flow finds room in a full set");
    let (index, _) = host::caches(&crowded).exchanges.pop_first().expect("it has an entry");
    let ways = (index - index % EXCHANGE_WAYS..).zip([3, 1, 60, 2]);
    // The lowest bits of an entry are the second of its last datagram.
    crowded.world.policy.caches.exchanges =
        ways.map(|(at, age)| (at, (NOW - age).into())).collect();
    vec![
        after("a cleared datagram changes nothing", 0).passes_policy(),
        after("a later one keeps its flow from expiring", 119)
            .passes_policy()
            .gets_clearance()
            .notes_exchange(),
        call.accepts_datagram(after("after two idle minutes, the flow counts again", 120)),
        call.accepts_datagram(crowded),
        other
            .accepts_datagram(other.datagram("a logged datagram passes").when(log_only))
            .notes(other.key(UDP, CallEvent::Logged)),
        (call.by(NEWCOMER).datagram("an unknown peer's datagram is dropped"))
            .is(Verdict::DROP, Reason::PolicyDropped),
    ]
}

/// Flows that the task has begun, from a port that no rule allows.
fn responses(call: Call) -> Vec<Case> {
    let call = call.forbidden();
    let (service, local) = (call.by(REMOTE_VIP), call.by(ASKER));
    let asked = |seconds| call.datagram_of_task("").ago(seconds);
    let kept = call.datagram_of_task("").ago(100).after_packet(&asked(200));
    let passes = |case: Case| case.passes_policy().gets_clearance();
    let to_forwarder = local.datagram("a forwarder has begun no UDP flow");
    let to_forwarder = to_forwarder.after_packet(&local.datagram_of_task("")).when(make_forwarder);
    let before_policy = asked(0).when(without_policy);
    vec![
        call.datagram_of_task("a task's first datagram is noted").notes_exchange(),
        passes(call.datagram("the response to it passes").after_packet(&asked(0))),
        passes(call.datagram("also if the policy is newer").after_packet(&before_policy)),
        passes(call.datagram("or the task has gone on sending").after_packet(&kept))
            .notes_exchange(),
        call.refuses_datagram(call.datagram("but not after two minutes").after_packet(&asked(120))),
        local
            .refuses_datagram(local.datagram("nor from another peer").after_packet(&asked(0)))
            .notes_exchange(),
        passes(service.datagram("a datagram from a virtual IP is a response")),
        local.refuses_datagram(to_forwarder),
        call.delivers(call.datagram("a response is no call").after_packet(&before_policy)),
        service.delivers(service.datagram("nor is one from a virtual IP")),
    ]
}

/// The address of a task that has ended works like a virtual IP, but that task may still run.
fn former_tasks(call: Call) -> Vec<Case> {
    let call = call.forbidden().by(NEWCOMER);
    let has = |state| {
        move |world: &mut World| {
            let peer = Peer { ring: REMOTE_RING, state, ..Peer::default() };
            world.peers.insert(peer_key(OVERLAY, NEWCOMER), peer);
        }
    };
    let ended = has(Peer::ENDED);
    let dropped = |case: Case| case.is(Verdict::DROP, Reason::PolicyDropped);
    let passes = |case: Case| case.passes_policy().gets_clearance();
    let asked =
        call.datagram_of_task("a datagram for an ended task's address is noted").when(ended);
    vec![
        dropped(call.datagram("an ended task's address may not call").when(ended)),
        dropped(call.datagram("nor may an expired one").when(has(Peer::EXPIRED))),
        passes(call.datagram("a response from the former passes").when(ended).after_packet(&asked)),
        passes(call.datagram("a suspected service may respond").when(has(Peer::UNREACHABLE))),
        asked.notes_exchange(),
    ]
}

fn counts(call: Call) -> Vec<Case> {
    let key = call.key(UDP, CallEvent::Accepted);
    let counted = |name| call.accepts_datagram(call.datagram(name));
    let mut again = counted("a call is added to its count");
    again.world.policy.calls.insert(key, u32::MAX.into());
    again.noted().calls.insert(key, 1 << 32);
    // An emulated kernel is slow to fill the map.
    if call.is_ipv6 {
        return vec![again];
    }
    let mut summed = counted("a full map of calls loses the port, but not the count");
    summed.world.policy.is_full = true;
    summed.noted().calls.clear();
    summed.noted().other_calls.insert(CallKey { port: Port(0), ..key }, 1);
    vec![again, summed]
}
