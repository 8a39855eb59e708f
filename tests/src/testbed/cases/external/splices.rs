//! Connections that begin with a PROXY header.

use shoal_datapath::abi::{CLOSED, FINISHED, SENDS_PROXY_HEADER, Splice};
use shoal_datapath::wire::protocol::{ACK, FIN, PSH, RST, SYN};

use super::*;

/// The numbers of the first bytes: the client's, the server's as the client sees it, and its own.
const OWN: u32 = 1_000;
const SHOWN: u32 = 5_000;
const REAL: u32 = u32::MAX - 10;

impl Setup {
    /// The PROXY header of the client.
    pub(super) fn header(self) -> Vec<u8> {
        let octets = |it| bytes(self.near(it))[if self.client6 { 0 } else { 12 }..].to_vec();
        let kind: &[u8] = if self.client6 { b"\x21\x21\0\x24" } else { b"\x21\x11\0\x0c" };
        let ports = [40_000_u16, 9_090].map(u16::to_be_bytes).concat();
        [b"\r\n\r\n\0\r\nQUIT\n", kind, &octets(CLIENT), &octets(HERE), &ports].concat()
    }

    /// A request as its server gets it. Its MACs, which the kernel replaces, mark it as spliced.
    pub(super) fn passed(self, flags: u8) -> Packet {
        self.sent(flags).between(TASK_MAC, [0x0a, 0, 0, 0, 0, 0])
    }

    /// A segment for the server that the programs have written themselves.
    pub(super) fn written(self, flags: u8, sequence: u32, acknowledged: u32) -> Packet {
        self.passed(flags).service(0).numbers(sequence, acknowledged)
    }

    /// A packet of a flow that has this splice.
    pub(super) fn spliced(
        self,
        name: &'static str,
        packet: &Packet,
        splice: Option<Splice>,
    ) -> Case {
        let binding = Binding { extensions: Binding::SPLICED, ..self.binding(Binding::CONFIRMED) };
        self.case(name, packet, Some(binding)).when(|world| {
            world.external.splices.extend(splice.map(|it| (self.flow().0, it)));
        })
    }

    /// The packet must become another one, and leave this splice.
    pub(super) fn turns(
        self,
        case: Case,
        result: (Verdict, Reason),
        after: (&Packet, Splice),
    ) -> Case {
        outcome(case, result, |it| {
            (it.packet, it.external.splices) = (after.0.bytes(), [(self.flow().0, after.1)].into());
        })
    }

    fn splice(self, phase: u8) -> Splice {
        Splice {
            client_start: OWN,
            shown_start: SHOWN,
            server_start: if phase == Splice::CONNECTING { 0 } else { REAL },
            acknowledged: OWN,
            window: if phase >= Splice::CONFIRMED { 500 } else { 0 },
            header_stamps: if phase >= Splice::CONFIRMED { [8, 3] } else { [0; 2] },
            header: if self.client6 { 52 } else { 28 },
            phase,
            ..Splice::default()
        }
    }

    fn proxied(self, name: &'static str, packet: &Packet, splice: Option<Splice>) -> Case {
        self.spliced(name, packet, splice).when(|world| flag_forwarder(world, SENDS_PROXY_HEADER))
    }

    fn step(
        self,
        name: &'static str,
        before: (Packet, Splice),
        result: (Verdict, Reason),
        after: (Packet, Splice),
    ) -> Case {
        self.turns(self.proxied(name, &before.0, Some(before.1)), result, (&after.0, after.1))
    }

    fn dropped(self, name: &'static str, packet: &Packet, splice: Splice) -> Case {
        outcome(
            self.proxied(name, packet, Some(splice)),
            (Verdict::DROP, Reason::SpliceUnexpected),
            |it| {
                it.external.splices = [(self.flow().0, splice)].into();
            },
        )
    }
}

pub(super) fn cases(tcp: Setup) -> Vec<Case> {
    [handshake(tcp), losses(tcp), established(tcp)].concat()
}

fn handshake(tcp: Setup) -> Vec<Case> {
    let [connecting, answered, confirmed] =
        [Splice::CONNECTING, Splice::ANSWERED, Splice::CONFIRMED].map(|it| tcp.splice(it));
    let start = OWN - u32::from(connecting.header);
    let syn =
        with_options(tcp.request(SYN).numbers(OWN - 1, 0), &offer(1_460, [7, 0], 9), b"early");
    let sent = with_options(tcp.written(SYN, start - 1, 0), &offer(tcp.mss(), [7, 0], 9), b"");
    let first = tcp.proxied("a SYN makes room for the header, and loses its data", &syn, None);
    // That number is a keyed hash.
    let shown_start = host::run(&first).external.splices[&tcp.flow().0].shown_start;
    let ack = with_options(tcp.request(ACK).numbers(OWN, SHOWN).window(500), &stamps(8, 3), b"");
    let header =
        with_options(tcp.written(PSH | ACK, start, REAL).window(500), &stamps(8, 3), &tcp.header());
    vec![
        tcp.turns(first, SENT, (&sent, Splice { shown_start, ..connecting })),
        tcp.step("a repeated SYN keeps its splice", (syn, connecting), SENT, (sent, connecting)),
        tcp.step(
            "the SYN-ACK gets the client's numbers",
            (tcp.response(SYN | ACK).numbers(REAL - 1, start), connecting),
            RETURNED,
            (tcp.returned(SYN | ACK).numbers(SHOWN - 1, OWN), answered),
        ),
        tcp.step(
            "so does a refusal",
            (tcp.response(RST | ACK).numbers(0, start), connecting),
            RETURNED,
            (
                tcp.returned(RST | ACK).numbers(SHOWN, OWN),
                Splice { ends: [0, CLOSED], ..connecting },
            ),
        ),
        tcp.step(
            "an earlier connection of the server is reset",
            (tcp.response(ACK).numbers(1, 77), connecting),
            SENT,
            (tcp.written(RST, 77, 0).window(0), connecting),
        ),
        tcp.dropped(
            "a SYN-ACK for another SYN is dropped",
            &tcp.response(SYN | ACK).numbers(1, 77),
            connecting,
        ),
        tcp.step("the client's ACK becomes the header", (ack, answered), SENT, (header, confirmed)),
        tcp.dropped("a blind one does not", &tcp.request(ACK).numbers(OWN, SHOWN + 1), answered),
        tcp.dropped(
            "a client cannot write its own header",
            &tcp.request(ACK).numbers(start, SHOWN).payload(&tcp.header()),
            answered,
        ),
    ]
}

fn losses(tcp: Setup) -> Vec<Case> {
    let [answered, confirmed] = [Splice::ANSWERED, Splice::CONFIRMED].map(|it| tcp.splice(it));
    let start = OWN - u32::from(confirmed.header);
    let header =
        with_options(tcp.written(PSH | ACK, start, REAL).window(500), &stamps(8, 3), &tcp.header());
    let from_server = |flags, sequence| {
        with_options(tcp.response(flags).numbers(sequence, start), &stamps(3, 8), b"")
    };
    let again = (header.clone(), Splice { repeats: 1, ..confirmed });
    let (open, reset) = (tcp.splice(Splice::OPEN), tcp.response(RST).numbers(REAL, 0));
    let final_reset = |name, flags, splice: Splice| {
        tcp.step(
            name,
            (tcp.response(flags).numbers(REAL, 0), splice),
            RETURNED,
            (tcp.returned(flags).numbers(SHOWN, 0), Splice { ends: [0, CLOSED], ..splice }),
        )
    };
    vec![
        tcp.step(
            "data that has overtaken the ACK goes on",
            (tcp.request(ACK).numbers(OWN, SHOWN).window(500).payload(b"GET"), answered),
            SENT,
            (
                tcp.passed(ACK).numbers(OWN, REAL).window(500).payload(b"GET"),
                Splice { header_stamps: [0; 2], ..confirmed },
            ),
        ),
        tcp.step(
            "the server's duplicate ACK gets the header",
            (from_server(ACK, REAL), confirmed),
            SENT,
            again.clone(),
        ),
        tcp.step(
            "so does its repeated SYN-ACK",
            (from_server(SYN | ACK, REAL - 1), confirmed),
            SENT,
            again.clone(),
        ),
        tcp.step("and a reset of the early data", (reset.clone(), confirmed), SENT, again),
        tcp.step(
            "also if the header's ACK has overtaken that reset",
            (reset, open),
            SENT,
            (header, Splice { repeats: 1, ..open }),
        ),
        final_reset("a server that keeps resetting means it", RST, Splice { repeats: 16, ..open }),
        final_reset(
            "so does one that has taken data",
            RST,
            Splice { acknowledged: OWN + 1, ..open },
        ),
        final_reset("and one that aborts an open connection", RST | ACK, confirmed),
        final_reset("or has done so", RST, Splice { ends: [0, CLOSED], ..confirmed }),
        tcp.dropped(
            "but not for ever",
            &from_server(ACK, REAL),
            Splice { repeats: 64, ..confirmed },
        ),
        tcp.step(
            "the server's first words show that it has the header",
            (tcp.response(ACK).numbers(REAL, OWN).payload(b"220"), confirmed),
            RETURNED,
            (tcp.returned(ACK).numbers(SHOWN, OWN).payload(b"220"), tcp.splice(Splice::OPEN)),
        ),
        outcome(
            tcp.proxied(
                "a connection whose splice is lost is reset",
                &tcp.request(ACK).numbers(OWN, SHOWN),
                None,
            ),
            (RETURNED.0, Reason::SpliceLost),
            |it| it.packet = tcp.returned(RST).service(0).numbers(SHOWN, 0).bytes(),
        ),
    ]
}

fn established(tcp: Setup) -> Vec<Case> {
    let open = tcp.splice(Splice::OPEN);
    let real = |offset| REAL.wrapping_add(offset);
    let sack = |packet: Packet, first: u32| {
        let blocks = [
            0x0101_0512,
            first.wrapping_add(100),
            first.wrapping_add(200),
            first.wrapping_add(300),
            first.wrapping_add(400),
        ];
        with_options(packet.numbers(OWN, first), &[&stamps(9, 4)[..], &blocks].concat(), b"")
    };
    let odd = |packet: Packet, first: u32| {
        let edges =
            [first.wrapping_add(100), first.wrapping_add(200)].map(u32::to_be_bytes).concat();
        packet.numbers(OWN, first).tcp_words(8).payload(&[&[1, 5, 10], &edges[..], &[1]].concat())
    };
    let level = u32::from(open.header);
    vec![
        tcp.step(
            "SACK blocks are shifted",
            (sack(tcp.request(ACK), SHOWN), open),
            SENT,
            (sack(tcp.passed(ACK), REAL), open),
        ),
        tcp.step(
            "also at an odd offset",
            (odd(tcp.request(ACK), SHOWN), open),
            SENT,
            (odd(tcp.passed(ACK), REAL), open),
        ),
        tcp.dropped(
            "but not beyond the header",
            &with_options(tcp.request(ACK).numbers(OWN, SHOWN), &[0x0101_050a], b"the data"),
            open,
        ),
        tcp.step(
            "no ACK looks like the end of a handshake with the server's own cookie",
            (tcp.request(ACK).numbers(OWN, SHOWN + level), open),
            SENT,
            (tcp.passed(ACK).numbers(OWN + 8, real(level)), open),
        ),
        tcp.step(
            "nor does a segment with data",
            (tcp.request(ACK).numbers(OWN, SHOWN + level).payload(b"x"), open),
            SENT,
            (tcp.passed(ACK).numbers(OWN, real(level - 8)).payload(b"x"), open),
        ),
        tcp.step(
            "a SYN on an open connection becomes a keepalive",
            (tcp.request(SYN).numbers(7, 0), open),
            SENT,
            (tcp.written(ACK, OWN - 1, REAL).window(0), open),
        ),
        tcp.step(
            "a server's FIN is noted",
            (tcp.response(FIN | ACK).numbers(real(20), OWN + 3), open),
            RETURNED,
            (
                tcp.returned(FIN | ACK).numbers(SHOWN + 20, OWN + 3),
                Splice { acknowledged: OWN + 3, ends: [0, FINISHED], ..open },
            ),
        ),
        tcp.step(
            "so is a client's reset",
            (tcp.request(RST | ACK).numbers(OWN, SHOWN), open),
            SENT,
            (
                tcp.passed(RST | ACK).numbers(OWN, REAL).window(0),
                Splice { ends: [CLOSED, 0], ..open },
            ),
        ),
        tcp.step(
            "unless it is blind",
            (tcp.request(RST | ACK).numbers(OWN + 1, SHOWN), open),
            SENT,
            (tcp.passed(RST | ACK).numbers(OWN + 1, REAL).window(0), open),
        ),
    ]
}
