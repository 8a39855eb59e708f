//! Long connections from the client to a task, and the longest pause in each.
//!
//! Both ends are threads of this process, so a pause is timed where the data arrives. Every byte
//! is checked there, against a pattern that differs between connections.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};

use super::{CLIENT, Lab, netns, wait_for};

/// Where [`StreamServer`] listens.
pub const STREAM_PORT: u16 = 7000;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Who sends, and how much.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// The client, 2 MB a second.
    Upload,
    /// The server, as much.
    Download,
    /// The server, ten short messages a second.
    Events,
}

/// The server's end.
#[derive(Debug)]
pub struct StreamServer(Receiver<TcpStream>);

/// One connection, which ends with this value.
#[derive(Debug)]
pub struct Stream {
    /// Who sends.
    pub direction: Direction,
    /// What the client connected to.
    pub target: SocketAddr,
    ends: [TcpStream; 2],
    arrivals: Arc<Mutex<Arrivals>>,
}

#[derive(Debug)]
struct Arrivals {
    last: Instant,
    longest_pause: Duration,
    failure: Option<io::Error>,
}

impl Direction {
    /// Every one.
    pub const ALL: [Self; 3] = [Self::Upload, Self::Download, Self::Events];

    /// Bytes of a message, and the time between two.
    fn pace(self) -> (usize, Duration) {
        match self {
            Self::Upload | Self::Download => (10_000, Duration::from_millis(5)),
            Self::Events => (20, Duration::from_millis(100)),
        }
    }
}

impl StreamServer {
    /// Listens in a network namespace until this process ends.
    ///
    /// # Errors
    /// The namespace is gone, or the port is taken.
    pub fn start(netns: &Path) -> Result<Self> {
        let listener = netns::inside(netns, || TcpListener::bind(("::", STREAM_PORT)))??;
        let (accepted, streams) = channel();
        // A probe or a forgotten connection sends no first byte.
        let greets = |mut stream: &TcpStream| {
            stream.set_read_timeout(Some(CONNECT_TIMEOUT)).is_ok()
                && stream.read_exact(&mut [0]).is_ok()
                && stream.set_read_timeout(None).is_ok()
        };
        spawn(move || {
            let mut streams = listener.incoming().flatten().filter(|stream| greets(stream));
            streams.try_for_each(|stream| accepted.send(stream))
        });
        Ok(Self(streams))
    }

    /// Opens a stream in each direction, at an address that leads to this server.
    ///
    /// # Errors
    /// A connection fails.
    pub fn open(&self, lab: &Lab, target: SocketAddr) -> Result<Vec<Stream>> {
        let open = |direction| {
            let connect = || TcpStream::connect_timeout(&target, CONNECT_TIMEOUT);
            let mut client = lab.inside(CLIENT, connect)?.with_context(|| target.to_string())?;
            client.write_all(&[0])?;
            let server = self.0.recv_timeout(CONNECT_TIMEOUT).context("it arrived elsewhere")?;
            let ends =
                if direction == Direction::Upload { [client, server] } else { [server, client] };
            Stream::start(direction, target, ends)
        };
        Direction::ALL.into_iter().map(open).collect()
    }
}

impl Stream {
    fn start(direction: Direction, target: SocketAddr, ends: [TcpStream; 2]) -> Result<Self> {
        let arrivals =
            Arrivals { last: Instant::now(), longest_pause: Duration::ZERO, failure: None };
        let arrivals = Arc::new(Mutex::new(arrivals));
        let (sender, receiver) = (ends[0].try_clone()?, ends[1].try_clone()?);
        sender.set_nodelay(true)?;
        let [of_sender, of_receiver] = [(); 2].map(|()| Arc::clone(&arrivals));
        let seed = sender.local_addr()?.port() ^ receiver.local_addr()?.port();
        spawn(move || {
            let failure = send(sender, direction, Pattern::new(seed));
            locked(&of_sender).failure.get_or_insert(failure);
        });
        spawn(move || {
            let failure = receive(receiver, &of_receiver, Pattern::new(seed));
            locked(&of_receiver).failure.get_or_insert(failure);
        });
        Ok(Self { direction, target, ends, arrivals })
    }

    /// Waits until data arrives, and gives the longest pause since the last call.
    ///
    /// # Errors
    /// The connection has failed, or stays silent for `deadline`.
    pub fn longest_pause(&self, deadline: Duration) -> Result<Duration> {
        let (asked, what) = (Instant::now(), format!("{:?} by {}", self.direction, self.target));
        wait_for(&what, deadline, || {
            let arrivals = locked(&self.arrivals);
            ensure!(arrivals.last > asked || arrivals.failure.is_some(), "nothing arrives");
            Ok(())
        })?;
        let mut arrivals = locked(&self.arrivals);
        if let Some(failure) = &arrivals.failure {
            bail!("{what}: {failure}");
        }
        Ok(std::mem::take(&mut arrivals.longest_pause))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        for end in &self.ends {
            // It may have been reset.
            let _ = end.shutdown(Shutdown::Both);
        }
    }
}

/// Pseudo-random bytes that repeat after [`Self::PERIOD`].
struct Pattern {
    twice: Vec<u8>,
    at: usize,
}

impl Pattern {
    /// A prime above the size of a read.
    const PERIOD: usize = 65_537;

    fn new(seed: u16) -> Self {
        let next = |it: &u32| Some(it.wrapping_mul(1_664_525).wrapping_add(1_013_904_223));
        let words = std::iter::successors(Some(seed.into()), next).take(Self::PERIOD);
        Self { twice: words.map(|it| it.to_be_bytes()[0]).collect::<Vec<_>>().repeat(2), at: 0 }
    }

    fn take(&mut self, bytes: usize) -> &[u8] {
        let start = self.at;
        self.at = (start + bytes) % Self::PERIOD;
        &self.twice[start..start + bytes]
    }
}

fn send(mut sender: TcpStream, direction: Direction, mut pattern: Pattern) -> io::Error {
    let (bytes, period) = direction.pace();
    loop {
        if let Err(error) = sender.write_all(pattern.take(bytes)) {
            return error;
        }
        sleep(period);
    }
}

fn receive(mut receiver: TcpStream, arrivals: &Mutex<Arrivals>, mut pattern: Pattern) -> io::Error {
    let mut buffer = vec![0; 1 << 16];
    loop {
        match receiver.read(&mut buffer) {
            Ok(0) => return io::ErrorKind::UnexpectedEof.into(),
            Err(error) => return error,
            Ok(bytes) if buffer[..bytes] != *pattern.take(bytes) => {
                return io::Error::other("other bytes arrived than were sent");
            }
            Ok(_) => {}
        }
        let mut arrivals = locked(arrivals);
        arrivals.longest_pause = arrivals.longest_pause.max(arrivals.last.elapsed());
        arrivals.last = Instant::now();
    }
}

fn locked(arrivals: &Mutex<Arrivals>) -> MutexGuard<'_, Arrivals> {
    arrivals.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Lab {
    /// Creates a service with one task, and runs a [`StreamServer`] in it.
    ///
    /// * `flags` - of `service create`; they publish [`STREAM_PORT`].
    ///
    /// # Errors
    /// The service is refused, or its task does not start.
    pub fn stream_service(&self, flags: &[&str]) -> Result<StreamServer> {
        let create = ["service", "create", "--detach", "--name", "streams"];
        self.shoal("n1", &[&create[..], flags, &[self.image_of_tools(), "sleep", "1d"]].concat())?;
        let task = wait_for("the task of streams", Duration::from_secs(30), || {
            self.tasks().into_iter().find(|task| task.name == "streams.1").context("there is none")
        })?;
        StreamServer::start(&task.netns())
    }
}
