//! The model's clients, and what their packets must do.

use std::collections::BTreeMap;
use std::mem::replace;
use std::net::Ipv4Addr;

use shoal_datapath::wire::protocol::{ACK, RST, SYN};
use shoal_datapath::{Action, Verdict};
use shoal_tests::testbed::Hook;
use shoal_tests::testbed::host::Node;
use shoal_tests::testbed::packet::frame;
use shoal_tests::testbed::world::{ROUTER_MAC, UPLINK_MAC};

use super::Dice;
use super::cluster::{Cluster, FLOATING, PORT, address_of, mac_of};

/// After each event, a flow of each kind opens for each of these.
const HANDSHAKES: [Handshake; 4] =
    [Handshake::Ordinary, Handshake::Slow, Handshake::Lost, Handshake::Crossed];
/// Two for each of six nodes and one more, a miss and the delivery.
const HOPS_MAX: usize = 17;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Connection,
    Session,
    /// Opens a new connection each time, through any node.
    Sticky,
}

#[derive(Clone, Copy, Debug)]
struct Flow {
    kind: Kind,
    client: Ipv4Addr,
    port: u16,
    /// The node whose address it uses; `None` for the floating IP.
    node: Option<u16>,
    task: u32,
    /// The task that a session had before it failed over, and to which it may return.
    home: Option<u32>,
    handshake: Handshake,
}

/// How a connection opens.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Handshake {
    Ordinary,
    /// The task retransmits its SYN-ACK, and the client responds after the next event.
    Slow,
    /// Both SYN-ACKs are lost, and the client retransmits its SYN after the next event.
    Lost,
    /// The same, but another SYN-ACK crosses that SYN: the client stays with its first task.
    Crossed,
    /// The retransmitted SYN has left the connection half-open at this task.
    HalfOpenAt(u32),
}

#[derive(Default)]
pub struct Traffic {
    flows: Vec<Flow>,
    opened: u32,
}

/// The nodes' programs, and the links between them.
struct Network<'c> {
    cluster: &'c Cluster,
    nodes: BTreeMap<u16, Node<'c>>,
}

impl Network<'_> {
    fn ingress(&self, flow: &Flow) -> u16 {
        flow.node.unwrap_or(self.cluster.holder)
    }

    /// The task that gets a packet; `None` if it is dropped or lost.
    fn send(&self, flow: &Flow, is_first: bool) -> Option<u32> {
        let to = flow.node.map_or(FLOATING, address_of);
        let packet = frame(UPLINK_MAC, ROUTER_MAC).ipv4(flow.client, to);
        let packet = match flow.kind {
            Kind::Session => packet.udp(flow.port, PORT),
            Kind::Connection if !is_first => packet.tcp_with(ACK, flow.port, PORT),
            _ => packet.tcp_with(SYN, flow.port, PORT),
        };
        let mut at = self.ingress(flow);
        let mut sent = self.nodes[&at].run(Hook::IngressTc, packet.bytes(), None);
        for _ in 0..HOPS_MAX {
            if sent.verdict.action == Action::Peer {
                let is_named = |task: &u32| sent.packet.starts_with(&mac_of(*task));
                let task = self.cluster.tasks.keys().copied().find(is_named)?;
                let respond =
                    |flags| self.nodes[&at].run(Hook::TaskTc, response(&sent.packet, flags), None);
                if is_first && flow.kind == Kind::Connection {
                    respond(SYN | ACK);
                    if flow.handshake != Handshake::Ordinary {
                        respond(SYN | ACK);
                    }
                } else if flow.handshake == Handshake::HalfOpenAt(task)
                    && respond(RST).verdict == Verdict::DROP
                {
                    return self.send(&Flow { handshake: Handshake::Ordinary, ..*flow }, false);
                }
                return Some(task);
            }
            let (vni, to) = sent.tunnel?;
            let next = u16::from(to.octets()[3]);
            if self.cluster.cuts.contains(&(at, next)) {
                return None;
            }
            sent = self.nodes[&next].run(Hook::MeshTc, sent.packet, Some((vni, address_of(at))));
            at = next;
        }
        panic!("{flow:?} circles");
    }

    /// Retransmits a connection's SYN. Returns whether a task has responded.
    fn retry(&self, flow: &mut Flow) -> bool {
        let is_crossed = replace(&mut flow.handshake, Handshake::Ordinary) == Handshake::Crossed;
        let Some(task) = self.send(flow, true) else { return false };
        if task != flow.task && is_crossed {
            flow.handshake = Handshake::HalfOpenAt(task);
        } else if task != flow.task {
            (flow.task, flow.handshake) = (task, Handshake::HalfOpenAt(flow.task));
        }
        true
    }

    /// Sends a flow's next packet. Returns whether the flow goes on.
    fn check(&self, flow: &mut Flow) -> Result<bool, String> {
        let Some(task) = self.cluster.tasks.get(&flow.task) else { return Ok(false) };
        if flow.kind == Kind::Sticky && task.is_draining {
            return Ok(false);
        }
        let is_suspected = self.cluster.hosts[&self.ingress(flow)].suspects.contains(&task.node);
        match self.send(flow, false) {
            Some(got) if got == flow.task => Ok(true),
            // While its task seems to be down, a connection waits, and the others go elsewhere.
            None if is_suspected && flow.kind == Kind::Connection => Ok(true),
            Some(got) if flow.home == Some(got) && !is_suspected => {
                (flow.task, flow.home) = (got, None);
                Ok(true)
            }
            Some(got) if is_suspected && flow.kind == Kind::Session && flow.home.is_none() => {
                (flow.task, flow.home) = (got, Some(flow.task));
                Ok(true)
            }
            _ if is_suspected && flow.kind != Kind::Connection => Ok(flow.kind == Kind::Sticky),
            got => Err(format!("{flow:?} got to {got:?} through node {}", self.ingress(flow))),
        }
    }
}

impl Traffic {
    /// Checks all flows and opens new ones. Returns how many were checked.
    pub fn round(&mut self, cluster: &mut Cluster, dice: &mut Dice) -> Result<usize, String> {
        let hosts = cluster.hosts.iter();
        let nodes = hosts.map(|(number, it)| (*number, Node::new(&it.world, it.clients.clone())));
        let network = Network { cluster, nodes: nodes.collect() };
        let checked = self.flows.len();
        for mut flow in std::mem::take(&mut self.flows) {
            if flow.kind == Kind::Sticky {
                (flow.node, flow.port) = (entry(cluster, dice), flow.port + 1);
            }
            if matches!(flow.handshake, Handshake::Lost | Handshake::Crossed)
                && !network.retry(&mut flow)
            {
                continue;
            }
            // Twice: the first packet may leave a pin for the second.
            if network.check(&mut flow)? && network.check(&mut flow)? {
                self.flows.push(flow);
            }
        }
        let kinds = |it| {
            let other = Handshake::Ordinary;
            [(Kind::Connection, it), (Kind::Session, other), (Kind::Sticky, other)]
        };
        for (kind, handshake) in HANDSHAKES.into_iter().flat_map(kinds) {
            // A task that stands in keeps no clients.
            if kind != Kind::Sticky || cluster.is_sticky && cluster.is_steady() {
                self.opened += 1;
                let (client, node) =
                    (Ipv4Addr::from(0xc612_0000 + self.opened), entry(cluster, dice));
                let flow =
                    Flow { kind, client, port: 40_000, node, task: 0, home: None, handshake };
                let opened = network.send(&flow, true).map(|task| Flow { task, ..flow });
                self.flows.extend(opened);
            }
        }
        let stored: Vec<_> = network.nodes.into_values().map(Node::finish).collect();
        for (host, store) in cluster.hosts.values_mut().zip(stored) {
            host.clients = store(&mut host.world);
        }
        Ok(checked)
    }
}

/// A task's response to a segment. The client's later segments acknowledge a SYN-ACK.
fn response(segment: &[u8], flags: u8) -> Vec<u8> {
    let mac = |at: usize| *segment[at..].first_chunk().expect("a MAC");
    let address = |at: usize| Ipv4Addr::from(*segment[at..].first_chunk::<4>().expect("an IP"));
    let port = |at: usize| u16::from_be_bytes([segment[at], segment[at + 1]]);
    let response = frame(mac(6), mac(0)).ipv4(address(30), address(26));
    response.tcp_with(flags, port(36), port(34)).numbers(0x0506_0707, 0).bytes()
}

fn entry(cluster: &Cluster, dice: &mut Dice) -> Option<u16> {
    dice.pick(cluster.hosts.keys().copied()).filter(|_| dice.below(2) == 0)
}
