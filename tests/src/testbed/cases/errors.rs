//! ICMP errors: they go where the flow goes of which they quote a packet, by both versions of IP.

use std::net::{IpAddr, Ipv4Addr};

use shoal_datapath::abi::{Flow, FlowKey, NO_PREVIOUS_OWNERS, VNI_INGRESS, VNI_RETURN};
use shoal_datapath::wire::protocol::Protocol;
use shoal_datapath::{Reason, Verdict, hash};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};

/// A version of IP: its addresses and its errors. What they quote has no checksum: whoever sends an
/// error on could not make it right, having only a part of what it covers.
#[derive(Clone, Copy)]
struct Version {
    address: fn(Ipv4Addr) -> IpAddr,
    /// Type and code of "too big", and of "port unreachable".
    too_big: (u8, u8),
    unreachable: (u8, u8),
}

const V4: Version =
    Version { address: |address| address.into(), too_big: (3, 4), unreachable: (3, 3) };
const V6: Version =
    Version { address: |address| beside(address).into(), too_big: (2, 0), unreachable: (1, 4) };

/// A router on the client's way.
const ROUTER: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 254);

impl Version {
    fn packet(self, source: Ipv4Addr, destination: Ipv4Addr) -> Packet {
        frame([0; 6], [0; 6]).ip((self.address)(source), (self.address)(destination))
    }

    /// The router says that the reply from `port` of an address to the client's port is too big.
    fn complaint(self, from: Ipv4Addr, port: u16, client_port: u16) -> Packet {
        let reply = self.packet(from, CLIENT).tcp(port, client_port).payload(&[7; 64]);
        let (kind, code) = self.too_big;
        self.packet(ROUTER, from).icmp(kind, code, 1400).quotes(&reply, 8)
    }

    /// A task says that nobody listens on the port that a client's datagram was for.
    fn refusal(self, task: Ipv4Addr, client: Ipv4Addr, ports: (u16, u16)) -> Packet {
        let datagram =
            self.packet(client, task).udp_without_checksum(ports.0, ports.1).payload(b"question");
        let (kind, code) = self.unreachable;
        self.packet(task, client).icmp(kind, code, 0).quotes(&datagram, 16)
    }

    fn flow(self, protocol: Protocol, ports: (u16, u16), frontend: Ipv4Addr, node: u16) -> Known {
        let (key, flow) = flow(protocol, ports.0, frontend, ports.1, node);
        let address = |address| bytes((self.address)(address));
        let key = FlowKey { client: address(CLIENT), task: address(TASK), ..key };
        (key, Flow { frontend: address(frontend), ..flow })
    }

    fn at_the_uplink(self) -> Vec<Case> {
        let comes = |packet: Packet| packet.between(UPLINK_MAC, ROUTER_MAC);
        let local = comes(self.complaint(HERE, 9090, 40_000));
        let remote = comes(self.complaint(HERE, 8080, 40_000));
        let known = self.flow(Protocol::Tcp, (90, 9090), HERE, 1);
        let uplink = |name, packet: &Packet| Case::new(Hook::IngressTc, name, packet);
        let at_task = |port| {
            let reply = self.packet(TASK, CLIENT).tcp(90, port).payload(&[7; 64]);
            let (kind, code) = self.too_big;
            let error = self.packet(ROUTER, TASK).icmp(kind, code, 1400).quotes(&reply, 8);
            error.between(TASK_MAC, GATEWAY_MAC)
        };
        let alternate = hash::alternate_port(40_000, &known.1.frontend, 9090, 0);
        vec![
            uplink("a router's complaint reaches the local task", &local)
                .when(|world| world.flows.extend([known]))
                .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
                .serves(LOCAL_SERVICE)
                .becomes(&at_task(40_000)),
            uplink(
                "a router's complaint names the port by which the task knows its client",
                &local,
            )
            .when(|world| {
                let (key, flow) = known;
                world.flows.insert(FlowKey { client_port: alternate.to_be(), ..key }, flow);
            })
            .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
            .serves(LOCAL_SERVICE)
            .becomes(&at_task(alternate)),
            uplink("a router's complaint goes to the node of the task", &remote)
                .is(Verdict::redirect(VXLAN), Reason::TcForwarded)
                .serves(REMOTE_SERVICE)
                .leaves_through(VNI_INGRESS, THERE)
                .becomes(&remote.clone().between(REMOTE_MAC, NO_PREVIOUS_OWNERS)),
            uplink("a complaint about a flow that nobody has", &local)
                .is(Verdict::DROP, Reason::FlowUnknown),
            uplink("whom a service allows is the client that a complaint is about", &local)
                .when(|world| {
                    world.restrict(&[CLIENT], 32);
                    world.flows.extend([known]);
                })
                .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
                .serves(LOCAL_SERVICE)
                .becomes(&at_task(40_000)),
            uplink("whom a service allows is not who sends a complaint", &local)
                .when(|world| world.restrict(&[ROUTER], 32))
                .is(Verdict::DROP, Reason::TcNotAllowed),
            uplink("a complaint about the host's own packet", &{
                comes(self.complaint(HERE, 22, 40_000))
            })
            .is(Verdict::PASS, Reason::TcForeign),
            uplink("a complaint about another host's packet", &{
                let reply = self.packet(STRANGER, CLIENT).tcp(9090, 40_000).payload(&[7; 64]);
                let (kind, code) = self.too_big;
                comes(self.packet(ROUTER, HERE).icmp(kind, code, 1400).quotes(&reply, 8))
            })
            .is(Verdict::PASS, Reason::TcForeign),
        ]
    }

    fn in_the_mesh(self) -> Vec<Case> {
        let inner = self.complaint(THERE, 9090, 40_000).between(TASK_MAC, NO_PREVIOUS_OWNERS);
        let known = self.flow(Protocol::Tcp, (90, 9090), THERE, 2);
        let refusal = self.refusal(TASK, CLIENT, (40_000, 53)).between(GATEWAY_MAC, TASK_MAC);
        let refused = |at| self.refusal(at, CLIENT, (40_000, 9053)).between(GATEWAY_MAC, TASK_MAC);
        let asked = |node, at| self.flow(Protocol::Udp, (53, 9053), at, node);
        let task = |name, packet: &Packet| Case::new(Hook::TaskTc, name, packet);
        let reply = self.packet(TASK, CLIENT).tcp(90, 40_000).payload(&[7; 64]);
        let (kind, code) = self.too_big;
        let at_task = self.packet(ROUTER, TASK).icmp(kind, code, 1400).quotes(&reply, 8);
        vec![
            Case::new(Hook::MeshTc, "a complaint in a tunnel reaches its task", &inner)
                .when(|world| world.flows.extend([known]))
                .through(VNI_INGRESS, THERE)
                .is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
                .becomes(&at_task.between(TASK_MAC, GATEWAY_MAC)),
            task("a task's refusal leaves as the frontend's", &refusal)
                .when(|world| world.flows.extend([asked(1, HERE)]))
                .is(Verdict::neighbour(UPLINK), Reason::TaskReplied)
                .becomes(&refused(HERE)),
            task("a task's refusal goes back the way that the client came", &refusal)
                .when(|world| world.flows.extend([asked(2, THERE)]))
                .is(Verdict::redirect(VXLAN), Reason::TaskTunneled)
                .leaves_through(VNI_RETURN, THERE)
                .becomes(&refused(THERE)),
            Case::new(Hook::MeshTc, "a refusal out of the tunnel goes to its client", &{
                refused(HERE)
            })
            .through(VNI_RETURN, THERE)
            .is(Verdict::neighbour(UPLINK), Reason::MeshReturned),
            task("a task has no say in its clients' paths", &{
                let datagram = self.packet(CLIENT, TASK).udp_without_checksum(40_000, 53);
                let (kind, code) = self.too_big;
                let error = self.packet(TASK, CLIENT).icmp(kind, code, 552).quotes(&datagram, 8);
                error.between(GATEWAY_MAC, TASK_MAC)
            })
            .when(|world| world.flows.extend([asked(1, HERE)]))
            .is(Verdict::DROP, Reason::TaskMalformed),
            task("a task refuses for itself alone", &{
                let datagram = self
                    .packet(CLIENT, SECOND)
                    .udp_without_checksum(40_000, 53)
                    .payload(b"question");
                let (kind, code) = self.unreachable;
                let error = self.packet(TASK, CLIENT).icmp(kind, code, 0).quotes(&datagram, 16);
                error.between(GATEWAY_MAC, TASK_MAC)
            })
            .is(Verdict::DROP, Reason::TaskSpoofed),
        ]
    }

    fn on_an_overlay(self) -> Vec<Case> {
        let address = |address| bytes((self.address)(address));
        let asked = {
            let key = FlowKey {
                client: address(ASKER),
                task: address(LOCAL_PEER),
                client_port: 40_000_u16.to_be(),
                task_port: 53_u16.to_be(),
                protocol: OVERLAY << 8 | 17,
            };
            let (frontend, frontend_port) = (address(LOCAL_VIP), key.task_port);
            let client_port = key.client_port;
            (key, Flow { frontend, frontend_port, client_port, ..Flow::default() })
        };
        let refusal = self.refusal(LOCAL_PEER, ASKER, (40_000, 53));
        let refusal = refusal.between(GATEWAY_MAC, LOCAL_PEER_MAC);
        let answer =
            self.packet(LOCAL_VIP, ASKER).udp_without_checksum(53, 40_000).payload(b"answer");
        let (kind, code) = self.unreachable;
        let gone = self.packet(ASKER, LOCAL_VIP).icmp(kind, code, 0).quotes(&answer, 14);
        let gone = gone.between(GATEWAY_MAC, ASKER_MAC);
        let at_task = {
            let answer =
                self.packet(LOCAL_PEER, ASKER).udp_without_checksum(53, 40_000).payload(b"answer");
            let error = self.packet(ASKER, LOCAL_PEER).icmp(kind, code, 0).quotes(&answer, 14);
            error.between(LOCAL_PEER_MAC, GATEWAY_MAC)
        };
        let leaves = |name, packet: &Packet| {
            let case = Case::new(Hook::OverlayTc, name, packet);
            case.when(|world| world.flows.extend([asked]))
                .is(Verdict::peer(INTERFACE), Reason::TaskDelivered)
        };
        let forged = {
            let answer = self.packet(LOCAL_VIP, REMOTE_PEER).udp(53, 40_000).payload(b"answer");
            let error = self.packet(ASKER, LOCAL_VIP).icmp(kind, code, 0).quotes(&answer, 14);
            error.between(GATEWAY_MAC, ASKER_MAC)
        };
        vec![
            Case::new(Hook::OverlayTc, "nobody refuses for another client of a service", &forged)
                .is(Verdict::DROP, Reason::TaskSpoofed),
            leaves("a refusal to who asked a service comes from the service", &refusal).becomes(&{
                let service = self.refusal(LOCAL_VIP, ASKER, (40_000, 53));
                service.between(ASKER_MAC, GATEWAY_MAC)
            }),
            leaves("a client's refusal reaches the task that answered for the service", &gone)
                .serves(LOCAL_RING)
                .becomes(&at_task),
        ]
    }
}

/// A flow and its key.
type Known = (FlowKey, Flow);

pub fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for (version, word) in [(V4, "IPv4"), (V6, "IPv6")] {
        let all = [version.at_the_uplink(), version.in_the_mesh(), version.on_an_overlay()];
        for mut case in all.concat() {
            case.name = Box::leak(format!("{} by {word}", case.name).into_boxed_str());
            cases.push(case);
        }
    }
    cases
}
