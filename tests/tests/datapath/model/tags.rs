//! A seeded model of the tunnel bypass: clients whose flows all want one tag, or its entry at the
//! receiver, over links that lose, delay and reorder packets, between nodes that reboot.
//!
//! Each payload names its client, so a frame that is restored with another's headers shows.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use shoal_datapath::Verdict;
use shoal_datapath::abi::{
    NO_PREVIOUS_OWNERS, PROBE_BOUNCE, PathField, TAG_OFFER, TAG_QUARANTINE_MS, VNI_INGRESS,
};
use shoal_datapath::bypass::receiver;
use shoal_tests::testbed::host::{self, Node, Sent};
use shoal_tests::testbed::packet::{Packet, frame};
use shoal_tests::testbed::world::*;
use shoal_tests::testbed::{Context, Hook};

use super::{Dice, number};

/// By index, which is the address's last byte less one.
const ADDRESSES: [Ipv4Addr; 3] = [HERE, THERE, THIRD];
/// Their numbers. The senders' tags share entries at the receiver.
const NUMBERS: [u16; 3] = [1, 2, 22];
const RECEIVER: usize = 1;
const BURSTS: usize = 150;

#[derive(Clone, Copy)]
struct Conditions {
    /// The longest time that a packet takes from node to node.
    delay_ms: usize,
    /// How long a node that has lost its table sends nothing.
    quarantine_ms: u64,
    /// How far the clients' sequence numbers are apart.
    spacing: u32,
}

/// The timers alone must keep flows apart.
const SAME_NUMBERS: Conditions =
    Conditions { delay_ms: 999, quarantine_ms: TAG_QUARANTINE_MS, spacing: 0 };

#[derive(Clone, Copy)]
struct Client {
    ingress: usize,
    address: Ipv4Addr,
}

impl Client {
    /// Ten segments, as they enter the tunnel.
    fn segment(self, sequence: u32) -> Packet {
        let ip = frame(REMOTE_MAC, NO_PREVIOUS_OWNERS).ipv4(self.address, ADDRESSES[self.ingress]);
        ip.tcp(40_000, 8080).numbers(sequence, 1).payload(&self.address.octets().repeat(20))
    }

    fn tag(self) -> u16 {
        host::context(self.segment(0).bytes(), VNI_INGRESS, 2).tag()
    }
}

/// Two clients of each sender, all with the same entry at the receiver.
fn rivals() -> Vec<Client> {
    let mut by_entry: BTreeMap<u32, [Vec<Client>; 2]> = BTreeMap::new();
    let found = (0xc612_0000..0xc614_0000_u32).find_map(|address| {
        let side = u16::from(address % 2 == 1);
        let client = Client { ingress: usize::from(2 * side), address: address.into() };
        let entry = receiver::index(NUMBERS[client.ingress], client.tag());
        let sides = by_entry.entry(entry).or_default();
        sides[usize::from(side)].push(client);
        sides.iter().all(|it| it.len() >= 2).then(|| sides.concat())
    });
    found.expect("there are more clients than tags")
}

fn world(address: Ipv4Addr) -> World {
    let mut world = World::new();
    let own = address.octets()[3];
    (world.config.node, world.config.address) = (NUMBERS[usize::from(own - 1)], bytes(address));
    let mut third = world.nodes.remove(&3).expect("there are three");
    third.number = NUMBERS[2];
    world.node_numbers.insert(third.address, third.number.into());
    world.nodes.insert(third.number, third);
    (world.config.bypass_port, world.addresses) = (VXLAN_PORT.into(), vec![address.into()]);
    for node in world.nodes.values_mut() {
        (node.source, node.next_hop) = ([2, 0, 0, 0, 0, own], [2, 0, 0, 0, 0, node.address[15]]);
        node.ifindex = INTERFACE;
    }
    world.bypass.paths.extend([(PathField::Lease.of(2), u32::MAX), (PathField::Mtu.of(2), 1_450)]);
    world
}

struct Model<'w> {
    conditions: Conditions,
    dice: Dice,
    nodes: [Node<'w>; 3],
    /// By the time of their arrival, with their senders.
    in_flight: BTreeMap<u64, Vec<(usize, Sent)>>,
    /// Tagged segments that were restored, and that were bounced.
    seen: [usize; 2],
}

impl Model<'_> {
    fn transmit(&mut self, from: usize, sent: Sent, now: u64) {
        let longest = self.conditions.delay_ms;
        let delay = match self.dice.below(8) {
            0 | 1 => return,
            2 => longest,
            3 => self.dice.below(longest),
            _ => 0,
        };
        self.in_flight.entry(now + delay as u64).or_default().push((from, sent));
    }

    fn run(&self, node: usize, packet: Vec<u8>, tunnel: Option<(u32, Ipv4Addr)>, now: u64) -> Sent {
        let hook = if tunnel.is_some() { Hook::MeshTc } else { Hook::IngressTc };
        self.nodes[node].set_elapsed(now);
        self.nodes[node].run_in(
            hook,
            packet,
            Context { tunnel, segments: 10, ..Context::default() },
        )
    }

    fn deliver_until(&mut self, end: u64) -> Result<(), String> {
        while let Some(due) = self.in_flight.first_entry().filter(|it| *it.key() <= end) {
            let (now, packets) = due.remove_entry();
            packets.into_iter().try_for_each(|(from, sent)| self.deliver(from, sent, now))?;
        }
        Ok(())
    }

    fn deliver(&mut self, from: usize, sent: Sent, now: u64) -> Result<(), String> {
        if sent.tunnel.is_some() {
            check(&sent.packet)?;
            if sent.packet[6] & TAG_OFFER != 0 {
                self.run(RECEIVER, sent.packet, Some((VNI_INGRESS, ADDRESSES[from])), now);
            }
            return Ok(());
        }
        let to = usize::from(sent.packet[33]) - 1;
        let next = self.run(to, sent.packet, None, now);
        if next.verdict == Verdict::INSIDE {
            self.seen[0] += 1;
            return check(&next.packet);
        }
        if next.verdict != Verdict::DROP {
            self.seen[1] += usize::from(to == RECEIVER);
            self.transmit(to, next, now);
        }
        Ok(())
    }
}

fn check(frame: &[u8]) -> Result<(), String> {
    let (source, named) = (&frame[26..30], &frame[54..58]);
    if source == named { Ok(()) } else { Err(format!("{source:?} has the bytes of {named:?}")) }
}

/// Returns what [`Model::seen`] adds up to, or the first misdelivery.
fn run(conditions: Conditions, seeds: u64) -> Result<[usize; 2], String> {
    let (clients, worlds, mut seen) = (rivals(), ADDRESSES.map(world), [0; 2]);
    let boot = |node: usize| Node::new(&worlds[node], BTreeMap::new());
    for seed in 0..seeds {
        let (dice, nodes) = (Dice(seed), [0, 1, 2].map(boot));
        let mut model = Model { conditions, dice, nodes, in_flight: BTreeMap::new(), seen };
        let (mut now, mut sequence, mut leased_from) = (0, 0, [0; 3]);
        for _ in 0..BURSTS {
            now += model.dice.pick([0, 1, 100, 249, 499, 1_001, 1_500, 2_000]).unwrap_or(0);
            model.deliver_until(now).map_err(|error| format!("seed {seed}: {error}"))?;
            if let node @ 0..3 = model.dice.below(30) {
                (model.nodes[node], leased_from[node]) =
                    (boot(node), now + conditions.quarantine_ms);
            }
            let (nth, client) = model.dice.pick((0..).zip(&clients)).expect("there are four");
            for _ in (0..3).filter(|_| now >= leased_from[client.ingress]) {
                sequence += 80;
                let packet = client.segment(nth * conditions.spacing + sequence).bytes();
                let sent = model.run(client.ingress, packet, None, now);
                model.transmit(client.ingress, sent, now);
            }
        }
        seen = model.seen;
    }
    Ok(seen)
}

fn holds(conditions: Conditions) {
    let seeds = number("SHOAL_SEEDS", 60);
    let [restored, bounced] = run(conditions, seeds).expect("no flow gets another's bytes");
    println!("{seeds} sequences, {restored} segments restored, {bounced} bounced");
    assert!(restored.min(bounced) as u64 > 10 * seeds, "{restored} and {bounced}");
}

#[test]
fn no_stale_tag_misdelivers_through_reuse_and_reboots_while_packets_take_under_a_second() {
    holds(SAME_NUMBERS);
}

#[test]
fn sequence_numbers_keep_flows_apart_where_the_timers_do_not() {
    holds(Conditions { delay_ms: 30_000, quarantine_ms: 0, spacing: 1 << 28 });
}

#[test]
fn the_model_misdelivers_without_either_guard() {
    assert!(run(Conditions { delay_ms: 30_000, ..SAME_NUMBERS }, 60).is_err());
    assert!(run(Conditions { quarantine_ms: 0, ..SAME_NUMBERS }, 60).is_err());
}

#[test]
fn a_flow_has_the_same_tag_in_every_release_that_bounces_probes_alike() {
    assert_eq!((PROBE_BOUNCE, Client { ingress: 0, address: CLIENT }.tag()), (2_048, 3_028));
}

#[test]
fn the_flows_to_one_node_share_about_a_thousand_tags() {
    let clients =
        (0xc612_0000..0xc612_4000_u32).map(|it| Client { ingress: 0, address: it.into() });
    assert_eq!(BTreeSet::from_iter(clients.map(Client::tag)).len(), 1_024);
}
