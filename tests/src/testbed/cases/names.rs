//! TC at a task's loopback: its questions for names.

use std::net::{Ipv4Addr, Ipv6Addr};

use shoal_datapath::abi::{NAME_SERVER, NAME_SERVER_BEHIND_ENGINE, NAME_SERVER_PORT as PORT};
use shoal_datapath::wire::protocol::SYN;

use super::super::{Case, Hook, packet::Packet, packet::frame};

const SERVER: Ipv4Addr = {
    let [a, b, c, d] = NAME_SERVER;
    Ipv4Addr::new(a, b, c, d)
};
const TASK: Ipv4Addr = Ipv4Addr::LOCALHOST;

/// From the task to itself.
fn within(source: Ipv4Addr, destination: Ipv4Addr) -> Packet {
    // The loopback's own packets have no MACs.
    frame([0; 6], [0; 6]).ipv4(source, destination).payload(b"names")
}

fn passes(name: &'static str, packet: &Packet) -> Case {
    Case::new(Hook::NamesTc, name, packet)
}

pub fn cases() -> Vec<Case> {
    let (asks, answers) = (within(TASK, SERVER), within(SERVER, TASK));
    let refuses = |port| {
        let asked = asks.clone().udp_without_checksum(40_000, port);
        answers.clone().icmp(3, 3, 0).quotes(&asked, 13)
    };
    let ipv6 = frame([0; 6], [0; 6]).ipv6(Ipv6Addr::LOCALHOST, Ipv6Addr::LOCALHOST);
    let second = Ipv4Addr::from(NAME_SERVER_BEHIND_ENGINE);
    vec![
        passes(
            "a query to the second address is redirected",
            &within(TASK, second).udp(40_000, 53),
        )
        .becomes(&within(TASK, second).udp(40_000, PORT)),
        passes("its response comes from port 53", &within(second, TASK).udp(PORT, 40_000))
            .becomes(&within(second, TASK).udp(53, 40_000)),
        passes("a question finds the name server", &asks.clone().udp(40_000, 53))
            .becomes(&asks.clone().udp(40_000, PORT)),
        passes(
            "a connection to port 53 finds the name server",
            &asks.clone().tcp_with(SYN, 40_000, 53),
        )
        .becomes(&asks.clone().tcp_with(SYN, 40_000, PORT)),
        passes("an answer comes from where the question went", &answers.clone().udp(PORT, 40_000))
            .becomes(&answers.clone().udp(53, 40_000)),
        passes(
            "an answer without a checksum comes from where the question went",
            &answers.clone().udp_without_checksum(PORT, 40_000),
        )
        .becomes(&answers.clone().udp_without_checksum(53, 40_000)),
        passes("a refusal names the port that was asked", &refuses(PORT)).becomes(&refuses(53)),
        passes("a refusal of another port is none of it", &refuses(54)),
        passes("the task's own server has port 53", &within(TASK, TASK).udp(40_000, 53)),
        passes(
            "the name server's own port at other addresses is the task's",
            &within(TASK, TASK).udp(PORT, 53),
        ),
        passes("other ports are the task's", &asks.clone().tcp(53, 54)),
        passes("a part of a packet is no question", &asks.clone().fragment(0x2000).udp(1, 53)),
        passes("the name server has no IPv6 address", &ipv6.udp(40_000, 53)),
    ]
}
