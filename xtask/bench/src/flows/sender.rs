//! Makes test packets of numbered flows, and sends them from a packet socket.

use std::io::IoSlice;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, MultiHeaders, SockFlag, SockType, bind, sendmmsg, socket,
};
use shoal_datapath::abi::Mac;
use shoal_tests::testbed::packet::{Packet, checksum, frame};

use super::PER_CLIENT;
use crate::redirect::link;

/// The clients' network.
pub const CLIENTS: &str = "10.128.0.0/9";
const FIRST_CLIENT: Ipv4Addr = Ipv4Addr::new(10, 128, 0, 0);
/// The TCP window by which the sinks know test packets.
const MARKER: [u8; 2] = [0x5e, 0xa1];
/// Bytes of the IP and TCP headers, with which a test packet ends.
const SEGMENT: usize = 40;
/// Packets of one system call.
const BATCH: usize = 32;

/// For which a node may take no packet.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A packet whose client is yet to be filled in.
#[derive(Clone)]
pub struct Template {
    bytes: Vec<u8>,
    is_response: bool,
}

impl Template {
    /// * `wrap` - puts the frame into a tunnel, or leaves it.
    pub fn new(
        [destination, source]: [Mac; 2],
        server: SocketAddrV4,
        is_response: bool,
        wrap: impl FnOnce(Packet) -> Packet,
    ) -> Self {
        let (frame, ip, port) = (frame(destination, source), *server.ip(), server.port());
        let packet = match is_response {
            true => frame.ipv4(ip, FIRST_CLIENT).tcp(port, 0),
            false => frame.ipv4(FIRST_CLIENT, ip).tcp(0, port),
        };
        Self { bytes: wrap(packet).bytes(), is_response }
    }

    fn of(&self, flow: u32, flags: u8) -> Vec<u8> {
        let mut bytes = self.bytes.clone();
        let start = bytes.len() - SEGMENT;
        let ip = &mut bytes[start..];
        let (address, port) = if self.is_response { (16, 22) } else { (12, 20) };
        let client = FIRST_CLIENT.to_bits() + flow / PER_CLIENT;
        ip[address..][..4].copy_from_slice(&client.to_be_bytes());
        ip[port..][..2].copy_from_slice(&(40_000 + flow % PER_CLIENT).to_be_bytes()[2..]);
        ip[33..38].copy_from_slice(&[flags, MARKER[0], MARKER[1], 0, 0]);
        ip[10..12].fill(0);
        let header = checksum(&ip[..20]);
        let segment = checksum(&[&ip[12..], &[0, 6, 0, 20]].concat());
        ip[10..12].copy_from_slice(&header.to_be_bytes());
        ip[36..38].copy_from_slice(&segment.to_be_bytes());
        bytes
    }
}

/// A packet socket that transmits on one interface.
pub struct Sender(OwnedFd);

impl Sender {
    /// On an interface of the calling thread's namespace.
    pub fn on(interface: &str) -> Result<Self> {
        let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
        bind(socket.as_raw_fd(), &link(interface)?)?;
        Ok(Self(socket))
    }

    /// Sends a packet of each flow. Returns their number, and the time that the kernel took.
    pub fn send(
        &self,
        template: &Template,
        flags: u8,
        flows: impl Iterator<Item = u32>,
    ) -> Result<(u32, Duration)> {
        let mut packets = flows.map(|flow| template.of(flow, flags));
        let mut headers = MultiHeaders::<LinkAddr>::preallocate(BATCH, None);
        let (mut sent, mut took) = (0, Duration::ZERO);
        loop {
            // Few enough to stay in the cache, as a NIC's ring does.
            let batch: Vec<Vec<u8>> = packets.by_ref().take(BATCH).collect();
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
