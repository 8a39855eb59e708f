//! Ends the TCP connections of a forwarder.
//!
//! A reset needs the sequence number that its receiver expects, which no map has. But each end
//! responds to a segment outside its window with an ACK that tells the number. So the daemon marks
//! a binding as aborted and sends such a keepalive to each end, and the programs turn the responses
//! into resets. An end that misses its keepalive gets the reset for its next segment.

use std::io::ErrorKind;
use std::net::{Ipv6Addr, SocketAddr};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::time::Duration;

use aya::maps::{HashMap, IterableMap as _, MapData};
use nix::libc::IPPROTO_RAW;
use shoal_datapath::abi::{Binding, CLOSED, SnatKey, TaskKey, maps};
use shoal_datapath::wire::protocol::{ACK, TCP};
use shoal_routing::segment::Segment;
use socket2::{Domain, Socket, Type};

use crate::bpf::sys;
use crate::bpf_maps::inner_maps::LazyHash;
use crate::bpf_maps::maps::io_failed;
use crate::error::Error;

/// The flag of a map update that creates no entry.
const BPF_EXIST: u64 = 2;
/// So many connections get a keepalive that asks whether their server is alive.
const SAMPLE: usize = 16;
/// Packets for a dead neighbour stay in the socket's buffer for seconds.
const SEND_TIMEOUT: Duration = Duration::from_millis(20);

type Bindings = HashMap<MapData, SnatKey, Binding>;
type Connection = (SnatKey, Binding);

/// Marks a forwarder's connections, and returns how many were not marked before.
///
/// * `dir` - where the maps are pinned.
pub(crate) fn abort(dir: &Path, forwarder: TaskKey) -> Result<u64, Error> {
    let Some(mut bindings) = LazyHash::open_inner(dir, maps::BINDINGS)? else { return Ok(0) };
    let (mut aborted, mut count) = (Vec::new(), 0);
    for (key, seen) in connections(&bindings, forwarder)? {
        // The programs may have given the port to another flow since.
        let Some(held) = bindings.get(&key, 0).ok().filter(|it| it.flow == seen.flow) else {
            continue;
        };
        let marked = Binding { phase: Binding::ABORTED, routed: 0, ..held };
        if bindings.insert(&key, &marked, BPF_EXIST).is_ok() {
            count += u64::from(held.phase != Binding::ABORTED);
            aborted.push((key, marked));
        }
    }
    send(aborted.iter().flat_map(to_client))?;
    send(aborted.iter().flat_map(to_server))?;
    Ok(count)
}

/// Asks the server on some of a forwarder's connections whether it is alive. Returns whether any
/// question has left the host.
pub(crate) fn send_keepalives(dir: &Path, forwarder: TaskKey) -> Result<bool, Error> {
    let Some(bindings) = LazyHash::open_inner(dir, maps::BINDINGS)? else { return Ok(false) };
    let mut open = connections(&bindings, forwarder)?;
    open.retain(|(_, it)| it.phase == Binding::CONFIRMED);
    send(open.iter().take(SAMPLE).flat_map(to_server))
}

/// Those whose client has completed its handshake, and has not been reset.
fn connections(bindings: &Bindings, forwarder: TaskKey) -> Result<Vec<Connection>, Error> {
    let mut found = Vec::new();
    sys::walk_hash::<SnatKey, Binding>(bindings.map().fd().as_fd(), |keys, bindings| {
        let all = keys.iter().copied().zip(bindings.iter().copied());
        found.extend(all.filter(|(key, it)| {
            key.protocol == u32::from(TCP)
                && TaskKey::of(&it.flow) == forwarder
                && it.phase >= Binding::CONFIRMED
                && it.client_end + it.server_end < CLOSED
        }));
    })
    .map_err(io_failed(maps::BINDINGS))?;
    Ok(found)
}

/// Stateful firewalls pass a segment whose numbers are old, and drop one whose numbers are ahead.
/// Of two numbers that are half of the sequence space apart, one is old.
fn old_or_ahead() -> [u32; 2] {
    let number: u32 = rand::random();
    [number, number ^ 1 << 31]
}

/// They cross the loopback interface, where the programs take them for the server's.
fn to_client(connection: &Connection) -> [Segment<'static>; 2] {
    let ([node, server], sequence) = (ends(connection), connection.1.sequence);
    old_or_ahead().map(|acknowledged| Segment {
        from: server,
        to: node,
        sequence,
        acknowledged,
        flags: ACK,
        options: &[],
    })
}

fn to_server(connection: &Connection) -> [Segment<'static>; 2] {
    let ([node, server], acknowledged) = (ends(connection), connection.1.sequence);
    old_or_ahead().map(|sequence| Segment {
        from: node,
        to: server,
        sequence,
        acknowledged,
        flags: ACK,
        options: &[],
    })
}

/// This node's end, and the server's.
fn ends((key, binding): &Connection) -> [SocketAddr; 2] {
    [(binding.source, key.port), (key.remote, key.remote_port)].map(|(address, port)| {
        SocketAddr::new(Ipv6Addr::from(address).to_canonical(), u16::from_be(port))
    })
}

/// Sends segments of one IP family, until the socket's buffer stays full. Returns whether the host
/// has taken any.
fn send(segments: impl Iterator<Item = Segment<'static>>) -> Result<bool, Error> {
    let mut segments = segments.peekable();
    let Some(first) = segments.peek() else { return Ok(false) };
    let socket = Socket::new(Domain::for_address(first.to), Type::RAW, Some(IPPROTO_RAW.into()))
        .and_then(|socket| socket.set_write_timeout(Some(SEND_TIMEOUT)).map(|()| socket))
        .map_err(Error::io("open a raw socket"))?;
    let mut has_sent = false;
    for segment in segments {
        let to = SocketAddr::new(segment.to.ip(), 0);
        match socket.send_to(&segment.packet(), &to.into()) {
            Ok(_) => has_sent = true,
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            // The host's own firewall may refuse one of each pair.
            Err(_) => {}
        }
    }
    Ok(has_sent)
}
