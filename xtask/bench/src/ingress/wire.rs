//! The host's end of the guest's NIC: it fills the receive ring, and checks what leaves.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use aya::Ebpf;
use aya::programs::TcAttachType;
use nix::sys::socket::{setsockopt, sockopt};
use shoal_tests::lab::{CLIENT, Lab, SWITCH, wait_for};
use shoal_tests::testbed::kernel;

use super::counter::Counter;
use super::guest::{MAC, TAP};
use super::traffic::{Burst, LARGE};
use super::ways::LOCAL_FRONTEND;
use crate::packet_socket::{Head, PacketSocket};
use crate::redirect::attach_tc_at;
use crate::sink;

/// After which a frame is lost.
const LOST: Duration = Duration::from_secs(20);
/// Large segments of one upload, and uploads of one round.
const UPLOAD: u32 = 64;
const UPLOADS: u32 = 16;

pub struct Wire<'a> {
    lab: &'a Lab,
    pub counter: Counter,
    socket: PacketSocket,
    /// The sink stays attached as long as this lives.
    programs: Ebpf,
}

impl<'a> Wire<'a> {
    pub fn new(lab: &'a Lab, counter: Counter) -> Result<Self> {
        let mut programs = Ebpf::load_file(kernel::object("bench"))?;
        for (hook, program) in
            [(TcAttachType::Ingress, "sink_tc"), (TcAttachType::Egress, "checksum_tc")]
        {
            attach_tc_at(&mut programs, &lab.netns(SWITCH), (TAP, hook), program)?;
        }
        Ok(Self { lab, counter, socket: lab.inside(SWITCH, || PacketSocket::on(TAP))??, programs })
    }

    /// Sends a burst, all of which must leave the guest in the expected form.
    pub fn send(&mut self, Burst { frames, forms }: Burst) -> Result<()> {
        sink::expect(&mut self.programs, forms)?;
        let (before, count) = (sink::arrived(&self.programs)?, u32::try_from(frames.len())?);
        self.fill_ring(count, || self.socket.send(frames.into_iter()).map(drop))?;
        let (expected, unexpected) = wait_for("the frames to leave the guest", LOST, || {
            let now = sink::arrived(&self.programs)?;
            let left = (now.expected - before.expected, now.unexpected - before.unexpected);
            ensure!(left.0 + left.1 >= count.into(), "{} of {count} have", left.0 + left.1);
            Ok(left)
        })?;
        ensure!(
            (expected, unexpected) == (count.into(), 0),
            "of {count} frames, {expected} left as {:?} and {unexpected} in another form",
            forms[0]
        );
        Ok(())
    }

    /// Sends frames, and returns the one that each makes the guest send.
    pub fn exchange(&self, frames: Vec<Vec<u8>>, is_it: fn(&Head) -> bool) -> Result<Vec<Head>> {
        let listener = self.lab.inside(SWITCH, || PacketSocket::listening_on(TAP))??;
        let (count, mut left) = (frames.len(), Vec::new());
        self.fill_ring(count.try_into()?, || self.socket.send(frames.into_iter()).map(drop))?;
        wait_for("the guest's frames", LOST, || {
            left.extend(listener.received().filter(|it| it[6..12] == MAC && is_it(it)));
            ensure!(left.len() == count, "it has sent {} for {count}", left.len());
            Ok(())
        })?;
        Ok(left)
    }

    /// Opens a connection to the guest's task, and lets its windows grow.
    pub fn connect(&self) -> Result<TcpStream> {
        self.lab.set_sysctl(CLIENT, "net/ipv4/tcp_slow_start_after_idle", "0")?;
        let stream = self.lab.inside(CLIENT, || TcpStream::connect(LOCAL_FRONTEND))??;
        setsockopt(&stream, sockopt::SndBufForce, &(1 << 22))?;
        setsockopt(&stream, sockopt::TcpCongestion, &"reno".into())?;
        stream.set_read_timeout(Some(LOST))?;
        stream.set_nodelay(true)?;
        post(&stream, 32 * UPLOAD)?;
        read_response(&stream, 32 * UPLOAD)?;
        Ok(stream)
    }

    /// Runs a round of uploads, and returns its number of large segments.
    pub fn upload(&self, stream: &TcpStream) -> Result<u32> {
        for _ in 0..UPLOADS {
            // With half of them in the ring, the client's burst is under way.
            self.fill_ring(UPLOAD / 2, || post(stream, UPLOAD))?;
            read_response(stream, UPLOAD)?;
        }
        Ok(UPLOADS * UPLOAD)
    }

    /// Holds the guest until QEMU has read so many frames that `send` has sent.
    fn fill_ring(&self, frames: u32, send: impl FnOnce() -> Result<()>) -> Result<()> {
        self.counter.hold(|| {
            let wanted = self.read_by_qemu()? + u64::from(frames);
            send()?;
            wait_for("QEMU to read the frames", LOST, || {
                let missing = wanted.saturating_sub(self.read_by_qemu()?);
                ensure!(missing == 0, "{missing} are left");
                Ok(())
            })
        })
    }

    /// A tap counts a frame as transmitted when it is read.
    fn read_by_qemu(&self) -> Result<u64> {
        let all =
            self.lab.inside(SWITCH, || std::fs::read_to_string("/proc/thread-self/net/dev"))??;
        let own = all.lines().find_map(|line| line.trim().strip_prefix(TAP)?.strip_prefix(':'));
        Ok(own.and_then(|it| it.split_whitespace().nth(9)).context("the tap is gone")?.parse()?)
    }
}

fn post(mut stream: &TcpStream, segments: u32) -> Result<()> {
    let bytes = (segments * LARGE) as usize;
    let head = format!("POST /bytes HTTP/1.1\r\nHost: lab\r\nContent-Length: {bytes}\r\n\r\n");
    Ok(stream.write_all(&[head.into_bytes(), vec![0; bytes]].concat())?)
}

/// The task responds with the number of bytes that it has received.
fn read_response(mut stream: &TcpStream, segments: u32) -> Result<()> {
    let (wanted, mut response) = (format!("\r\n\r\n{}", segments * LARGE), String::new());
    while !response.trim_end().ends_with(&wanted) {
        let mut buffer = [0; 512];
        let read = stream.read(&mut buffer).with_context(|| format!("after {response:?}"))?;
        ensure!(read > 0, "the task closed the connection after {response:?}");
        response += str::from_utf8(&buffer[..read])?;
    }
    Ok(())
}
