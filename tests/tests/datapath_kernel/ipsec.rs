//! The IPsec guard's cases, on the library and in the kernel.
#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

use std::net::IpAddr;

use aya::EbpfLoader;
use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::programs::{TestRun as _, TestRunOptions};
use shoal_datapath::abi::{Address, Counter, IpsecRules, maps, programs};
use shoal_datapath::ipsec::{Departure, IpsecTables, needs_ipsec};
use shoal_datapath::wire::protocol::{TCP, UDP};
use shoal_routing::datagram::octets;
use shoal_routing::ipsec::{Policy, Table};
use shoal_tests::testbed::kernel;

const ICMP: u8 = 1;
const ESP: u8 = 50;
const ICMPV6: u8 = 58;
const FRAGMENT: u8 = 44;
const DESTINATION_OPTIONS: u8 = 60;
/// The interface on which a test run's packet is.
const LOOPBACK: u32 = 1;

/// All of 10.1/16 and fd01::/16 but for DNS; port 443 and pings of 10.2/16 and fd02::/16.
fn table() -> Table {
    let mut policies = Vec::new();
    for (any, whole, in_part, ping) in [
        ("0.0.0.0/0", "10.1.0.0/16", "10.2.0.0/16", (ICMP, 8)),
        ("::/0", "fd01::/16", "fd02::/16", (ICMPV6, 128)),
    ] {
        let all = Policy {
            source: any.parse().unwrap(),
            destination: whole.parse().unwrap(),
            protocol: 0,
            ports: [0; 2],
            port_masks: [0; 2],
            mark: [0; 2],
            interface: 0,
            priority: 2,
            allows_cleartext: false,
        };
        let to = |protocol, port| Policy { protocol, ports: [0, port], port_masks: [0, !0], ..all };
        let destination = in_part.parse().unwrap();
        policies.extend([
            all,
            Policy { priority: 1, allows_cleartext: true, ..to(UDP, 53) },
            Policy { destination, ..to(TCP, 443) },
            Policy {
                destination,
                protocol: ping.0,
                ports: [ping.1, 0],
                port_masks: [!0, 0],
                ..all
            },
            Policy { destination, mark: [7, 7], ..to(TCP, 80) },
            Policy { destination, interface: LOOPBACK + 1, ..to(TCP, 81) },
            Policy { destination, interface: LOOPBACK, ..to(TCP, 82) },
        ]);
    }
    Table::of(&policies)
}

#[derive(Clone)]
struct Frame {
    bytes: Vec<u8>,
    has_arrived: bool,
}

/// * `behind` - what follows the IP header.
fn frame(to: &str, protocol: u8, behind: &[u8]) -> Frame {
    let to: IpAddr = to.parse().unwrap();
    let header: &[u8] = match to {
        IpAddr::V4(_) => &[8, 0, 0x45, 0, 0, 40, 0, 0, 0, 0, 64, protocol, 0, 0],
        IpAddr::V6(_) => &[0x86, 0xdd, 0x60, 0, 0, 0, 0, 20, protocol, 64],
    };
    let source = vec![9; octets(to).len()];
    Frame { bytes: [&[2; 12], header, &source, &octets(to), behind].concat(), has_arrived: true }
}

fn ports(from: u16, to: u16) -> Vec<u8> {
    [from.to_be_bytes(), to.to_be_bytes(), [0; 2], [0; 2]].concat()
}

/// Each with whether it is dropped.
fn cases() -> Vec<(String, Frame, bool)> {
    let mut all = Vec::new();
    for (whole, in_part, other, ping) in [
        ("10.1.0.9", "10.2.0.9", "10.3.0.9", (ICMP, 8)),
        ("fd01::9", "fd02::9", "fd03::9", (ICMPV6, 128)),
    ] {
        let to = |host: &str, protocol, port| frame(host, protocol, &ports(40_000, port));
        let fragment = |host: &str, protocol, offset: u8, port| {
            if host.contains(':') {
                let header = [protocol, 0, 0, offset << 3 | 1, 0, 0, 0, 0];
                return frame(host, FRAGMENT, &[&header[..], &ports(40_000, port)].concat());
            }
            let mut fragment = to(host, protocol, port);
            fragment.bytes[20..22].copy_from_slice(&[0x20, offset]);
            fragment
        };
        let own = Frame { has_arrived: false, ..to(whole, TCP, 80) };
        let cases = [
            ("a covered packet is dropped", to(whole, TCP, 80), true),
            ("the host's own is not judged", own, false),
            ("another network's passes", to(other, TCP, 443), false),
            ("an exemption holds", to(whole, UDP, 53), false),
            ("but only for its protocol", to(whole, TCP, 53), true),
            ("a covered port is dropped", to(in_part, TCP, 443), true),
            ("another port passes", to(in_part, TCP, 444), false),
            ("a policy for another mark does not apply", to(in_part, TCP, 80), false),
            ("nor does one for another interface", to(in_part, TCP, 81), false),
            ("one for this interface does", to(in_part, TCP, 82), true),
            ("a covered ICMP type is dropped", frame(in_part, ping.0, &[ping.1, 0, 0, 0]), true),
            ("another type passes", frame(in_part, ping.0, &[3, 0, 0, 0]), false),
            ("ESP passes", to(whole, ESP, 0), false),
            ("so does ESP in UDP", frame(whole, UDP, &ports(4_500, 4_500)), false),
            ("a first fragment has its ports", fragment(whole, UDP, 0, 53), false),
            ("a later one is not exempt", fragment(whole, UDP, 1, 53), true),
            ("and may be of a covered port", fragment(in_part, TCP, 1, 444), true),
            ("but not of another protocol", fragment(in_part, UDP, 1, 443), false),
            ("a cut header may be of a covered port", frame(in_part, TCP, &[0; 2]), true),
        ];
        all.extend(cases.map(|(name, frame, drops)| (format!("{whole}: {name}"), frame, drops)));
    }
    let options = frame("fd02::9", DESTINATION_OPTIONS, &[UDP, 0, 1, 4, 0, 0, 0, 0]);
    all.push(("any protocol may follow an extension header".into(), options, true));
    let mut arp = frame("10.1.0.9", TCP, &ports(1, 1));
    arp.bytes[13] = 6;
    all.push(("ARP passes".into(), arp, false));
    all
}

impl Departure for Frame {
    fn ethertype(&self) -> u16 {
        u16::from_be_bytes([self.bytes[12], self.bytes[13]])
    }

    fn header<const N: usize>(&self, at: u32) -> Option<[u8; N]> {
        self.bytes.get(14 + at as usize..)?.first_chunk().copied()
    }

    fn has_arrived(&self) -> bool {
        self.has_arrived
    }

    fn route(&self) -> (u32, u32) {
        (0, LOOPBACK)
    }

    fn weight(&self) -> Counter {
        Counter { packets: 1, bytes: self.bytes.len() as u64 }
    }
}

struct InMemory(Table);

impl IpsecTables for InMemory {
    fn ipsec_rules(&self, destination: &Address) -> Option<&IpsecRules> {
        self.0.rules(destination)
    }
}

#[test]
fn the_guard_decides_as_its_cases_say() {
    let tables = InMemory(table());
    for (name, frame, is_dropped) in cases() {
        assert_eq!(needs_ipsec(&frame, &tables), is_dropped, "{name}");
    }
}

#[test]
fn the_guard_does_in_the_kernel_what_it_does_on_the_host() {
    /// Offset of `ingress_ifindex` in `struct __sk_buff`, and TC's two verdicts.
    const ARRIVED_ON: usize = 36;
    const SHOT: u32 = 2;
    const UNSPEC: u32 = u32::MAX;
    if let Some(why) = kernel::why_not() {
        eprintln!("SKIPPED: {why}");
        return;
    }
    let mut ebpf = EbpfLoader::new().load_file(kernel::object("shoal")).unwrap();
    let mut map: LpmTrie<_, Address, IpsecRules> =
        ebpf.take_map(maps::IPSEC_POLICIES).unwrap().try_into().unwrap();
    for ((length, address), rules) in table().entries() {
        map.insert(&Key::new(*length, *address), rules, 0).unwrap();
    }
    let program = kernel::tc(&mut ebpf, programs::IPSEC_TC).unwrap();
    for (name, frame, is_dropped) in cases() {
        let mut context = [0; 192];
        context[ARRIVED_ON..][..4].copy_from_slice(&u32::from(frame.has_arrived).to_ne_bytes());
        let (data_in, ctx_in) = (Some(&frame.bytes[..]), Some(&context[..]));
        let run = program.test_run(TestRunOptions { data_in, ctx_in, ..<_>::default() }).unwrap();
        assert_eq!(run.return_value, if is_dropped { SHOT } else { UNSPEC }, "{name}");
    }
}
