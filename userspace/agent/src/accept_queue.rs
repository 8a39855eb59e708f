//! Accept queue monitor: detects a running task that no longer accepts connections on its published
//! TCP ports.
//!
//! Once a second, the kernel is asked for each port's listening socket (`sock_diag(7)`). That is
//! one hash look-up, however many connections the task has, and the task sees nothing of it. While
//! connections wait, it is asked ten times as often: a busy server's queue shrinks now and then.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ipnetwork::IpNetwork;
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket,
};
use shoal_api::{Protocol, Task};
use shoal_routing::Condition;

/// Looks in a row at an accept queue that does not shrink, before the task counts as stuck.
const STUCK_LOOKS: u32 = 20;
/// Between two looks while connections wait.
const BACKLOG_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Ports of a task that are watched.
const PORTS_MAX: usize = 8;

const COMPLAINT: &str = "the task does not accept connections on port ";

const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// Bytes of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST: u32 = 72;
/// Offset of `idiag_rqueue` in a response. `idiag_wqueue` follows it.
const QUEUE_AT: usize = 72;

/// A listening socket's accept queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Queue {
    waiting: u32,
    backlog: u32,
}

/// One port, and what the last looks found there.
#[derive(Debug, Default)]
struct Port {
    number: u16,
    /// Only a port that was seen open can be closed.
    was_open: bool,
    /// The queue's length when it last was empty or shorter than before, and now.
    lengths: (u32, u32),
    looks: u32,
}

/// A port on which a task does not accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) port: u16,
    /// Nothing listens there. Otherwise the accept queue is stuck.
    pub(crate) is_closed: bool,
}

/// Watches one task.
#[derive(Debug)]
pub(crate) struct AcceptMonitor {
    /// In the task's network namespace, which it keeps alive.
    socket: OwnedFd,
    address: Ipv4Addr,
    ports: Vec<Port>,
}

impl AcceptMonitor {
    /// Whether the task has anything to watch.
    pub(crate) fn is_needed(task: &Task) -> bool {
        address(task).is_some() && ports(task).next().is_some()
    }

    /// * `refusing` - what an earlier daemon found.
    pub(crate) fn open(
        task: &Task,
        netns: &OwnedFd,
        refusing: Option<Refusal>,
    ) -> io::Result<Self> {
        // A thread of its own: it ends in the other namespace.
        let open = || {
            setns(netns.as_fd(), CloneFlags::CLONE_NEWNET)?;
            let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
            socket(AddressFamily::Netlink, SockType::Datagram, flags, SockProtocol::NetlinkSockDiag)
        };
        let socket = std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, open)?;
            let opened = thread.join().map_err(|_| io::Error::other("a thread ended early"))?;
            opened.map_err(io::Error::from)
        })?;
        let known = refusing.map(|it| it.port);
        let port = |number| Port { number, was_open: known == Some(number), ..Port::default() };
        let ports = ports(task).map(port).collect();
        let address = address(task).unwrap_or(Ipv4Addr::UNSPECIFIED);
        let mut accepting = Self { socket, address, ports };
        accepting.look();
        Ok(accepting)
    }

    /// Waits until the task refuses otherwise than `known`.
    pub(crate) async fn changed(&mut self, known: Option<Refusal>) -> Option<Refusal> {
        loop {
            // On the full second, so that all tasks wake the daemon once.
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let left = 1_000_000_000 - u64::from(now.subsec_nanos());
            let is_in_doubt = known.is_none() && self.ports.iter().any(|it| it.lengths.1 != 0);
            let left = Duration::from_nanos(left);
            tokio::time::sleep(if is_in_doubt { BACKLOG_POLL_INTERVAL } else { left }).await;
            let refusing = self.look();
            if refusing != known {
                return refusing;
            }
        }
    }

    fn look(&mut self) -> Option<Refusal> {
        let mut refusing = None;
        for port in &mut self.ports {
            // An error says nothing about the task.
            let Ok(queue) = listener(&self.socket, self.address, port.number) else { continue };
            if !port.accepts(queue) {
                let refusal = Refusal { port: port.number, is_closed: queue.is_none() };
                refusing.get_or_insert(refusal);
            }
        }
        refusing
    }
}

impl Port {
    /// Takes the result of a look.
    fn accepts(&mut self, queue: Option<Queue>) -> bool {
        let Some(Queue { waiting, backlog }) = queue else {
            self.lengths = (0, 0);
            return !self.was_open;
        };
        self.was_open = true;
        if waiting == 0 || waiting < self.lengths.1 || self.lengths.1 == 0 {
            (self.lengths.0, self.looks) = (waiting, 0);
        }
        (self.lengths.1, self.looks) = (waiting, self.looks.saturating_add(1));
        // A busy server may have the same few connections waiting at each look.
        self.looks < STUCK_LOOKS || waiting <= self.lengths.0 && waiting <= backlog
    }
}

impl Refusal {
    /// What the task's status says meanwhile.
    pub(crate) fn complaint(self) -> String {
        format!("{COMPLAINT}{}/tcp", self.port)
    }

    /// Reads a [complaint](Self::complaint). The next look tells whether the port is closed.
    pub(crate) fn of_complaint(text: &str) -> Option<Self> {
        let port = text.strip_prefix(COMPLAINT)?.strip_suffix("/tcp")?.parse().ok()?;
        Some(Self { port, is_closed: false })
    }

    pub(crate) fn condition(self) -> Condition {
        if self.is_closed { Condition::Closed } else { Condition::NotAccepting }
    }
}

/// The task's address on the ingress network.
fn address(task: &Task) -> Option<Ipv4Addr> {
    let ingress = task.attachments.iter().find(|attachment| attachment.vni == 0)?;
    match ingress.address.parse::<IpNetwork>().ok()?.ip() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// Not those of a range: a server may open and close these for each call.
fn ports(task: &Task) -> impl Iterator<Item = u16> {
    let ports = task.ports.iter().filter(|it| it.protocol() == Protocol::Tcp && it.ports() == 1);
    ports.filter_map(|port| u16::try_from(port.target_port).ok()).take(PORTS_MAX)
}

/// The queue of the socket that would get a connection to an address and port, if there is one.
fn listener(socket: &OwnedFd, address: Ipv4Addr, port: u16) -> io::Result<Option<Queue>> {
    let byte = |number: libc::c_int| u8::try_from(number).expect("a family or a protocol");
    let mut request = Vec::new();
    request.extend(REQUEST.to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    // `NLM_F_REQUEST`, then sequence number and sender.
    request.extend(1_u16.to_ne_bytes());
    request.extend([0; 8]);
    // No extensions, sockets in any state.
    request.extend([byte(libc::AF_INET), byte(libc::IPPROTO_TCP), 0, 0, 0xff, 0xff, 0xff, 0xff]);
    request.extend(port.to_be_bytes());
    request.extend([0; 2]);
    request.extend(address.octets());
    // The rest of that address, the remote one, any interface; then `INET_DIAG_NOCOOKIE`.
    request.extend([0; 32]);
    request.extend([0xff; 8]);
    send(socket.as_raw_fd(), &request, MsgFlags::empty())?;
    // The kernel has responded when the call returns.
    let mut response = [0; 256];
    let length = recv(socket.as_raw_fd(), &mut response, MsgFlags::empty())?;
    let word = |at: usize| response[..length].get(at..)?.first_chunk::<4>().copied();
    if response[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes()
        && let Some((waiting, backlog)) = word(QUEUE_AT).zip(word(QUEUE_AT + 4))
    {
        let (waiting, backlog) = (u32::from_ne_bytes(waiting), u32::from_ne_bytes(backlog));
        return Ok(Some(Queue { waiting, backlog }));
    }
    match word(16).map_or(libc::EPROTO, |error| -i32::from_ne_bytes(error)) {
        libc::ENOENT => Ok(None),
        error => Err(io::Error::from_raw_os_error(error)),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_kernel_tells_of_a_listener_and_its_queue() {
        let (kind, diag) = (SockType::Datagram, SockProtocol::NetlinkSockDiag);
        let socket = socket(AddressFamily::Netlink, kind, SockFlag::empty(), diag).unwrap();
        for any in ["0.0.0.0:0", "[::]:0"] {
            let server = TcpListener::bind(any).unwrap();
            let port = server.local_addr().unwrap().port();
            let waiting =
                || listener(&socket, Ipv4Addr::LOCALHOST, port).unwrap().map(|it| it.waiting);
            assert_eq!(waiting(), Some(0));
            let _clients = [(); 2].map(|()| TcpStream::connect(("127.0.0.1", port)).unwrap());
            let _accepted = server.accept().unwrap();
            assert!(waiting().is_some_and(|waiting| waiting <= 1));
            drop(server);
            assert_eq!(waiting(), None);
        }
    }

    #[test]
    fn a_port_is_refusing_when_it_was_closed_or_its_queue_only_grows() {
        let accepts = |looks: &[Option<u32>]| {
            let mut port = Port::default();
            let queue = |waiting| Queue { waiting, backlog: 8 };
            looks.iter().map(|look| port.accepts(look.map(queue))).last().unwrap()
        };
        assert!(accepts(&[None, None]), "it was never open");
        assert!(!accepts(&[Some(0), None]));
        assert!(accepts(&[Some(0), None, Some(0)]));
        let rising = |looks: usize| [vec![Some(0), Some(1)], vec![Some(2); looks - 1]].concat();
        assert!(accepts(&rising(19)) && !accepts(&rising(20)));
        assert!(accepts(&[Some(1); 99]), "the same few wait");
        assert!(accepts(&[1, 1, 2, 5, 7, 6, 8].map(Some).repeat(9)), "it is busy");
        assert!(!accepts(&[Some(9); 20]), "it is full");
        assert!(accepts(&[vec![Some(9); 30], vec![Some(0)]].concat()));
    }
}
