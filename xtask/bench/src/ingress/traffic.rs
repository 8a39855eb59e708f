//! The frames of each row, and the form in which they must leave the guest.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;

use shoal_datapath::abi::{Mac, NO_PREVIOUS_OWNERS, VNI_INGRESS, VNI_RETURN};
use shoal_datapath::wire::protocol::{ACK, FIN, PSH, SYN};
use shoal_tests::lab::daemon::DATA_PATH_PORT;
use shoal_tests::testbed::packet::{Packet, frame};

use super::guest::{ADDRESS, MAC};
use super::ways::{
    EXTERNAL, EXTERNAL_FRONTEND, FLOODED_FRONTEND, FRONTEND, SERVER, SERVER_MAC, Way,
};
use crate::packet_socket::Head;
use crate::sink::{Form, MARKER};

/// Frames that the guest finds in its ring at once: three full polls, and less than any ring.
const BURST: u32 = 192;
/// Bursts of one round.
const BURSTS: u32 = 6;
/// Payload bytes of a small and of a large segment.
const SMALL: u32 = 64;
pub const LARGE: u32 = 1_400;
/// Large segments of one flow in a row.
const RUN: u32 = 16;
/// Each client has an address of its own, behind the guest's default route.
const FIRST_CLIENT: Ipv4Addr = Ipv4Addr::new(10, 128, 0, 0);
const CLIENT_PORT: u16 = 20_000;

/// A row of the results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    Request,
    Response,
    Connection,
    DirectReturn,
    Large,
    /// Real TCP to a task of the guest.
    LocalUpload,
    /// To and from an external backend. The other ways do the same in their first two rows.
    ExternalRequest,
    ExternalResponse,
    /// A SYN that gets a cookie, and that no other node sees.
    FloodedSyn,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Request,
    Response,
}

/// One segment of a connection: flags, sequence and acknowledgement number, and payload bytes.
#[derive(Clone, Copy)]
struct Step(Direction, u8, [u32; 2], u32);

/// A short connection. Its first three segments open it.
const CONNECTION: [Step; 8] = [
    Step(Direction::Request, SYN, [0, 0], 0),
    Step(Direction::Response, SYN | ACK, [0, 1], 0),
    Step(Direction::Request, ACK, [1, 1], 0),
    Step(Direction::Request, ACK | PSH, [1, 1], SMALL),
    Step(Direction::Response, ACK | PSH, [1, 1 + SMALL], SMALL),
    Step(Direction::Request, ACK | FIN, [1 + SMALL, 1 + SMALL], 0),
    Step(Direction::Response, ACK | FIN, [1 + SMALL, 2 + SMALL], 0),
    Step(Direction::Request, ACK, [2 + SMALL, 2 + SMALL], 0),
];

/// Frames that must all leave in one of two forms.
pub struct Burst {
    pub frames: Vec<Vec<u8>>,
    pub forms: [Form; 2],
}

/// The hosts around the guest.
#[derive(Clone, Copy)]
pub struct Neighbours {
    pub gateway: Mac,
    pub node: (Ipv4Addr, Mac),
}

/// Makes the frames of one way and row.
pub struct Traffic {
    pub way: Way,
    pub kind: Kind,
    pub neighbours: Neighbours,
    /// The first client that no other row has used.
    pub first_client: u32,
    /// The port from which the guest has sent each client's SYN to the external backend.
    pub snat_ports: Vec<u16>,
}

impl Kind {
    pub const ALL: [Self; 9] = [
        Self::Request,
        Self::Response,
        Self::Connection,
        Self::DirectReturn,
        Self::Large,
        Self::LocalUpload,
        Self::ExternalRequest,
        Self::ExternalResponse,
        Self::FloodedSyn,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Request => "small request",
            Self::Response => "small response",
            Self::Connection => "short connection",
            Self::DirectReturn => "the same, direct return",
            Self::Large => "large segment",
            Self::LocalUpload => "large segment, local task",
            Self::ExternalRequest => "small request, external backend",
            Self::ExternalResponse => "small response, external backend",
            Self::FloodedSyn => "SYN in a flood",
        }
    }

    pub fn applies_to(self, way: Way) -> bool {
        match self {
            Self::Request => true,
            Self::Response | Self::Connection => !matches!(way, Way::IpvsDr | Way::XdpTx),
            Self::DirectReturn => way.is_shoal() || way == Way::IpvsDr,
            Self::Large => way != Way::XdpTx,
            Self::LocalUpload
            | Self::ExternalRequest
            | Self::ExternalResponse
            | Self::FloodedSyn => way.is_shoal(),
        }
    }

    pub const fn is_external(self) -> bool {
        matches!(self, Self::ExternalRequest | Self::ExternalResponse)
    }
}

impl Traffic {
    /// Clients that a row may use in each round.
    pub const CLIENTS: u32 = BURSTS * BURST;

    /// The SYN of each client.
    pub fn syns(&self) -> Vec<Burst> {
        (0..BURSTS).flat_map(|nth| self.steps(&CONNECTION[..1], nth)).collect()
    }

    /// Opens the connections that the rounds use. Those to the external backend have had their
    /// SYNs.
    pub fn opening(&self) -> Vec<Burst> {
        let (bursts, first) = match self.kind {
            Kind::Request | Kind::Response => (0..BURSTS, 0),
            Kind::ExternalRequest | Kind::ExternalResponse => (0..BURSTS, 1),
            Kind::Large => (0..1, 0),
            _ => (0..0, 0),
        };
        bursts.flat_map(|nth| self.steps(&CONNECTION[first..3], nth)).collect()
    }

    /// The bursts of a round, and how many packets or connections those are.
    pub fn round(&self, round: u32) -> (Vec<Burst>, u32) {
        let each = |step| (0..BURSTS).flat_map(|nth| self.steps(&[step], nth)).collect();
        match self.kind {
            Kind::Request | Kind::ExternalRequest => (each(CONNECTION[3]), Self::CLIENTS),
            Kind::Response | Kind::ExternalResponse => (each(CONNECTION[4]), Self::CLIENTS),
            Kind::FloodedSyn => (self.syns(), Self::CLIENTS),
            Kind::Connection | Kind::DirectReturn => (self.steps(&CONNECTION, round), BURST),
            Kind::Large | Kind::LocalUpload => {
                ((0..BURSTS).map(|nth| self.runs(round * BURSTS + nth)).collect(), Self::CLIENTS)
            }
        }
    }

    /// A burst for each step, from the `nth` group of clients.
    fn steps(&self, steps: &[Step], nth: u32) -> Vec<Burst> {
        let is_direct =
            self.kind == Kind::DirectReturn || matches!(self.way, Way::IpvsDr | Way::XdpTx);
        let burst = |step: &Step| Burst {
            frames: self.clients(nth).map(|it| self.frame(*step, it).bytes()).collect(),
            forms: [self.form(step.0); 2],
        };
        steps.iter().filter(|step| step.0 == Direction::Request || !is_direct).map(burst).collect()
    }

    /// The `nth` run of large segments of a few flows. Shoal may send them past the tunnel.
    fn runs(&self, nth: u32) -> Burst {
        let segment = |client, number: u32| {
            let step = Step(Direction::Request, ACK, [1 + number * LARGE, 1], LARGE);
            // GRO merges only segments whose IDs count up.
            self.frame(step, client).id((number & 0xffff) as u16).bytes()
        };
        let run = |client| (nth * RUN..(nth + 1) * RUN).map(move |number| segment(client, number));
        let (node, mac) = self.neighbours.node;
        let (form, tagged) =
            (self.form(Direction::Request), SocketAddrV4::new(node, DATA_PATH_PORT));
        Burst {
            frames: self.clients(0).take((BURST / RUN) as usize).flat_map(run).collect(),
            forms: [form, if self.way.is_shoal() { Form::request(mac, tagged) } else { form }],
        }
    }

    fn clients(&self, nth: u32) -> Range<u32> {
        self.first_client + nth * BURST..self.first_client + (nth + 1) * BURST
    }

    /// Where clients send their requests.
    fn target(&self) -> SocketAddrV4 {
        match self.kind {
            _ if self.way == Way::Routing => SERVER,
            Kind::ExternalRequest | Kind::ExternalResponse => EXTERNAL_FRONTEND,
            Kind::FloodedSyn => FLOODED_FRONTEND,
            _ => FRONTEND,
        }
    }

    fn frame(&self, Step(direction, flags, [sequence, ack], size): Step, client: u32) -> Packet {
        let index = (client - self.first_client) as usize;
        let client = Ipv4Addr::from_bits(FIRST_CLIENT.to_bits() + client);
        let client = SocketAddrV4::new(client, CLIENT_PORT);
        let segment = |frame: Packet, from: SocketAddrV4, to: SocketAddrV4| {
            let tcp = frame.ipv4(*from.ip(), *to.ip()).tcp_with(flags, from.port(), to.port());
            tcp.numbers(sequence, ack).window(MARKER).payload(&vec![0; size as usize])
        };
        let Neighbours { gateway, node: (node, node_mac) } = self.neighbours;
        match direction {
            Direction::Request => segment(frame(MAC, gateway), client, self.target()),
            Direction::Response if self.kind.is_external() => {
                let to = SocketAddrV4::new(ADDRESS, self.snat_ports[index]);
                segment(frame(MAC, gateway), EXTERNAL, to)
            }
            Direction::Response if self.way.is_shoal() => {
                let inner =
                    segment(frame(NO_PREVIOUS_OWNERS, NO_PREVIOUS_OWNERS), FRONTEND, client);
                let outer = frame(MAC, node_mac).ipv4(node, ADDRESS);
                outer.udp_without_checksum(50_000, DATA_PATH_PORT).vxlan(VNI_RETURN, &inner)
            }
            Direction::Response => segment(frame(MAC, SERVER_MAC), SERVER, client),
        }
    }

    fn form(&self, direction: Direction) -> Form {
        let Neighbours { gateway, node: (node, node_mac) } = self.neighbours;
        match self.way {
            _ if direction == Direction::Response => Form::response(gateway, self.target()),
            _ if self.kind.is_external() => Form::request(gateway, EXTERNAL),
            Way::Routing | Way::Flowtable | Way::Ipvs => Form::request(SERVER_MAC, SERVER),
            Way::IpvsDr => Form::request(SERVER_MAC, FRONTEND),
            Way::Tc | Way::Xdp => Form::request(node_mac, FRONTEND).in_vxlan(node, VNI_INGRESS),
            Way::XdpTx => Form::request(gateway, FRONTEND),
        }
    }
}

/// Whether a frame of the guest is a test packet on its way to the external backend.
pub fn is_for_external(head: &Head) -> bool {
    head[36..38] == EXTERNAL.port().to_be_bytes() && head[48..50] == MARKER.to_be_bytes()
}

/// Whether it is the SYN-ACK of the flooded service.
pub fn is_cookie(head: &Head) -> bool {
    source_port(head) == FLOODED_FRONTEND.port() && head[47] == SYN | ACK
}

pub const fn source_port(head: &Head) -> u16 {
    u16::from_be_bytes([head[34], head[35]])
}
