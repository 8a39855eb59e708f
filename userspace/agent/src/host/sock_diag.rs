//! Socket diagnostics (`sock_diag(7)`): what the kernel knows of a task's TCP sockets.
//!
//! The task sees nothing of it, and the kernel has responded by the time that a request is sent.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd as _, OwnedFd};

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket,
};
use shoal_routing::outlier::Queue;
use shoal_shim::netns;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// Flags of a request for one socket, and for all that match.
const NLM_F_REQUEST: u16 = 1;
const NLM_F_DUMP: u16 = 0x300;
/// The state of a connection whose SYN has been answered, as a bit of `idiag_states`.
const TCPF_SYN_RECV: u32 = 1 << 3;
const TCP_LISTEN: u8 = 10;
const TCPF_LISTEN: u32 = 1 << TCP_LISTEN;
/// Bytes of `nlmsghdr`, and of that with `inet_diag_req_v2`.
const HEADER: usize = 16;
const REQUEST: u32 = 72;
/// Offset of `idiag_state` in a response.
const STATE_AT: usize = 17;
/// Offset of `inet_diag_sockid` in a response.
const ENDS_AT: usize = 20;
/// Offset of `idiag_rqueue` in a response. `idiag_wqueue` follows it.
const QUEUE_AT: usize = 72;
/// Bytes that a dump sends at a time, at most.
const BATCH: usize = 32 << 10;

/// A connection's two ports and addresses, as `inet_diag_sockid` begins.
pub(crate) type Ends = [u8; 36];

/// A netlink socket in a network namespace, which it keeps alive.
#[derive(Debug)]
pub(crate) struct SockDiag(OwnedFd);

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
        let mut ends: Ends = [0; _];
        ends[..2].copy_from_slice(&port.to_be_bytes());
        ends[4..8].copy_from_slice(&address.octets());
        Ok(self.find(libc::AF_INET, &ends)?.map(|(_, waiting, backlog)| Queue {
            port,
            waiting,
            backlog,
        }))
    }

    /// Whether a socket listens at `own`, and has no connection with `client`. IPv4 addresses are
    /// given in their mapped form.
    pub(crate) fn only_listens(
        &self,
        own: (Ipv6Addr, u16),
        client: (Ipv6Addr, u16),
    ) -> io::Result<bool> {
        let ports = [own.1, client.1].map(u16::to_be_bytes);
        let ends = [ports.as_flattened(), &own.0.octets(), &client.0.octets()].concat();
        let ends = ends.try_into().expect("two ports and two addresses");
        Ok(self.find(libc::AF_INET6, &ends)?.is_some_and(|(state, ..)| state == TCP_LISTEN))
    }

    /// The state and the two queues of the socket that would get a segment between these ends.
    fn find(&self, family: libc::c_int, ends: &Ends) -> io::Result<Option<(u8, u32, u32)>> {
        self.request(NLM_F_REQUEST, family, u32::MAX, ends)?;
        let mut response = [0; 256];
        let length = recv(self.0.as_raw_fd(), &mut response, MsgFlags::empty())?;
        let response = &response[..length];
        match (is_socket(response), word(response, QUEUE_AT).zip(word(response, QUEUE_AT + 4))) {
            (true, Some((read, write))) => Ok(Some((response[STATE_AT], read, write))),
            _ => match errno(response) {
                libc::ENOENT => Ok(None),
                error => Err(io::Error::from_raw_os_error(error)),
            },
        }
    }

    /// The incoming connections whose handshake is incomplete. The kernel walks its whole table of
    /// connections for it, which takes milliseconds.
    pub(crate) fn half_open(&self) -> io::Result<BTreeSet<Ends>> {
        Ok(self.dump(TCPF_SYN_RECV)?.into_iter().map(|(_, ends)| ends).collect())
    }

    /// The ports and addresses of all listening sockets. The kernel walks only its table of those.
    pub(crate) fn listeners(&self) -> io::Result<BTreeSet<(u16, IpAddr)>> {
        let local = |(family, [high, low, _, _, addresses @ ..]): (libc::c_int, Ends)| {
            let address = match family {
                libc::AF_INET => IpAddr::from(*addresses.first_chunk::<4>()?),
                _ => IpAddr::from(*addresses.first_chunk::<16>()?).to_canonical(),
            };
            Some((u16::from_be_bytes([high, low]), address))
        };
        Ok(self.dump(TCPF_LISTEN)?.into_iter().filter_map(local).collect())
    }

    /// All sockets in these states, each with its address family.
    fn dump(&self, states: u32) -> io::Result<Vec<(libc::c_int, Ends)>> {
        let (mut found, mut batch) = (Vec::new(), vec![0; BATCH]);
        for family in [libc::AF_INET, libc::AF_INET6] {
            self.request(NLM_F_REQUEST | NLM_F_DUMP, family, states, &[0; _])?;
            // It ends with a message of another type: done, or an error for a missing family.
            let mut is_done = false;
            while !is_done {
                let length = recv(self.0.as_raw_fd(), &mut batch, MsgFlags::empty())?;
                for message in messages(&batch[..length]) {
                    is_done |= !is_socket(message);
                    // A kernel without `tcp_diag` must not look like a task without sockets.
                    if is_done && family == libc::AF_INET && errno(message) > 0 {
                        return Err(io::Error::from_raw_os_error(errno(message)));
                    }
                    let ends = message.get(ENDS_AT..).and_then(<[u8]>::first_chunk);
                    found.extend(ends.filter(|_| !is_done).map(|ends| (family, *ends)));
                }
            }
        }
        Ok(found)
    }

    fn request(&self, flags: u16, family: libc::c_int, states: u32, ends: &Ends) -> io::Result<()> {
        let byte = |number: libc::c_int| u8::try_from(number).expect("a family or a protocol");
        let mut request = Vec::new();
        request.extend(REQUEST.to_ne_bytes());
        request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
        request.extend(flags.to_ne_bytes());
        // Sequence number and sender.
        request.extend([0; 8]);
        // No extensions.
        request.extend([byte(family), byte(libc::IPPROTO_TCP), 0, 0]);
        request.extend(states.to_ne_bytes());
        request.extend(ends);
        // Any interface; then `INET_DIAG_NOCOOKIE`.
        request.extend([0; 4]);
        request.extend([0xff; 8]);
        send(self.0.as_raw_fd(), &request, MsgFlags::empty())?;
        Ok(())
    }
}

/// The netlink messages of a datagram, each with its header.
fn messages(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = (word(rest, 0)? as usize).max(HEADER).next_multiple_of(4);
        let message;
        (message, rest) = rest.split_at(length.min(rest.len()));
        Some(message)
    })
}

fn is_socket(message: &[u8]) -> bool {
    message.get(4..6) == Some(&SOCK_DIAG_BY_FAMILY.to_ne_bytes())
}

fn errno(message: &[u8]) -> i32 {
    word(message, HEADER).map_or(libc::EPROTO, |error| -error.cast_signed())
}

fn word(message: &[u8], at: usize) -> Option<u32> {
    message.get(at..)?.first_chunk().copied().map(u32::from_ne_bytes)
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
            let only_listens = |port| socket.only_listens(own, (own.0, port)).unwrap();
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
                all.iter().filter(|ends| ends.starts_with(&port.to_be_bytes())).count()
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
