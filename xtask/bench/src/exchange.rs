//! Exchanges on one core: what a request costs on its whole way, whatever else the machine does.
//!
//! `wrk` and `iperf3` keep every core busy, so that their own work, and whoever else wants a core,
//! hide the way between them. Here one client asks a server that does nothing but answer. Both stay
//! on one core, and so does the kernel with their packets: the time of an exchange is all the
//! CPU time on its way. A round counts by its faster exchanges, and ways are compared within
//! a round, where they met the same machine.
//!
//! Every way leads to the same kind of server: a process that the benchmark starts in a task's
//! network. As a container, with a cgroup, a session and a filter of system calls, it would take
//! 1 to 2 % longer, whatever way led to it.

use std::io::{Read as _, Write as _};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, AsRawFd as _};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::errno::Errno;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage, sockopt};
use nix::unistd::Pid;
use serde_json::json;
use shoal_tests::lab::netns;
use xtask::table::Table;

use super::measure::percentile;
use super::nics::Model;
use super::report::quantile;
use super::ways::Way;

/// Bytes of a question and of a short answer.
const SHORT: usize = 8;
/// Bytes of a long one.
const LONG: usize = 1_000_000;
/// The client's `SO_RCVBUF` for [`Exchange::Page`].
const PAGE_BUFFER: usize = 200_000;
/// Of a round's exchanges, one in ten is faster than what the round counts by.
const FAST: usize = 10;

/// What goes to and fro.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exchange {
    /// A few bytes each way on a connection that stays.
    Kept,
    /// The same with a connection for each, from its first packet to its last.
    New,
    /// A response of 16 KB on a connection that stays.
    Page,
    /// A response of 100 KB on a connection of its own.
    NewFile,
    /// A megabyte to the task.
    Up,
    /// A megabyte from the task.
    Down,
}

impl Exchange {
    /// All of them, in the order of the table.
    pub const ALL: [Self; 6] =
        [Self::Kept, Self::New, Self::Page, Self::NewFile, Self::Up, Self::Down];
    /// The smallest and the largest.
    pub const BASIC: [Self; 4] = [Self::Kept, Self::New, Self::Up, Self::Down];

    pub fn name(self) -> &'static str {
        match self {
            Self::Kept => "kept connection",
            Self::New => "new connection",
            Self::Page => "16 KB response",
            Self::NewFile => "100 KB, new connection",
            Self::Up => "1 MB up",
            Self::Down => "1 MB down",
        }
    }

    /// Bytes to the task and from it.
    fn bytes(self) -> [usize; 2] {
        match self {
            Self::Kept | Self::New => [SHORT, SHORT],
            Self::Page => [SHORT, 16_000],
            Self::NewFile => [SHORT, 100_000],
            Self::Up => [LONG, SHORT],
            Self::Down => [SHORT, LONG],
        }
    }

    /// Exchanges of one round.
    fn count(self) -> usize {
        match self {
            Self::Kept => 900,
            Self::New => 250,
            // While its receive window grows, a client sends several times as many ACKs.
            Self::Page => 500,
            Self::NewFile => 30,
            Self::Up | Self::Down => 9,
        }
    }
}

/// Answers one client after the other. A question says how many bytes it has, and how many it
/// wants.
///
/// # Errors
/// The port is taken.
pub fn serve(port: u16) -> Result<()> {
    stay_on_one_core()?;
    let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, port))
        .with_context(|| format!("cannot listen on port {port}"))?;
    tune(&listener)?;
    let mut buffer = vec![0; LONG];
    loop {
        let (mut stream, _) = listener.accept()?;
        // A client that goes away ends its own connection only.
        while answer(&mut stream, &mut buffer).is_ok() {}
    }
}

fn answer(stream: &mut TcpStream, buffer: &mut [u8]) -> std::io::Result<()> {
    let mut question = [0; SHORT];
    stream.read_exact(&mut question)?;
    let [up, down] = [0, 4].map(|at| {
        let word = u32::from_be_bytes([0, 1, 2, 3].map(|byte| question[at + byte]));
        usize::try_from(word).map_or(LONG, |bytes| bytes.clamp(SHORT, LONG))
    });
    stream.read_exact(&mut buffer[SHORT..up])?;
    stream.write_all(&buffer[..down])
}

/// Microseconds of an exchange from a network namespace: one in ten is faster.
pub fn time(from: &Path, target: SocketAddr, exchange: Exchange) -> Result<f64> {
    let [up, down] = exchange.bytes();
    let mut question = vec![0; up];
    for (at, bytes) in [(0, up), (4, down)] {
        question[at..at + 4].copy_from_slice(&u32::try_from(bytes)?.to_be_bytes());
    }
    let mut reply = vec![0; down];
    netns::inside(from, || {
        stay_on_one_core()?;
        let mut kept = None;
        let mut times = Vec::with_capacity(exchange.count());
        for _ in 0..exchange.count() {
            let started = Instant::now();
            let mut stream = match kept.take() {
                Some(stream) => stream,
                None => connect(target, exchange)?,
            };
            ask(&mut stream, &question, &mut reply)?;
            if matches!(exchange, Exchange::New | Exchange::NewFile) {
                end(stream)?;
            } else {
                kept = Some(stream);
            }
            times.push(started.elapsed());
        }
        kept.map_or(Ok(()), end)?;
        times.sort_unstable();
        Ok(percentile(&times, FAST))
    })?
}

fn connect(target: SocketAddr, exchange: Exchange) -> Result<TcpStream> {
    let family = if target.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let stream =
        TcpStream::from(socket::socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?);
    tune(&stream)?;
    if exchange == Exchange::Page {
        // With an autotuned buffer, the window's rounding decides whether a response gets one ACK
        // or two. That is a tenth of its cost, and hits one way or another by a few bytes of size.
        socket::setsockopt(&stream, sockopt::RcvBuf, &PAGE_BUFFER)?;
    }
    let timeout = Some(Duration::from_secs(10));
    stream.set_read_timeout(timeout)?;
    // This one also limits `connect`.
    stream.set_write_timeout(timeout)?;
    socket::connect(stream.as_raw_fd(), &SockaddrStorage::from(target))
        .map_err(|errno| if errno == Errno::EINPROGRESS { Errno::ETIMEDOUT } else { errno })
        .with_context(|| format!("cannot connect to {target}"))?;
    Ok(stream)
}

/// Avoids BBR's pacing and Nagle's algorithm, whose waits would count as CPU time.
fn tune(socket: &impl AsFd) -> Result<()> {
    // The default stays where the kernel lacks CUBIC, or reserves it for root.
    let _ = socket::setsockopt(socket, sockopt::TcpCongestion, &"cubic".into());
    Ok(socket::setsockopt(socket, sockopt::TcpNoDelay, &true)?)
}

fn ask(stream: &mut TcpStream, question: &[u8], reply: &mut [u8]) -> Result<()> {
    stream.write_all(question)?;
    stream.read_exact(reply).context("the answer did not come whole")
}

/// Closes a connection and waits until the other end has, too.
fn end(mut stream: TcpStream) -> Result<()> {
    stream.shutdown(std::net::Shutdown::Write)?;
    ensure!(stream.read(&mut [0])? == 0, "more came than was asked for");
    Ok(())
}

/// Keeps the calling thread on the last core that it may use.
pub fn stay_on_one_core() -> Result<()> {
    let own = Pid::from_raw(0);
    let allowed = sched_getaffinity(own)?;
    let last = (0..CpuSet::count()).rev().find(|core| allowed.is_set(*core).unwrap_or(false));
    let mut one = CpuSet::new();
    one.set(last.context("no core is allowed")?)?;
    sched_setaffinity(own, &one).context("cannot stay on one core")
}

/// Microseconds of one kind of exchange in one round.
#[derive(Clone, Debug)]
pub struct Round {
    pub model: Model,
    pub exchange: Exchange,
    /// With a server on the client's own switch: what client, task and one switch cost.
    pub near: f64,
    /// By each way.
    pub ways: Vec<(Way, f64)>,
}

impl Round {
    fn of(&self, way: Way) -> Option<f64> {
        self.ways.iter().find(|(known, _)| *known == way).map(|(_, time)| *time)
    }

    /// How fast a way is, as a share of plain routing.
    pub fn share(&self, way: Way) -> Option<f64> {
        Some(self.of(Way::Direct)? / self.of(way)?)
    }

    /// What the two hosts on the way cost, as a multiple of what they cost plain routing.
    fn hosts(&self, way: Way) -> Option<f64> {
        Some((self.of(way)? - self.near) / (self.of(Way::Direct)? - self.near))
    }
}

/// One table for each NIC model.
pub fn table(rounds: &[Round]) -> String {
    let mut text = String::new();
    for model in Model::ALL {
        let taken = |exchange| {
            let is_it = move |r: &&Round| (r.model, r.exchange) == (model, exchange);
            rounds.iter().filter(is_it).collect::<Vec<_>>()
        };
        let Some(first) = rounds.iter().find(|round| round.model == model) else { continue };
        let ways: Vec<Way> = first.ways.iter().map(|(way, _)| *way).collect();
        let head: Vec<&str> =
            std::iter::once("").chain(ways.iter().map(|way| way.name())).collect();
        let mut table = Table::new(&head);
        for exchange in Exchange::ALL {
            let cells = ways.iter().map(|way| cell(&taken(exchange), *way));
            table.row(std::iter::once(exchange.name().to_owned()).chain(cells).collect());
        }
        // Of much data the ends send and merge more or less at once by the way it takes.
        for exchange in [Exchange::Kept, Exchange::New] {
            let cells = ways.iter().map(|way| {
                let costs = taken(exchange).iter().filter_map(|round| round.hosts(*way)).collect();
                quantile(costs, 50).map_or_else(|| "-".to_owned(), |cost| format!("{cost:.2}"))
            });
            let name = format!("{}, hosts' cost", exchange.name());
            table.row(std::iter::once(name).chain(cells).collect());
        }
        text += &format!(
            "\nExchanges on one core, {}: microseconds by plain routing, then shares of its speed (median \
             of the rounds, and their middle half)\n\n{}",
            model.title(),
            table.render()
        );
    }
    text
}

fn cell(rounds: &[&Round], way: Way) -> String {
    let times = rounds.iter().filter_map(|round| round.of(way)).collect();
    let shares: Vec<f64> = rounds.iter().filter_map(|round| round.share(way)).collect();
    match [25, 50, 75].map(|percent| quantile(shares.clone(), percent)) {
        [Some(low), Some(share), Some(high)] if way != Way::Direct => {
            format!("{share:.2} ({low:.2}-{high:.2})")
        }
        _ => quantile(times, 50).map_or_else(|| "-".to_owned(), |time| format!("{time:.1}")),
    }
}

/// Everything, each round kept.
pub fn json(rounds: &[Round]) -> serde_json::Value {
    let row = |round: &Round| {
        let ways = round.ways.iter().map(|(way, time)| (way.name().to_owned(), json!(time)));
        json!({
            "nics": round.model.name(),
            "exchange": round.exchange.name(),
            "near": round.near,
            "ways": ways.collect::<serde_json::Map<_, _>>(),
        })
    };
    rounds.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::thread;

    use super::*;

    #[test]
    fn a_server_reads_and_sends_as_many_bytes_as_a_question_says() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let target = listener.local_addr().unwrap();
        let server = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut buffer = vec![0; LONG];
            while answer(&mut stream, &mut buffer).is_ok() {}
        });
        let mut stream = connect(target, Exchange::Kept).unwrap();
        for [up, down] in Exchange::ALL.map(Exchange::bytes) {
            let mut question = vec![0; up];
            question[..4].copy_from_slice(&u32::try_from(up).unwrap().to_be_bytes());
            question[4..8].copy_from_slice(&u32::try_from(down).unwrap().to_be_bytes());
            ask(&mut stream, &question, &mut vec![0; down]).unwrap();
        }
        end(stream).unwrap();
        server.join().unwrap();
    }

    #[test]
    fn a_share_is_the_median_of_the_rounds_and_what_the_ends_cost_is_no_cost_of_the_hosts() {
        let round = |direct, shoal| Round {
            model: Model::Lab,
            exchange: Exchange::Kept,
            near: 10.0,
            ways: vec![(Way::Direct, direct), (Way::Shoal, shoal)],
        };
        let rounds = [round(20.0, 25.0), round(30.0, 40.0), round(20.0, 20.0)];
        assert_eq!(cell(&rounds.each_ref(), Way::Shoal), "0.80 (0.75-1.00)");
        assert_eq!(cell(&rounds.each_ref(), Way::Direct), "20.0");
        assert_eq!(rounds[0].hosts(Way::Shoal), Some(1.5));
    }
}
