//! The accounts of the access log.

use shoal_datapath::abi::{Account, CLOSED, FINISHED, HAS_ACCESS_LOG, Splice};
use shoal_datapath::wire::protocol::{ACK, FIN, RST, SYN};

use super::super::super::external::CAPACITY;
use super::*;

const NOW_MS: u64 = NOW as u64 * 1_000;

impl Setup {
    /// That of a flow which has begun just now.
    fn account(self) -> Account {
        let ((key, flow), source) = (self.flow(), bytes(self.far(HERE)));
        Account { key, flow, snat: self.key(), source, times_ms: [NOW_MS; 2], ..<_>::default() }
    }

    fn logged(self, name: &'static str, packet: &Packet, account: Option<Account>) -> Case {
        let binding =
            Binding { extensions: Binding::ACCOUNTED, ..self.binding(Binding::CONFIRMED) };
        self.case(name, packet, Some(binding)).when(|world| {
            flag_forwarder(world, HAS_ACCESS_LOG);
            world.external.accounts.extend(account.map(|it| (it.key, it)));
        })
    }
}

fn leaves(case: Case, result: (Verdict, Reason), open: Option<Account>, ended: &[Account]) -> Case {
    outcome(case, result, |it| {
        it.external.accounts = open.map(|it| (it.key, it)).into_iter().collect();
        it.external.ended = ended.to_vec();
    })
}

pub(super) fn cases(tcp: Setup) -> Vec<Case> {
    let (udp, new) = (tcp.udp(), tcp.account());
    let old = Account { times_ms: [5, 6], bytes: [10, 20], ..new };
    let later = Account { times_ms: [5, NOW_MS], ..old };
    let reset = Account { ends: [CLOSED, 0], ..old };
    let data = with_options(tcp.request(ACK), &stamps(1, 2), b"abc");
    let first = udp.case("a flow's first datagram opens its account", &udp.request(0), None);
    let first = first.when(|world| flag_forwarder(world, HAS_ACCESS_LOG));
    let syn = tcp.logged("so does a SYN", &tcp.request(SYN), None);
    let flow = host::run(&syn).flows[&new.key];
    let full =
        tcp.logged("a flow that the log has no room for is counted", &tcp.response(RST), Some(old));
    let in_xdp = xdp::in_xdp(tcp.logged("XDP counts, too", &data, Some(old))).when(|world| {
        flag_slots(world, Slot::EXTERNAL);
        world.external.bindings.values_mut().for_each(|it| it.uplink = INTERFACE);
    });
    let counted = Some(Account { bytes: [13, 20], ..later });
    let spliced = |name, flags| {
        tcp.logged(name, &tcp.response(flags).numbers(7, 0), Some(old)).when(|world| {
            let splice =
                Splice { server_start: 7, header: 28, phase: Splice::OPEN, ..<_>::default() };
            world.external.splices.insert(old.key, splice);
            world.external.bindings.values_mut().for_each(|it| it.extensions |= Binding::SPLICED);
        })
    };
    let aborted = Account { ends: [0, CLOSED], ..later };
    vec![
        leaves(spliced("a reset that gets the header ends no account", RST), SENT, Some(old), &[]),
        leaves(spliced("one that reaches the client does", RST | ACK), RETURNED, None, &[aborted]),
        leaves(first, SENT, Some(Account { bytes: [8, 0], ..udp.account() }), &[]),
        leaves(syn, SENT, Some(Account { flow, ..new }), &[]),
        leaves(tcp.logged("no other segment does", &data, None), SENT, None, &[]),
        leaves(tcp.logged("only the payload counts", &data, Some(old)), SENT, counted, &[]),
        leaves(in_xdp, (Verdict::TRANSMIT, Reason::XdpToServer), counted, &[]),
        leaves(
            tcp.logged(
                "the side of the first FIN is noted",
                &tcp.response(FIN | ACK).payload(b"bye"),
                Some(old),
            ),
            RETURNED,
            Some(Account {
                bytes: [10, 23],
                ends: [0, FINISHED],
                is_closed_by_server: 1,
                is_answered: 1,
                ..later
            }),
            &[],
        ),
        leaves(
            tcp.logged(
                "the second closes the account",
                &tcp.request(FIN | ACK),
                Some(Account { ends: [0, FINISHED], ..old }),
            ),
            SENT,
            None,
            &[Account { ends: [FINISHED; 2], ..later }],
        ),
        leaves(
            tcp.logged(
                "a client's reset, which may be ignored, does not",
                &tcp.request(RST),
                Some(old),
            ),
            SENT,
            Some(Account { ends: [CLOSED, 0], ..later }),
            &[],
        ),
        leaves(tcp.logged("and the connection may go on", &data, Some(reset)), SENT, counted, &[]),
        leaves(
            tcp.logged("or a new one closes the account", &tcp.request(SYN), Some(reset)),
            SENT,
            Some(Account { flow, ..new }),
            &[reset],
        ),
        leaves(
            tcp.logged("so does a server's reset", &tcp.response(RST), Some(old)),
            RETURNED,
            None,
            &[Account { ends: [0, CLOSED], ..later }],
        ),
        leaves(
            full.when(|world| world.external.ended = vec![new; CAPACITY]),
            (RETURNED.0, Reason::ExternalUnlogged),
            None,
            &vec![new; CAPACITY],
        ),
    ]
}
