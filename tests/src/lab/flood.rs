//! A SYN flood from the lab's client, with source addresses that no host has.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, anyhow};
use nix::errno::Errno;
use nix::sys::socket::{self, SockFlag, SockType, SockaddrLike as _, SockaddrStorage, sockopt};

use super::{CLIENT, Lab, netns};

/// The networks of the source addresses, which are reserved for documentation.
pub const FORGED: [&str; 2] = ["198.51.100.0/24", "2001:db8:f::/64"];
/// Between two bursts.
const PAUSE: Duration = Duration::from_millis(10);

/// It goes on until it is stopped or dropped.
#[derive(Debug)]
pub struct SynFlood {
    stop: Sender<()>,
    thread: JoinHandle<Result<u32>>,
}

impl Lab {
    /// Makes a host send its responses to [`FORGED`] to the client, which drops them.
    ///
    /// # Errors
    /// There is no such host.
    pub fn route_forged(&self, host: &str) -> Result<()> {
        FORGED.iter().zip(self.addrs(CLIENT)).try_for_each(|(network, client)| {
            self.sh(host, &format!("ip route replace {network} via {client}")).map(drop)
        })
    }

    /// Sends up to `rate` SYNs a second, to the targets in turn.
    #[must_use]
    pub fn flood(&self, targets: Vec<SocketAddr>, rate: u32) -> SynFlood {
        let ((stop, stopped), client) = (channel(), self.netns(CLIENT));
        let flood = move || {
            let (mut targets, mut sent) = (targets.iter().cycle(), 0);
            while stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                for (_, target) in (0..rate / 100).zip(&mut targets) {
                    send_forged_syn(*target, sent)?;
                    sent += 1;
                }
            }
            Ok(sent)
        };
        SynFlood { stop, thread: std::thread::spawn(move || netns::inside(&client, flood)?) }
    }
}

impl SynFlood {
    /// Returns the number of SYNs.
    ///
    /// # Errors
    /// One could not be sent.
    pub fn stop(self) -> Result<u32> {
        drop(self.stop);
        self.thread.join().map_err(|_| anyhow!("the flood's thread panicked"))?
    }
}

/// The kernel writes it, so it has the options of a real client.
fn send_forged_syn(target: SocketAddr, number: u32) -> Result<()> {
    let [.., host] = (1 + number % 250).to_be_bytes();
    let source = match target {
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::new(198, 51, 100, host)),
        SocketAddr::V6(_) => Ipv6Addr::new(0x2001, 0xdb8, 0xf, 0, 0, 0, 0, host.into()).into(),
    };
    let [source, target] = [SocketAddr::new(source, 0), target].map(SockaddrStorage::from);
    let family = target.family().ok_or(Errno::EAFNOSUPPORT)?;
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let fd = socket::socket(family, SockType::Stream, flags, None)?;
    socket::setsockopt(&fd, sockopt::IpTransparent, &true)?;
    socket::bind(fd.as_raw_fd(), &source)?;
    match socket::connect(fd.as_raw_fd(), &target) {
        // A target may be away for a while.
        Err(Errno::EINPROGRESS | Errno::EHOSTUNREACH) => Ok(()),
        other => Ok(other?),
    }
}
