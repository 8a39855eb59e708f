//! Socket diagnostics (`sock_diag(7)`): what the kernel knows of a task's sockets.
//!
//! The task sees nothing of it, and the kernel has responded by the time that a request is sent.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd as _, OwnedFd};

use netlink_packet_core::{NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::inet::{
    ExtensionFlags, InetRequest, InetResponseHeader, SocketId, StateFlags,
};
use netlink_packet_sock_diag::{
    AF_INET, AF_INET6, IPPROTO_TCP, IPPROTO_UDP, SockDiagMessage, TCP_LISTEN,
};
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket,
};
use shoal_routing::outlier::Queue;
use shoal_shim::netns;

/// The most bytes that a dump sends at a time.
const BATCH: usize = 32 << 10;

/// A socket's local and remote address.
pub(crate) type Ends = (SocketAddr, SocketAddr);

/// A netlink socket in a network namespace, which it keeps alive.
#[derive(Debug)]
pub(crate) struct SockDiag(OwnedFd);

/// Returns a remote end of the same family that no connection has.
const fn anybody(own: SocketAddr) -> SocketAddr {
    let any = match own {
        SocketAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    SocketAddr::new(any, 0)
}

impl SockDiag {
    pub(crate) fn open(netns: &OwnedFd) -> io::Result<Self> {
        netns::inside(netns, || Ok(Self::here()?))
    }

    fn here() -> nix::Result<Self> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        socket(AddressFamily::Netlink, SockType::Datagram, flags, SockProtocol::NetlinkSockDiag)
            .map(Self)
    }

    /// The queue of the socket that would get a connection to an address and port, if there is one.
    /// It costs one hash lookup.
    pub(crate) fn listener(&self, address: Ipv4Addr, port: u16) -> io::Result<Option<Queue>> {
        let found =
            self.find(IPPROTO_TCP, ((address, port).into(), (Ipv4Addr::UNSPECIFIED, 0).into()))?;
        Ok(found.map(|it| Queue { port, waiting: it.recv_queue, backlog: it.send_queue }))
    }

    /// Whether the socket that would get a client's segment only listens. `None` means that there
    /// is no such socket.
    ///
    /// * `client` - of the same family as `own`. `None` stands for a new one.
    pub(crate) fn is_listener(
        &self,
        own: SocketAddr,
        client: Option<SocketAddr>,
    ) -> io::Result<Option<bool>> {
        let found = self.find(IPPROTO_TCP, (own, client.unwrap_or_else(|| anybody(own))))?;
        Ok(found.map(|it| it.state == TCP_LISTEN))
    }

    /// Whether a UDP socket would get a new client's datagram.
    pub(crate) fn receives_datagrams(&self, own: SocketAddr) -> io::Result<bool> {
        // For UDP, the kernel takes the ends the other way round.
        Ok(self.find(IPPROTO_UDP, (anybody(own), own))?.is_some())
    }

    /// The incoming connections whose handshake is incomplete. The kernel walks its whole table of
    /// connections for it, which takes milliseconds.
    pub(crate) fn half_open(&self) -> io::Result<BTreeSet<Ends>> {
        let ends = |it: SocketId| {
            let remote = (it.destination_address, it.destination_port);
            ((it.source_address, it.source_port).into(), remote.into())
        };
        Ok(self.dump(&StateFlags::SYN_RECV)?.into_iter().map(ends).collect())
    }

    /// The ports and addresses of all listening sockets. The kernel walks only its table of those.
    pub(crate) fn listeners(&self) -> io::Result<BTreeSet<(u16, IpAddr)>> {
        let local = |it: SocketId| (it.source_port, it.source_address.to_canonical());
        Ok(self.dump(&StateFlags::LISTEN)?.into_iter().map(local).collect())
    }

    /// Looks up the socket that would get a segment between these ends.
    fn find(&self, protocol: u8, (local, remote): Ends) -> io::Result<Option<InetResponseHeader>> {
        let id = SocketId {
            source_address: local.ip(),
            source_port: local.port(),
            destination_address: remote.ip(),
            destination_port: remote.port(),
            interface_id: 0,
            // This is `INET_DIAG_NOCOOKIE`.
            cookie: [0xff; 8],
        };
        self.request(protocol, NLM_F_REQUEST, StateFlags::all(), id)?;
        let mut found = Vec::new();
        match self.receive(&mut [0; 1024], &mut found) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            received => received.map(|_| found.pop()),
        }
    }

    /// Lists all sockets in these states.
    fn dump(&self, states: &StateFlags) -> io::Result<Vec<SocketId>> {
        let (mut found, mut batch) = (Vec::new(), vec![0; BATCH]);
        let mut dump_family = |any| {
            self.request(IPPROTO_TCP, NLM_F_REQUEST | NLM_F_DUMP, states.clone(), any)?;
            while self.receive(&mut batch, &mut found)? {}
            io::Result::Ok(())
        };
        // A kernel without `tcp_diag` must not look like a task without sockets.
        dump_family(SocketId::new_v4())?;
        match dump_family(SocketId::new_v6()) {
            // The kernel has no IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            dumped => dumped?,
        }
        Ok(found.into_iter().map(|socket| socket.socket_id).collect())
    }

    fn request(
        &self,
        protocol: u8,
        flags: u16,
        states: StateFlags,
        socket_id: SocketId,
    ) -> io::Result<()> {
        let family = if socket_id.source_address.is_ipv4() { AF_INET } else { AF_INET6 };
        let extensions = ExtensionFlags::empty();
        let request = InetRequest { family, protocol, extensions, states, socket_id };
        let mut message = NetlinkMessage::from(SockDiagMessage::InetRequest(request));
        message.header.flags = flags;
        message.finalize();
        let mut bytes = vec![0; message.buffer_len()];
        message.serialize(&mut bytes);
        send(self.0.as_raw_fd(), &bytes, MsgFlags::empty())?;
        Ok(())
    }

    /// Adds the sockets of one datagram to `found`. Returns whether a dump has more.
    fn receive(&self, buffer: &mut [u8], found: &mut Vec<InetResponseHeader>) -> io::Result<bool> {
        let length = recv(self.0.as_raw_fd(), buffer, MsgFlags::empty())?;
        let mut rest = &buffer[..length];
        while !rest.is_empty() {
            let message = NetlinkMessage::deserialize(rest).map_err(io::Error::other)?;
            match message.payload {
                NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(socket)) => {
                    found.push(socket.header);
                }
                NetlinkPayload::Error(error) => return Err(error.to_io()),
                NetlinkPayload::Done(done) if done.code < 0 => {
                    return Err(io::Error::from_raw_os_error(-done.code));
                }
                _ => return Ok(false),
            }
            rest = rest.get((message.header.length as usize).next_multiple_of(4)..).unwrap_or(&[]);
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::{TcpListener, TcpStream};
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn the_kernel_tells_of_a_listener_and_its_queue() {
        let socket = SockDiag::here().unwrap();
        for any in ["0.0.0.0:0", "[::]:0"] {
            let server = TcpListener::bind(any).unwrap();
            let port = server.local_addr().unwrap().port();
            let waiting =
                || socket.listener(Ipv4Addr::LOCALHOST, port).unwrap().map(|it| it.waiting);
            assert_eq!(waiting(), Some(0));
            assert!(
                socket.listeners().unwrap().contains(&(port, server.local_addr().unwrap().ip()))
            );
            let _clients = [(); 2].map(|()| TcpStream::connect(("127.0.0.1", port)).unwrap());
            let _accepted = server.accept().unwrap();
            assert!(waiting().is_some_and(|waiting| waiting <= 1));
            drop(server);
            assert_eq!(waiting(), None);
        }
    }

    #[test]
    fn the_kernel_tells_a_connection_from_a_mere_listener_in_both_families() {
        let socket = SockDiag::here().unwrap();
        for (any, to) in
            [("0.0.0.0:0", "::ffff:127.0.0.1"), ("[::]:0", "::ffff:127.0.0.1"), ("[::]:0", "::1")]
        {
            let server = TcpListener::bind(any).unwrap();
            let own = (to.parse::<Ipv6Addr>().unwrap(), server.local_addr().unwrap().port());
            let client = TcpStream::connect((own.0.to_canonical(), own.1)).unwrap();
            let _accepted = server.accept().unwrap();
            let only_listens = |port| {
                let [own, client] = [own.1, port].map(|port| (own.0.to_canonical(), port).into());
                socket.is_listener(own, Some(client)).unwrap() == Some(true)
            };
            assert!(!only_listens(client.local_addr().unwrap().port()), "{to} at {any}");
            assert!(only_listens(1), "{to} at {any}");
            drop(server);
            assert!(!only_listens(1), "{to} at {any}");
        }
    }

    #[test]
    #[expect(unsafe_code, reason = "nix has no TCP_DEFER_ACCEPT")]
    fn the_kernel_lists_half_open_connections_of_both_families() {
        let socket = SockDiag::here().unwrap();
        for (any, to) in [("0.0.0.0:0", "127.0.0.1"), ("[::]:0", "127.0.0.1"), ("[::]:0", "::1")] {
            let server = TcpListener::bind(any).unwrap();
            // The handshake then ends only with the client's first data.
            let (fd, seconds) = (server.as_raw_fd(), 30_i32);
            let (level, name) = (libc::IPPROTO_TCP, libc::TCP_DEFER_ACCEPT);
            // SAFETY: `seconds` outlives the call, which reads its four bytes.
            let set = unsafe { libc::setsockopt(fd, level, name, (&raw const seconds).cast(), 4) };
            assert_eq!(set, 0);
            let port = server.local_addr().unwrap().port();
            let count = || {
                let all = socket.half_open().unwrap();
                all.iter().filter(|(local, _)| local.port() == port).count()
            };
            let mut clients = [(); 2].map(|()| TcpStream::connect((to, port)).unwrap());
            assert_eq!(count(), 2, "{to} at {any}");
            clients[0].write_all(b"x").unwrap();
            let deadline = Instant::now() + Duration::from_secs(5);
            while count() != 1 {
                assert!(Instant::now() < deadline, "{to} at {any}");
            }
        }
    }
}
