//! The UDP client of `shoal bench`. It waits for responses, so it never floods a path.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use super::meter::Meter;

/// With more flows, their requests would overflow the server's default receive buffer.
pub const FLOWS_MAX: u32 = 32;
/// Requests of one flow that wait for a response.
const WINDOW: u64 = 4;
/// After so long a silence, a flow replaces the requests that wait.
const SILENCE: Duration = Duration::from_millis(200);
/// A request is lost if it has no response so long after the measurement.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The datagrams of one flow.
#[derive(Clone, Copy, Debug, Default)]
pub struct Exchanged {
    pub sent: u64,
    pub received: u64,
}

/// Sends a request until a response comes, and returns that.
pub fn ask(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let (socket, mut response) = (open(server)?, vec![0; 1_024]);
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        socket.send(request)?;
        match socket.recv(&mut response) {
            Ok(length) => return Ok(response[..length].to_vec()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Err(ErrorKind::TimedOut.into())
}

/// Runs one flow, and counts its responses in the meter.
pub fn flow(server: SocketAddr, request: &[u8], meter: &mut Meter<'_>) -> io::Result<Exchanged> {
    let socket = open(server)?;
    let (mut flow, mut waiting) = (Exchanged::default(), 0);
    let receive = || match socket.recv(&mut [0; 1]) {
        Ok(_) => Some(()),
        Err(error) => {
            // An ICMP error returns at once, and must not speed up the flow.
            if error.kind() != ErrorKind::WouldBlock {
                std::thread::sleep(SILENCE);
            }
            None
        }
    };
    while meter.goes_on() {
        for _ in waiting..WINDOW {
            // A request that this host refuses to send counts as lost, too.
            let _ = socket.send(request);
            flow.sent += 1;
        }
        waiting = 0;
        if receive().is_some() {
            flow.received += 1;
            meter.add(1);
            waiting = WINDOW - 1;
        }
    }
    meter.stop_clock();
    let deadline = Instant::now() + TIMEOUT;
    while flow.received < flow.sent && Instant::now() < deadline {
        flow.received += u64::from(receive().is_some());
    }
    Ok(flow)
}

fn open(server: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(SILENCE))?;
    Ok(socket)
}
