//! A packet socket that transmits or receives frames on one interface.

use std::io::IoSlice;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, MultiHeaders, SockFlag, SockProtocol, SockType, bind, recv,
    sendmmsg, setsockopt, socket, sockopt,
};

use crate::redirect::link;

/// Frames of one system call. They are few enough to stay in the cache, as a NIC's ring does.
const BATCH: usize = 32;
/// For which a node may take no packet.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The Ethernet, IPv4 and TCP headers of a frame.
pub type Head = [u8; 54];

pub struct PacketSocket(OwnedFd);

impl PacketSocket {
    /// On an interface of the calling thread's namespace.
    pub fn on(interface: &str) -> Result<Self> {
        let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
        bind(socket.as_raw_fd(), &link(interface)?)?;
        Ok(Self(socket))
    }

    /// The same, and it receives all that passes the interface.
    pub fn listening_on(interface: &str) -> Result<Self> {
        let (flags, all) = (SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, SockProtocol::EthAll);
        let socket = socket(AddressFamily::Packet, SockType::Raw, flags, all)?;
        setsockopt(&socket, sockopt::RcvBufForce, &(1 << 24))?;
        bind(socket.as_raw_fd(), &link(interface)?)?;
        Ok(Self(socket))
    }

    /// The first bytes of each frame that waits.
    pub fn received(&self) -> impl Iterator<Item = Head> {
        std::iter::from_fn(|| {
            let mut head = [0; _];
            recv(self.0.as_raw_fd(), &mut head, MsgFlags::empty()).ok().map(|_| head)
        })
    }

    /// Returns the number of frames, and the time that the kernel took.
    pub fn send(&self, mut frames: impl Iterator<Item = Vec<u8>>) -> Result<(u32, Duration)> {
        let mut headers = MultiHeaders::<LinkAddr>::preallocate(BATCH, None);
        let (mut sent, mut took) = (0, Duration::ZERO);
        loop {
            let batch: Vec<Vec<u8>> = frames.by_ref().take(BATCH).collect();
            if batch.is_empty() {
                return Ok((sent, took));
            }
            let slices: Vec<_> = batch.iter().map(|packet| [IoSlice::new(packet)]).collect();
            let (fd, to) = (self.0.as_raw_fd(), [None; BATCH]);
            let started = Instant::now();
            let mut rest = &slices[..];
            while !rest.is_empty() {
                match sendmmsg(fd, &mut headers, rest, to, [], MsgFlags::empty()) {
                    Ok(results) => rest = &rest[results.count()..],
                    // The node's queue is full while its work is left to `ksoftirqd`.
                    Err(Errno::ENOBUFS) if started.elapsed() < TIMEOUT => thread::yield_now(),
                    Err(error) => return Err(error.into()),
                }
            }
            took += started.elapsed();
            sent += u32::try_from(batch.len())?;
        }
    }
}
