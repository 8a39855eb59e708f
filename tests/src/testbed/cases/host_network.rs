//! Ports of tasks on the host network: screened, and then left to the host's stack.

use std::net::Ipv6Addr;

use shoal_datapath::abi::Frontend;
use shoal_datapath::wire::protocol::{Protocol, TCP};
use shoal_datapath::{Reason, Verdict};

use super::super::{Case, Hook, packet::Packet, world::*};
use super::screening::{deny, limited, syn};
use super::{from_client, request};

/// Port 8080 is on the host network, and allows only [`CLIENT`].
fn case(hook: Hook, name: &'static str, packet: &Packet) -> Case {
    Case::new(hook, name, packet).when(|world| {
        let frontend = world.frontends.get_mut(&(Protocol::Tcp, 8080)).expect("it is published");
        frontend.backend = Frontend::HOST_NETWORK;
        world.restrict(&[CLIENT], 32);
    })
}

pub fn cases() -> Vec<Case> {
    let xdp =
        [Reason::XdpForeign, Reason::XdpNotAllowed, Reason::XdpDenied, Reason::XdpRateLimited];
    let tc = [Reason::TcForeign, Reason::TcNotAllowed, Reason::TcDenied, Reason::TcRateLimited];
    let charged = case(Hook::IngressTc, "host network: an admitted SYN is charged", &syn());
    let charged = limited(charged.is(Verdict::PASS, tc[0]), [100, 10], [[0, 0], [10, 100]]);
    [at(Hook::IngressXdp, xdp), at(Hook::IngressTc, tc), vec![charged], with_options()].concat()
}

fn at(hook: Hook, [foreign, not_allowed, denied, over_rate]: [Reason; 4]) -> Vec<Case> {
    let stranger = |to| from_client().ipv4(STRANGER, to).tcp(40_000, 8080);
    let link_local = |last| Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, last);
    let neighbour = from_client().ipv6(link_local(2), link_local(1)).tcp(40_000, 8080);
    let passed = |name, packet| case(hook, name, &packet).is(Verdict::PASS, foreign);
    let dropped = |name, packet, reason| case(hook, name, &packet).is(Verdict::DROP, reason);
    vec![
        passed("host network: an allowed client passes unchanged", request(8080)),
        passed("host network: what the host only routes is not screened", stranger(THERE)),
        dropped("host network: another client is dropped", stranger(HERE), not_allowed),
        dropped("host network: also at a link-local address", neighbour, not_allowed),
        dropped("host network: a ban applies", syn(), denied).when(|it| deny(it, 0, CLIENT)),
        limited(
            dropped("host network: a limit applies", syn(), over_rate),
            [100, 0],
            [[991, 0]; 2],
        ),
    ]
}

fn with_options() -> Vec<Case> {
    // Extension headers of 8 bytes each, then a TCP header.
    let behind = |headers: &[u8], offset: u8, port: u16| {
        let nexts = headers[1..].iter().chain(&[TCP]);
        let mut bytes: Vec<u8> = nexts.flat_map(|next| [*next, 0, 0, offset, 0, 0, 0, 0]).collect();
        bytes.extend([40_000, port, 0, 0, 0, 0, 0x5002, 0, 0, 0].map(u16::to_be_bytes).concat());
        from_client().ipv6(beside(STRANGER), beside(HERE)).protocol(headers[0]).payload(&bytes)
    };
    let options = |to, port| from_client().ipv4(STRANGER, to).tcp(40_000, port).header_words(7);
    let tc = |name, packet: Packet| case(Hook::IngressTc, name, &packet);
    let dropped = |name, packet| tc(name, packet).is(Verdict::DROP, Reason::TcUnscreened);
    let passed = |name, packet| tc(name, packet).is(Verdict::PASS, Reason::TcOptions);
    vec![
        dropped("host network: IP options do not evade the filters", options(HERE, 8080)),
        dropped("host network: nor do extension headers", behind(&[0, 43, 60], 0, 8080)),
        dropped("host network: nor does a fragment header", behind(&[44], 0, 8080)),
        dropped("host network: nor do too many headers", behind(&[60; 8], 0, 8080)),
        passed("host network: options for another port pass", options(HERE, 22)),
        passed("host network: options for another host pass", options(THERE, 8080)),
        passed("host network: headers for another port pass", behind(&[60; 7], 0, 22)),
        passed("host network: a later fragment has no port", options(HERE, 8080).fragment(4)),
        passed("host network: nor has one of IPv6", behind(&[60, 44], 8, 8080)),
    ]
}
