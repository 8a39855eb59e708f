//! Packet sockets for the daemons' own messages inside WireGuard, where the host's stack has no
//! address and its firewall no say.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd as _;

use nix::sys::socket::{MsgFlags, bind, recv, sendto, setsockopt, sockopt};
use shoal_datapath::abi::{INNER_PORT, wireguard_address, wireguard_node};
use shoal_datapath::respond::probe::KIND_REACHABILITY;
use shoal_datapath::wire::ip::ETHERTYPE_IPV4;
use shoal_routing::classic_bpf::{JUMP_IF_EQUAL, LOAD_BYTE, LOAD_HALF_WORD, RETURN};
use shoal_routing::datagram::Datagram;
use socket2::{Domain, SockFilter, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tracing::debug;

use crate::bpf::sys;

/// Bytes of a message that are read.
const SNAPSHOT: u16 = 1_280;
/// For messages to or from thousands of peers at once.
const BUFFER: usize = 8 << 20;

/// A node's address inside WireGuard.
pub(super) fn address(node: u16) -> Ipv4Addr {
    wireguard_address(node).into()
}

/// Sends into any device, and receives nothing.
pub(super) struct Sender(Socket);

impl Sender {
    pub(super) fn open() -> io::Result<Self> {
        let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), None)?;
        if setsockopt(&socket, sockopt::SndBufForce, &BUFFER).is_err() {
            socket.set_send_buffer_size(BUFFER)?;
        }
        Ok(Self(socket))
    }

    /// * `device` - its index.
    pub(super) fn send(&self, device: u32, [from, to]: [u16; 2], datagram: Datagram<'_>) {
        let packet = datagram.write(address(from).into(), (address(to), INNER_PORT).into());
        let sent = sys::link_address(device, ETHERTYPE_IPV4, [0; 6])
            .and_then(|at| Ok(sendto(self.0.as_raw_fd(), &packet, &at, MsgFlags::empty())?));
        if let Err(error) = sent {
            debug!(node.number = to, %error, "failed to send a message through WireGuard");
        }
    }
}

/// Sees the messages that come out of one device, before its program consumes them.
pub(super) struct Tap(AsyncFd<Socket>);

impl Tap {
    /// * `device` - its index.
    pub(super) fn open(device: u32) -> io::Result<Self> {
        let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), None)?;
        socket.attach_filter(&only_messages())?;
        // Else the kernel would clone each packet that is sent.
        sys::ignore_outgoing(&socket)?;
        if setsockopt(&socket, sockopt::RcvBufForce, &BUFFER).is_err() {
            socket.set_recv_buffer_size(BUFFER)?;
        }
        let all = u16::try_from(libc::ETH_P_ALL).expect("a small constant");
        bind(socket.as_raw_fd(), &sys::link_address(device, all, [0; 6])?)?;
        sys::watch(socket).map(Self)
    }

    /// Gives each message to `take`, with the number of the node whose key it came under.
    pub(super) async fn read(self, take: impl Fn(u16, &Datagram<'_>)) {
        let mut packet = [0; SNAPSHOT as usize];
        loop {
            let receive = |it: &Socket| Ok(recv(it.as_raw_fd(), &mut packet, MsgFlags::empty())?);
            // An error says that the device went down, and is reported once.
            if let Ok(length) = self.0.async_io(Interest::READABLE, receive).await
                && let Some((node, datagram)) = message(&packet[..length])
            {
                take(node, &datagram);
            }
            tokio::task::consume_budget().await;
        }
    }
}

fn message(packet: &[u8]) -> Option<(u16, Datagram<'_>)> {
    let source = Ipv4Addr::from(*packet.get(12..)?.first_chunk::<4>()?);
    Some((wireguard_node(source.into())?, Datagram::read(packet, IpAddr::V4(source))?))
}

/// Passes neither VXLAN nor the probes that the kernel handles.
fn only_messages() -> [SockFilter; 6] {
    const SOURCE_PORT_AT: u32 = 20;
    const KIND_AT: u32 = 41;
    [
        SockFilter::new(LOAD_HALF_WORD, 0, 0, SOURCE_PORT_AT),
        SockFilter::new(JUMP_IF_EQUAL, 3, 0, INNER_PORT.into()),
        SockFilter::new(LOAD_BYTE, 0, 0, KIND_AT),
        SockFilter::new(JUMP_IF_EQUAL, 1, 0, KIND_REACHABILITY.into()),
        SockFilter::new(RETURN, 0, 0, SNAPSHOT.into()),
        SockFilter::new(RETURN, 0, 0, 0),
    ]
}
