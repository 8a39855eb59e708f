//! Nanoseconds per packet of each program, above a program that does nothing.
//!
//! Each packet is a `BPF_PROG_TEST_RUN` of its own, because the kernel restores no packet between
//! repetitions and refuses to encapsulate one twice. The programs are those that daemons load, with
//! their stages and helpers; what the kernel does after their verdict is not timed. Rounds are
//! interleaved, so that whatever else the machine does hits all alike.

use std::fmt;
use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, ensure};
use aya::Ebpf;
use aya::programs::{TestRun, TestRunOptions, TestRunResult};
use shoal_datapath::Reason;
use shoal_datapath::abi::{Flow, Mac, NO_PREVIOUS_OWNERS, VNI_INGRESS, VNI_RETURN};
use shoal_datapath::wire::ip::mapped;
use shoal_datapath::wire::protocol::{ACK, Protocol, SYN};

use super::Hook;
use super::kernel::{self, Loaded, object};
use super::packet::{Packet, frame};
use super::world::{
    CLIENT, GATEWAY_MAC, HERE, INTERFACE, LEAVER, LEAVER_MAC, LOCAL_BACKEND, REMOTE_MAC,
    ROUTER_MAC, TASK, TASK_MAC, THERE, THERE_MAC, UPLINK_MAC, VXLAN_PORT, World, flow,
};

/// How long to measure.
#[derive(Clone, Copy, Debug)]
pub struct Effort {
    /// Rounds, of which the smallest and the middle one are told.
    pub rounds: usize,
    /// Packets per round.
    pub packets: u32,
}

impl Default for Effort {
    fn default() -> Self {
        Self { rounds: 11, packets: 10_000 }
    }
}

/// What a program costs.
#[derive(Clone, Debug)]
pub struct Figure {
    /// Program and what it does with the packet.
    pub name: &'static str,
    /// Clients that take turns.
    pub flows: u32,
    /// Smallest round, in nanoseconds above the empty program's smallest.
    pub min_ns: i64,
    /// Middle round, in nanoseconds above the empty program's middle.
    pub median_ns: i64,
}

impl Figure {
    /// Packets a second of a core that does nothing but run the program.
    pub fn rate(&self) -> i64 {
        1_000_000_000 / self.median_ns.max(1)
    }
}

impl fmt::Display for Figure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, flows, min_ns, median_ns } = self;
        write!(f, "{name:<44} {flows:>6} {min_ns:>8} {median_ns:>8} {:>11}", self.rate())
    }
}

/// Flows that are measured.
const FLOWS: [u32; 2] = [1, 1 << 16];
/// Bytes of the tunnel's headers.
const TUNNEL: isize = 50;
/// The MAC of the loopback, by which test packets come: TC takes no others for this host's.
const OWN_MAC: Mac = [0; 6];

/// A program and the packets that it is measured with.
#[derive(Clone, Copy)]
struct Subject {
    name: &'static str,
    hook: Hook,
    /// Of the client with this address and port.
    packet: fn(Ipv4Addr, u16) -> Packet,
    /// What each packet must be counted for.
    reason: Reason,
    /// Bytes by which each must grow.
    growth: isize,
    /// Number of the ingress node of the flows that are there before; 0 for none.
    ingress_node: u16,
    /// Whether services allow the clients' network alone.
    is_restricted: bool,
}

fn request(mac: Mac, client: Ipv4Addr, ports: (u16, u16)) -> Packet {
    frame(mac, ROUTER_MAC).ipv4(client, HERE).tcp(ports.0, ports.1).payload(&[7; 64])
}

fn from_node(mac: Mac, vni: u32, inner: &Packet) -> Packet {
    let outer = frame(mac, THERE_MAC).ipv4(THERE, HERE);
    outer.udp_without_checksum(50_000, VXLAN_PORT).vxlan(vni, inner)
}

fn tunnelled(mac: Mac, flags: u8, client: Ipv4Addr, port: u16) -> Packet {
    let inner = frame(TASK_MAC, NO_PREVIOUS_OWNERS).ipv4(client, THERE).tcp_with(flags, port, 9090);
    from_node(mac, VNI_INGRESS, &inner.payload(&[7; 64]))
}

fn reply(client: Ipv4Addr, port: u16) -> Packet {
    frame(GATEWAY_MAC, TASK_MAC).ipv4(TASK, client).tcp(90, port).payload(&[7; 64])
}

fn subjects() -> Vec<Subject> {
    let of = |hook| {
        move |name, reason, growth, packet: fn(Ipv4Addr, u16) -> Packet| Subject {
            name,
            hook,
            packet,
            reason,
            growth,
            ingress_node: 0,
            is_restricted: false,
        }
    };
    let [xdp, uplink, host, task] =
        [Hook::IngressXdp, Hook::IngressTc, Hook::HostTc, Hook::TaskTc].map(of);
    let remote = xdp("XDP: request to a remote task", Reason::XdpForwarded, TUNNEL, |ip, port| {
        request(UPLINK_MAC, ip, (port, 8080))
    });
    vec![
        remote,
        Subject { name: "XDP: the same of an allowed client", is_restricted: true, ..remote },
        xdp("XDP: the same to a big service", Reason::XdpForwarded, TUNNEL, |ip, port| {
            request(UPLINK_MAC, ip, (port, 6060))
        }),
        xdp("XDP: request to a local task, passed", Reason::XdpLocal, 0, |ip, port| {
            request(UPLINK_MAC, ip, (port, 9090))
        }),
        xdp("XDP: request from a node, passed", Reason::XdpForeign, 0, |ip, port| {
            tunnelled(UPLINK_MAC, ACK, ip, port)
        }),
        xdp("XDP: not published, passed", Reason::XdpForeign, 0, |ip, port| {
            request(UPLINK_MAC, ip, (port, 22))
        }),
        uplink("TC: request to a remote task", Reason::TcForwarded, TUNNEL, |ip, port| {
            request(OWN_MAC, ip, (port, 8080))
        }),
        uplink("TC: request to a local task", Reason::TcDelivered, 0, |ip, port| {
            request(OWN_MAC, ip, (port, 9090))
        }),
        uplink(
            "TC: request from a node to its task",
            Reason::MeshDelivered,
            -TUNNEL,
            |ip, port| tunnelled(OWN_MAC, ACK, ip, port),
        ),
        uplink("TC: the same, retransmitted SYN", Reason::MeshDelivered, -TUNNEL, |ip, port| {
            tunnelled(OWN_MAC, SYN, ip, port)
        }),
        uplink("TC: the same, returned for a search", Reason::MeshSecond, -TUNNEL, |ip, port| {
            tunnelled(OWN_MAC, ACK, ip, port)
        }),
        uplink(
            "TC: response from a node to its client",
            Reason::MeshReturned,
            -TUNNEL,
            |ip, port| {
                let inner = frame(GATEWAY_MAC, REMOTE_MAC).ipv4(HERE, ip).tcp(8080, port);
                from_node(OWN_MAC, VNI_RETURN, &inner.payload(&[7; 64]))
            },
        ),
        uplink("TC: not published, passed", Reason::TcForeign, 0, |ip, port| {
            request(OWN_MAC, ip, (port, 22))
        }),
        host("TC: the same on the loopback", Reason::HostForeign, 0, |ip, port| {
            request(OWN_MAC, ip, (port, 22))
        }),
        Subject {
            ingress_node: 2,
            ..task("TC: task's response into the tunnel", Reason::TaskTunneled, TUNNEL, reply)
        },
        Subject {
            ingress_node: 1,
            ..task("TC: task's response to a local client", Reason::TaskReplied, 0, reply)
        },
        task("TC: task's packet to an external network", Reason::TaskLeft, 0, |ip, port| {
            frame(GATEWAY_MAC, LEAVER_MAC).ipv4(LEAVER, ip).tcp(port, 443).payload(&[7; 64])
        }),
    ]
}

/// Measures all programs.
///
/// # Errors
/// No right to load programs, or a program that does not do what it is measured for.
pub fn measure(effort: Effort) -> Result<Vec<Figure>> {
    ensure!(effort.rounds > 0 && effort.packets > 0, "nothing to measure");
    let mut empty = Ebpf::load_file(object("bench"))?;
    let mut rigs = Vec::new();
    for subject in subjects() {
        for flows in FLOWS {
            rigs.push(Rig::new(subject, flows).context(subject.name)?);
        }
    }
    let mut samples = vec![[Vec::new(), Vec::new()]; rigs.len()];
    for _ in 0..effort.rounds {
        for (rig, [of_empty, own]) in rigs.iter_mut().zip(&mut samples) {
            let packets = || rig.packets.iter().cycle().take(effort.packets as usize);
            of_empty.push(match rig.subject.hook {
                Hook::IngressXdp => time(kernel::xdp(&mut empty, "empty_xdp")?, packets(), 0)?,
                _ => time(kernel::tc(&mut empty, "empty_tc")?, packets(), 0)?,
            });
            own.push(rig.time(effort.packets).context(rig.subject.name)?);
        }
    }
    let figures = rigs.iter().zip(samples).map(|(rig, [mut empty, mut own])| {
        empty.sort_unstable();
        own.sort_unstable();
        let middle = effort.rounds / 2;
        let (min_ns, median_ns) = (own[0] - empty[0], own[middle] - empty[middle]);
        Figure { name: rig.subject.name, flows: rig.flows, min_ns, median_ns }
    });
    Ok(figures.collect())
}

/// Mean nanoseconds of a packet.
fn time<'p>(
    program: &impl TestRun<Opts<'p> = TestRunOptions<'p>, Result = TestRunResult>,
    packets: impl Iterator<Item = &'p Vec<u8>>,
    growth: isize,
) -> Result<i64> {
    let (mut count, mut sum) = (0, 0);
    for packet in packets {
        let result =
            program.test_run(TestRunOptions { data_in: Some(packet), ..<_>::default() })?;
        let (got, wanted) =
            (result.data_size_out as usize, packet.len().wrapping_add_signed(growth));
        ensure!(got == wanted, "the packet has {got} bytes afterwards, not {wanted}");
        (count, sum) = (count + 1, sum + result.duration.as_nanos());
    }
    Ok(i64::try_from(sum / count)?)
}

/// One subject with its maps and packets, ready to run.
struct Rig {
    subject: Subject,
    flows: u32,
    packets: Vec<Vec<u8>>,
    /// Packets so far.
    sent: usize,
    loaded: Loaded,
}

impl Rig {
    fn new(subject: Subject, flows: u32) -> Result<Self> {
        // Egress asks the host's routes, which the test bed must stand in for.
        let mut loaded = Loaded::new(subject.reason == Reason::TaskLeft, 2 * flows.max(1 << 10))?;
        loaded.fill(&world(&subject, flows))?;

        let packet = |(address, port)| (subject.packet)(address, port).bytes();
        let packets = clients(flows).map(packet).collect();
        let mut rig = Self { subject, flows, packets, sent: 0, loaded };
        // Flows are stored, and then confirmed.
        rig.time(2 * flows)?;
        Ok(rig)
    }

    fn time(&mut self, count: u32) -> Result<i64> {
        let Subject { hook, reason, growth, .. } = self.subject;
        let first = self.sent % self.packets.len();
        let packets = self.packets.iter().cycle().skip(first).take(count as usize);
        let nanoseconds = match hook {
            Hook::IngressXdp => time(self.loaded.xdp()?, packets, growth)?,
            _ => time(self.loaded.tc(hook)?, packets, growth)?,
        };
        self.sent += count as usize;
        let counted = self.loaded.packets(reason)?;
        ensure!(counted == self.sent as u64, "{counted} of {} are {reason:?}", self.sent);
        Ok(nanoseconds)
    }
}

/// Addresses and ports: each address has 256 flows.
fn clients(flows: u32) -> impl Iterator<Item = (Ipv4Addr, u16)> {
    (0..flows).map(|number| {
        let ([a, b, ..], [.., high, low]) = (CLIENT.octets(), number.to_be_bytes());
        (Ipv4Addr::new(a, b, 1, high), 40_000 + u16::from(low))
    })
}

/// The tables, with the next hop to node 2 and the flows that responses need.
fn world(subject: &Subject, flows: u32) -> World {
    let mut world = World::new();
    if subject.reason == Reason::MeshSecond {
        world.backends.entry(LOCAL_BACKEND).and_modify(|it| it.links.next_node = LOCAL_BACKEND);
    }
    let node = world.nodes.get_mut(&2).expect("the world has node 2");
    node.ifindex = INTERFACE;
    if subject.hook != Hook::IngressXdp {
        node.source = OWN_MAC;
    }
    if subject.is_restricted {
        world.restrict(&[Ipv4Addr::new(10, 0, 0, 0)], 8);
    }
    if subject.ingress_node == 0 {
        return world;
    }
    let frontend = if subject.ingress_node == 1 { HERE } else { THERE };
    let (mut key, value) = flow(Protocol::Tcp, 90, frontend, 9090, subject.ingress_node);
    for (address, port) in clients(flows) {
        (key.client, key.client_port) = (mapped(address.octets()), port.to_be());
        world.flows.insert(key, Flow { client_port: key.client_port, ..value });
    }
    world
}
