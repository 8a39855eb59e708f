//! Sends datagrams to the nodes that an IPsec policy covers.
//!
//! Policies that select a protocol or a port do not apply to the raw sockets that send all other
//! datagrams, so those would leave in the clear.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;

use parking_lot::Mutex;
use shoal_routing::datagram::payload;
use shoal_routing::driver::IpsecPeers;
use socket2::SockRef;

use super::probe::enlarge_send_buffer;

/// Clones share the socket, which is opened at its first use.
#[derive(Clone)]
pub(crate) struct IpsecSender {
    covers: Option<IpsecPeers>,
    socket: Arc<Mutex<Option<UdpSocket>>>,
}

impl IpsecSender {
    pub(crate) fn new(covers: Option<IpsecPeers>) -> Self {
        Self { covers, socket: Arc::default() }
    }

    pub(crate) fn covers(&self, peer: IpAddr) -> bool {
        self.covers.as_ref().is_some_and(|covers| covers(peer))
    }

    /// Sends the payload of a whole IP packet from this node's address. It does not block.
    pub(crate) fn send(&self, packet: &[u8], own: IpAddr, to: SocketAddr) -> io::Result<()> {
        let mut socket = self.socket.lock();
        let socket = match &mut *socket {
            Some(socket) => socket,
            none => {
                let socket = UdpSocket::bind((own, 0))?;
                socket.set_nonblocking(true)?;
                enlarge_send_buffer(&SockRef::from(&socket))?;
                none.insert(socket)
            }
        };
        socket.send_to(payload(packet, to.ip()), to).map(drop)
    }
}
