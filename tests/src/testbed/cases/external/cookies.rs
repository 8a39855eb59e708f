//! SYN cookies, for a task and for an external backend.

use shoal_datapath::abi::{
    CLOSED, COOKIE_LEASE, COOKIE_MARK, Cookies, FINISHED, NextHop, SENDS_PROXY_HEADER, Splice,
    TIME_WAIT,
};
use shoal_datapath::cookie::cookie_of;
use shoal_datapath::wire::ip::{Family, Ip, V4, V6};
use shoal_datapath::wire::options::Offer;
use shoal_datapath::wire::protocol::{ACK, PSH, SYN};

use super::super::reply_xdp;
use super::*;

const KEY: [u64; 2] = [0x0123_4567_89ab_cdef, 42];
const ENTRY: Cookies = Cookies { key: KEY, mtu: 1_280, holds_data: 0, counts: [0; 2] };
/// The numbers of the first bytes of the client, and of the server.
const OWN: u32 = 1_000;
const REAL: u32 = 9_000;
const NOW_MS: u32 = NOW * 1_000;

impl Setup {
    /// The number that acknowledges the cookie of [`Self::syn`].
    fn shown(self) -> u32 {
        fn of<F: Family>(client: &[u8; 16]) -> u32 {
            let source = F::narrow(client);
            let ip = Ip::<F> { source, source_port: 40_000, destination_port: 9_090, ..Ip::none() };
            cookie_of(&ip, OWN - 1, Offer { mss: 1_220, scale: 9, has_sack: true }, KEY)
        }
        let of = if self.client6 { of::<V6> } else { of::<V4> };
        of(&bytes(self.near(CLIENT))).wrapping_add(1)
    }

    fn syn(self) -> Packet {
        with_options(self.request(SYN).numbers(OWN - 1, 0), &offer(1_220, [7, 0], 9), b"")
    }

    fn syn_ack(self, window: u16) -> Packet {
        let packet = self.returned(SYN | ACK).service(0).numbers(self.shown().wrapping_sub(1), OWN);
        let mss = if self.client6 { 1_220 } else { 1_240 };
        with_options(packet.window(window), &offer(mss, [NOW_MS, 7], 7), b"")
    }

    fn last_ack(self, acknowledged: u32) -> Packet {
        with_options(self.request(ACK).numbers(OWN, acknowledged).window(500), &stamps(8, 100), b"")
    }
}

fn flooded(case: Case, holds_data: u32) -> Case {
    case.when(|world| {
        flag_slots(world, Slot::COOKIES);
        world.external.cookies.insert(LOCAL_SERVICE, Cookies { holds_data, ..ENTRY });
    })
}

fn counted(outcome: &mut Outcome, counts: [u64; 2]) {
    outcome.external.cookies.values_mut().for_each(|it| it.counts = counts);
}

pub(super) fn cases(tcp: Setup) -> Vec<Case> {
    [challenges(tcp), for_task(tcp), for_server(tcp)].concat()
}

fn challenges(tcp: Setup) -> Vec<Case> {
    let case = |name, holds_data| flooded(Case::new(Hook::IngressTc, name, &tcp.syn()), holds_data);
    let answered = |case, result, packet| {
        outcome(case, result, |it| {
            (it.packet, it.flows) = (packet, <_>::default());
            counted(it, [1, 0]);
        })
    };
    let in_tc = (Verdict::neighbour(UPLINK), Reason::TcCookie);
    let reply = |window| tcp.syn_ack(window).between(UPLINK_MAC, ROUTER_MAC).bytes();
    let alone = |case: Case| case.when(|world| world.config.managed_at = NOW - COOKIE_LEASE - 1);
    let mut no_hop = xdp::in_xdp(case("XDP leaves a SYN to TC if its route leads elsewhere", 0));
    no_hop.context.next_hop = None;
    let hop = reply_xdp::cached(tcp.near(CLIENT), NextHop::CHECKING);
    vec![
        answered(
            case("a flooded service's SYN gets a cookie, and no flow", 0),
            in_tc,
            reply(0xffff),
        ),
        answered(case("with external backends, its window is closed", 1), in_tc, reply(0)),
        answered(
            xdp::in_xdp(case("XDP sends the same cookie", 0)).when(|world| world.next_hop = hop),
            (Verdict::TRANSMIT, Reason::XdpCookie),
            tcp.syn_ack(0xffff).between(ROUTER_MAC, UPLINK_MAC).bytes(),
        ),
        no_hop.is(Verdict::PASS, Reason::XdpNoNextHop),
        xdp::in_xdp(alone(case("XDP sends no cookie without a manager", 0)))
            .is(Verdict::PASS, Reason::XdpLocal),
        outcome(alone(case("nor does TC", 0)), (Verdict::peer(INTERFACE), Reason::FlowNew), |it| {
            counted(it, [0, 0]);
        }),
    ]
}

fn for_task(tcp: Setup) -> Vec<Case> {
    let case = |name, packet: &Packet| flooded(Case::new(Hook::IngressTc, name, packet), 0);
    let admitted = |case| {
        outcome(case, (Verdict::peer(INTERFACE), Reason::FlowCookie), |it| {
            (it.verified, it.flows) = (COOKIE_MARK, [tcp.flow()].into());
            counted(it, [0, 1]);
        })
    };
    let (valid, wrong) = (tcp.last_ack(tcp.shown()), tcp.last_ack(tcp.shown() ^ 1 << 20));
    let half_open = host::run(&Case::new(Hook::IngressTc, "a SYN", &tcp.syn())).flows;
    // What would become of the segment without a flood.
    let unchanged = |name, packet: &Packet, flows: &[(FlowKey, Flow)]| {
        let with_flows = |case: Case| case.when(|world| world.flows.extend(flows.iter().copied()));
        let usual = host::run(&with_flows(Case::new(Hook::IngressTc, name, packet)));
        let mut case = with_flows(case(name, packet));
        case.expected = Outcome { external: case.expected.external, ..usual };
        case
    };
    let after_close = |client_end, task_end| {
        let (key, flow) = tcp.flow();
        case("after any close, it gets another port, because the task's socket may linger", &valid)
            .when(|world| world.flows.extend([(key, Flow { client_end, task_end, ..flow })]))
    };
    let now = (NOW >> 3).to_le_bytes()[0] << 2;
    let mut closed_by_client = after_close(CLOSED, FINISHED);
    closed_by_client.expected = host::run(&after_close(CLOSED | TIME_WAIT, now | FINISHED));
    assert_eq!(closed_by_client.expected.flows.len(), 2);
    vec![
        closed_by_client,
        admitted(case("a valid cookie opens a flow, and is marked for the task", &valid)),
        admitted(
            case("also if an earlier SYN has left a half-open one", &valid)
                .when(|world| world.flows.extend(half_open.clone())),
        ),
        unchanged("a wrong one is like any stray segment", &wrong, &[]),
        unchanged("a repeated one is like any segment of its flow", &valid, &[tcp.flow()]),
    ]
}

fn for_server(tcp: Setup) -> Vec<Case> {
    let shown = tcp.shown();
    let connecting = Splice {
        client_start: OWN,
        shown_start: shown,
        acknowledged: OWN,
        stamp_shift: 100,
        window: 500,
        is_by_cookie: 1,
        ..Splice::default()
    };
    let confirmed = Splice {
        server_start: REAL,
        stamp_shift: 200,
        server_scale: 2,
        phase: Splice::CONFIRMED,
        ..connecting
    };
    let open = Splice { phase: Splice::OPEN, ..confirmed };
    let header = u8::try_from(tcp.header().len()).expect("it is short");
    let start = OWN - u32::from(header);
    let first = |name, flag, lag: u32| {
        let ack = tcp.last_ack(shown).numbers(OWN - lag, shown);
        let case = flooded(tcp.case(name, &ack, None), 1);
        case.when(|world| {
            world.flows.clear();
            flag_forwarder(world, flag);
        })
    };
    let syn =
        |start: u32| with_options(tcp.written(SYN, start - 1, 0), &offer(1_220, [8, 0], 9), b"");
    let syn_ack = |start| {
        with_options(
            tcp.response(SYN | ACK).numbers(REAL - 1, start).window(12_800),
            &offer(1_460, [300, 8], 2),
            b"",
        )
    };
    let step = |name, before: (Packet, Splice), result, after: (Packet, Splice)| {
        tcp.turns(
            flooded(tcp.spliced(name, &before.0, Some(before.1)), 1),
            result,
            (&after.0, after.1),
        )
    };
    let probe = tcp.returned(ACK).service(0).numbers(shown.wrapping_sub(1), OWN).window(100);
    let proxy = with_options(
        tcp.written(PSH | ACK, start, REAL).window(500),
        &stamps(8, 300),
        &tcp.header(),
    );
    vec![
        tcp.turns(
            first("a valid cookie becomes the server's SYN", 0, 0),
            SENT,
            (&syn(OWN), connecting),
        ),
        tcp.turns(first("so does a window probe", 0, 1), SENT, (&syn(OWN), connecting)),
        tcp.turns(
            first("which may make room for a header", SENDS_PROXY_HEADER, 0),
            SENT,
            (&syn(start), Splice { header, ..connecting }),
        ),
        step(
            "the SYN-ACK opens the client's window",
            (syn_ack(OWN), connecting),
            RETURNED,
            (with_options(probe, &stamps(100, 8), b"\0"), confirmed),
        ),
        step(
            "or it is answered with the header",
            (syn_ack(start), Splice { header, ..connecting }),
            SENT,
            (proxy, Splice { header, repeats: 1, header_stamps: [8, 300], ..confirmed }),
        ),
        step(
            "a response gets the cookie's numbers, timestamps and window scale",
            (
                with_options(
                    tcp.response(ACK).numbers(REAL, OWN).window(3_200),
                    &stamps(305, 9),
                    b"hi",
                ),
                confirmed,
            ),
            RETURNED,
            (
                with_options(
                    tcp.returned(ACK).numbers(shown, OWN).window(100),
                    &stamps(105, 9),
                    b"hi",
                ),
                open,
            ),
        ),
        step(
            "and a request the server's",
            (
                with_options(tcp.request(ACK).numbers(OWN, shown).window(60), &stamps(9, 105), b""),
                Splice { server_scale: Offer::NO_SCALE, ..open },
            ),
            SENT,
            (
                with_options(
                    tcp.passed(ACK).numbers(OWN, REAL).window(30_720),
                    &stamps(9, 305),
                    b"",
                ),
                Splice { server_scale: Offer::NO_SCALE, ..open },
            ),
        ),
    ]
}
