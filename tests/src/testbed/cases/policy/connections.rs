//! TCP connections of a task with a policy.

use shoal_datapath::abi::ConnectionEvent::{Attempted, ClientReset};
use shoal_datapath::abi::{Peer, SENDS_ENCRYPTED};
use shoal_datapath::wire::protocol::{ACK, FIN, PSH, RST, SYN};

use super::super::encryption::encrypted;
use super::*;
use crate::testbed::packet::ACKNOWLEDGED;

/// The sequence number of the peer's segments. That of the task's is [`ACKNOWLEDGED`].
const SEQUENCE: u32 = 0x0102_0304;

impl Call {
    /// A segment from the peer, which has data if it has the flag `PSH`.
    fn segment(self, name: &'static str, flags: u8) -> Case {
        self.sends(name, |ip| ip.tcp_with(flags, FROM, self.port).payload(data(flags)))
    }

    /// The same from the task.
    fn response(self, name: &'static str, flags: u8) -> Case {
        let sequence = ACKNOWLEDGED - u32::from(flags & SYN != 0);
        self.responds(name, |ip| {
            ip.tcp_with(flags, self.port, FROM).numbers(sequence, SEQUENCE).payload(data(flags))
        })
    }

    /// The last segment of a handshake, so many seconds ago.
    fn handshake(self, seconds: u32) -> Case {
        let syn = self.segment("", SYN).ago(seconds);
        let accepted = self.response("", SYN | ACK).ago(seconds).after_packet(&syn);
        self.segment("", ACK).ago(seconds).after_packet(&accepted)
    }

    /// The SYN must get the reset of a closed port.
    fn refuses_syn(self, case: Case) -> Case {
        self.refuses(case, TCP, |ip| {
            ip.tcp_with(RST | ACK, self.port, FROM).numbers(0, SEQUENCE + 1)
        })
    }

    /// The segment must get the reset of an open connection.
    fn resets_peer(self, case: Case) -> Case {
        self.refuses(case, TCP, |ip| ip.tcp_with(RST, self.port, FROM).numbers(ACKNOWLEDGED, 0))
    }

    /// The task's segment must reach the peer as a keepalive.
    fn withholds(self, case: Case) -> Case {
        self.reaches_peer(case.counts(Reason::PolicyWithheld), |ip| {
            ip.id(0).tcp_with(ACK, self.port, FROM).numbers(ACKNOWLEDGED - 1, SEQUENCE)
        })
    }
}

const fn data(flags: u8) -> &'static [u8] {
    if flags & PSH == 0 { b"" } else { b"secret" }
}

pub(super) fn by_any_way(call: Call) -> Vec<Case> {
    let (other, open) = (call.forbidden(), call.handshake(0));
    let forbidden = |case: Case| case.after_packet(&open).when(forbid_all);
    let to_task = forbidden(call.segment("forbidden data reaches the task as a reset", PSH | ACK));
    let to_task = call.reaches_task(call.has_socket(to_task), |ip| {
        ip.id(0).tcp_with(RST, FROM, call.port).numbers(SEQUENCE, 0)
    });
    vec![
        call.segment("an allowed SYN passes", SYN).passes_policy().gets_clearance(),
        other.refuses_syn(other.segment("a SYN for another port is refused", SYN)),
        (other.segment("a logged SYN passes and is counted", SYN).when(log_only))
            .passes_policy()
            .gets_clearance()
            .notes(other.key(TCP, CallEvent::Logged)),
        (call.response("a connection counts when the task accepts it", SYN | ACK))
            .after_packet(&call.segment("", SYN))
            .notes(call.key(TCP, CallEvent::Accepted)),
        (call.segment("an allowed connection is cleared again each second", PSH | ACK))
            .after_packet(&call.handshake(1))
            .passes_policy()
            .gets_clearance(),
        (call.response("the task's data is reviewed each second", PSH | ACK))
            .after_packet(&call.handshake(1))
            .gets_clearance(),
        to_task
            .is(Verdict::peer(INTERFACE), Reason::PolicyReset)
            .notes(call.key(TCP, CallEvent::Denied)),
        call.resets_peer(forbidden(call.segment("its retransmission gets a reset", PSH | ACK))),
        call.withholds(forbidden(call.response("the task's data is withheld", PSH | ACK))),
    ]
}

pub(super) fn cases(call: Call) -> Vec<Case> {
    let all = [openings, clearances, open, own, events, forwarders, bypassed, of_fixed_size];
    all.into_iter().flat_map(|cases| cases(call)).collect()
}

fn openings(call: Call) -> Vec<Case> {
    let (other, newcomer, local) =
        (call.forbidden(), call.by(NEWCOMER), call.by(ASKER).forbidden());
    let known = |world: &mut World| {
        let task = Peer { backend: REMOTE_PEER_BACKEND, ..Peer::default() };
        world.peers.insert(peer_key(OVERLAY, NEWCOMER), task);
    };
    let allow_everybody = |world: &mut World| {
        world.policy.rules.insert(RuleKey::new(LIST, bytes(Ipv4Addr::UNSPECIFIED), 96), PORTS);
    };
    let encrypts = other.segment("a refusal is encrypted like any packet", SYN);
    let encrypts = encrypts.when(|world| world.config.encryption = SENDS_ENCRYPTED);
    let mut to_closed = local.segment("a refusal passes the caller's own policy", SYN).when(|it| {
        let asker = InterfaceKey::overlay(TaskKey::new(OVERLAY, &bytes(ASKER)));
        it.policy
            .guards
            .insert(asker, Guard { enforced: LIST + 1, ..it.policy.guards[&interface()] });
        it.endpoints.entry(ASKER_MAC).and_modify(|it| it.flags |= HAS_POLICY);
    });
    to_closed = local.refuses_syn(to_closed).passes_policy();
    to_closed.expected.reasons.remove(&Reason::TaskDelivered);
    vec![
        newcomer.refuses_syn(newcomer.segment("another caller's SYN is refused", SYN).when(known)),
        (newcomer.segment("an unknown peer's SYN is dropped, so that it tries again", SYN))
            .is(Verdict::DROP, Reason::PolicyDropped),
        (newcomer.segment("a rule for all allows an unknown peer", SYN).when(allow_everybody))
            .passes_policy()
            .gets_clearance(),
        call.refuses_syn(call.segment("an empty list allows nobody", SYN).when(forbid_all)),
        other.refuses_syn(other.segment("a SYN with data is refused too", SYN | PSH)),
        (other.segment("a rule for all protocols allows every port", SYN))
            .when(allow_all_protocols)
            .passes_policy()
            .gets_clearance(),
        (call.segment("what logged rules allow is not counted", SYN).when(log_only))
            .passes_policy()
            .gets_clearance(),
        (other.segment("a policy that is being removed refuses nothing", SYN))
            .when(|world| world.policy.guards.clear())
            .passes_policy()
            .gets_clearance(),
        (other.segment("without a policy, a SYN is neither judged nor counted", SYN))
            .when(without_policy)
            .is(Verdict::peer(INTERFACE), Reason::MeshDelivered),
        (call.response("without a policy, an accepted connection counts too", SYN | ACK))
            .when(without_policy)
            .notes(call.key(TCP, CallEvent::Accepted)),
        call.response("a closed port's reset is not counted", RST | ACK).when(without_policy),
        encrypted(other.refuses_syn(encrypts)).expect("it is sent").counts(Reason::PolicyDenied),
        to_closed,
    ]
}

/// The rules are gone, but the seed is the same: what passes has not been judged.
fn clearances(call: Call) -> Vec<Case> {
    let open = call.handshake(0);
    let unjudged = |case: Case| case.after_packet(&open).when(|world| world.policy.rules.clear());
    let last_second = call.segment("a clearance ends with its second", ACK);
    let last_second = unjudged(last_second).after_packet(&call.handshake(1));
    let datagram = call.datagram("a connection's clearance is not one for datagrams");
    let neighbour =
        call.sends("nor for another port of the peer", |ip| ip.tcp_with(ACK, FROM + 1, call.port));
    vec![
        unjudged(call.segment("a cleared segment is not judged", PSH | ACK)).passes_policy(),
        unjudged(call.response("nor is the task's data", PSH | ACK)),
        call.refuses_syn(unjudged(call.segment("a SYN is judged despite a clearance", SYN))),
        call.resets_peer(last_second),
        call.resets_peer(
            unjudged(call.segment("a new seed voids a clearance", ACK)).when(forbid_all),
        ),
        call.refuses_datagram(unjudged(datagram)),
        call.refuses(call.listens(unjudged(neighbour)), TCP, |ip| {
            ip.tcp_with(RST, call.port, FROM + 1).numbers(ACKNOWLEDGED, 0)
        }),
    ]
}

/// Connections that the peer has begun, and that the rules do not allow.
fn open(call: Call) -> Vec<Case> {
    let (other, open) = (call.forbidden(), call.handshake(1));
    let forbidden = |case: Case| case.after_packet(&open).when(forbid_all);
    let acknowledgement = forbidden(call.segment("a segment without data gets the reset", ACK));
    let logged = |case: Case| {
        forbidden(case).when(log_only).gets_clearance().notes(call.key(TCP, CallEvent::Logged))
    };
    vec![
        call.resets_peer(call.has_socket(acknowledgement)),
        forbidden(call.segment("a forbidden peer's reset passes", RST)).passes_policy(),
        forbidden(call.response("the task's segment without data is not reviewed", FIN | ACK)),
        call.withholds(forbidden(call.response("its last data is withheld too", FIN | PSH | ACK))),
        other.resets_peer(
            other.listens(other.segment("a listener stands for an evicted flow", ACK)),
        ),
        other.withholds(other.listens(other.response("also for the task's data", PSH | ACK))),
        (other.listens(other.segment("a forbidden SYN-ACK gets no response", SYN | ACK)))
            .is(Verdict::DROP, Reason::PolicyDenied)
            .notes(other.key(TCP, CallEvent::Denied)),
        logged(call.segment("an open connection is logged", PSH | ACK)).passes_policy(),
        logged(call.response("the task's data in it is logged, and passes", PSH | ACK)),
    ]
}

/// Connections that the task has begun, from a port that no rule allows.
fn own(call: Call) -> Vec<Case> {
    let call = call.forbidden();
    let passes = |case: Case| case.passes_policy().gets_clearance();
    let mut beside_listener =
        call.listens(call.segment("also beside another port's listener", ACK));
    beside_listener.context.listener = Some(ALLOWED);
    vec![
        call.response("a task with a policy may call anybody", SYN),
        passes(call.segment("the SYN-ACK of the task that it calls passes", SYN | ACK)),
        passes(call.by(REMOTE_VIP).segment("so does one from a virtual IP", SYN | ACK)),
        passes(call.has_socket(call.segment("its server's data passes", PSH | ACK))),
        passes(beside_listener),
        passes(call.segment("and is not logged", PSH | ACK).when(log_only)),
        call.has_socket(call.response("its own request passes", PSH | ACK)).gets_clearance(),
    ]
}

/// Outlier detection and canaries act on a task's own refusals and resets.
fn events(direct: Call) -> Vec<Case> {
    let has = |case: Case, events| {
        let (key, _) = host::run(&case).flows.pop_first().expect("it has a flow");
        case.has_for(key, events)
    };
    let syn = |call: Call, name| has(call.refuses_syn(call.segment(name, SYN)), &[Attempted]);
    let by_vip = Call { called: LOCAL_VIP, ..direct };
    let open = by_vip.segment("nor is the reset of an open connection", ACK);
    let open = open.after_packet(&by_vip.handshake(1)).when(forbid_all);
    vec![
        syn(direct.forbidden(), "a policy's refusal is no failure of the task"),
        syn(by_vip.forbidden(), "not through a virtual IP either").starts_timer(),
        has(by_vip.resets_peer(open), &[ClientReset]),
    ]
}

/// Segments that the kernel cannot shorten become resets that keep their data.
fn of_fixed_size(call: Call) -> Vec<Case> {
    let (other, open) = (call.forbidden(), call.handshake(1));
    let forbidden = |name| call.segment(name, PSH | ACK).after_packet(&open).when(forbid_all);
    // They keep the identification too.
    let reset = |ip: Packet, flags| ip.id(0x1234).payload(data(flags));
    let to_task = call.has_socket(forbidden("data of a fixed size reaches the task as a reset"));
    let mut cases = vec![
        other.refuses(other.segment("a SYN of a fixed size is refused", SYN), TCP, |ip| {
            reset(ip, SYN).tcp_with(RST | ACK, other.port, FROM).numbers(0, SEQUENCE + 1)
        }),
        call.reaches_task(to_task, |ip| {
            reset(ip, PSH).tcp_with(RST, FROM, call.port).numbers(SEQUENCE, 0)
        })
        .is(Verdict::peer(INTERFACE), Reason::PolicyReset)
        .notes(call.key(TCP, CallEvent::Denied)),
        call.refuses(forbidden("and the caller's reset is not withheld as data"), TCP, |ip| {
            reset(ip, PSH).tcp_with(RST, call.port, FROM).numbers(ACKNOWLEDGED, 0)
        }),
    ];
    for case in &mut cases {
        case.context.fixed_size = true;
    }
    cases
}

/// The cases of external backends have one whose packet passes.
fn forwarders(call: Call) -> Vec<Case> {
    let call = call.by(ASKER).forbidden();
    let by_vip = Call { called: LOCAL_VIP, ..call };
    vec![
        by_vip
            .refuses_syn(by_vip.segment("a forwarder's policy refuses a SYN", SYN))
            .when(make_forwarder),
        call.resets_peer(call.segment("a forwarder has begun no connection", PSH | ACK))
            .when(make_forwarder),
    ]
}

fn bypassed(call: Call) -> Vec<Case> {
    let open = call.handshake(1);
    let untagged = |name| {
        let mut case = call.segment(name, PSH | ACK).after_packet(&open).verified(2);
        (case.context.decapsulated, case.context.untagged) = (true, true);
        case
    };
    vec![
        untagged("a segment that has bypassed the tunnel is judged")
            .passes_policy()
            .gets_clearance(),
        call.resets_peer(untagged("and refused if it is forbidden").when(forbid_all)),
    ]
}
