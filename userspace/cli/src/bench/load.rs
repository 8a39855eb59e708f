//! The load generator of `shoal bench`: blocking sockets, a thread for each connection.
//!
//! It speaks only as much HTTP as `shoal responder` needs, so that the client costs little.

use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

/// After which a connect, read or write has failed.
const TIMEOUT: Duration = Duration::from_secs(5);
/// After a failure, so that a refusal does not become a flood.
const PAUSE: Duration = Duration::from_millis(10);
/// Concurrent bulk transfers.
const STREAMS: u32 = 4;
/// Bytes of one read or write of those.
const CHUNK: usize = 128 << 10;
/// Bytes of the longest header or short body that is read.
const SHORT_MAX: u64 = 4_096;

/// How hard and how long.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Of one measurement.
    pub duration: Duration,
    pub connections: u32,
}

/// One round on one path.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    /// A second, on open connections.
    pub requests: f64,
    /// A second, with one request each.
    pub connections: f64,
    /// Median and 99th percentile of a request on an otherwise idle path, in microseconds.
    pub latency: [f64; 2],
    /// Bits a second.
    pub download: f64,
    /// Bits a second.
    pub upload: f64,
    /// Requests and transfers that failed.
    pub failed: u64,
}

impl Load {
    /// How long a round takes at most, if the server responds at all.
    pub fn longest_round(self) -> Duration {
        5 * (self.duration + TIMEOUT)
    }

    /// Takes all five measurements.
    pub fn round(self, server: SocketAddr) -> Sample {
        let mut failed = 0;
        let mut rate = |threads, work: &(dyn Fn(Instant, &mut u64) -> io::Result<()> + Sync)| {
            let (rate, failures) = self.rate(threads, work);
            failed += failures;
            rate
        };
        let requests = rate(self.connections, &|end, done| {
            let mut connection = Connection::open(server)?;
            while Instant::now() < end {
                connection.get("keep-alive")?;
                *done += 1;
            }
            Ok(())
        });
        let connections = rate(self.connections, &|_, done| {
            let mut connection = Connection::open(server)?;
            connection.get("close")?;
            // The server closes first, so that this host does not run out of ports.
            connection.0.fill_buf()?;
            *done += 1;
            Ok(())
        });
        let download =
            8.0 * rate(STREAMS, &|end, done| Connection::open(server)?.download(end, done));
        let upload = 8.0 * rate(STREAMS, &|end, done| Connection::open(server)?.upload(end, done));
        let latency = self.latency(server).inspect_err(|_| failed += 1).unwrap_or_default();
        Sample { requests, connections, latency, download, upload, failed }
    }

    /// Repeats `work` on so many threads. Returns what it has counted a second, and its failures.
    fn rate(
        self,
        threads: u32,
        work: &(dyn Fn(Instant, &mut u64) -> io::Result<()> + Sync),
    ) -> (f64, u64) {
        let start = Instant::now();
        let end = start + self.duration;
        let one = || {
            let (mut done, mut failed) = (0, 0);
            loop {
                if work(end, &mut done).is_err() {
                    failed += 1;
                    thread::sleep(PAUSE);
                }
                if Instant::now() >= end {
                    // By its own time: a thread that waits for a retransmission slows no other.
                    return (float(done) / start.elapsed().as_secs_f64(), failed);
                }
            }
        };
        thread::scope(|scope| {
            let spawn = |_| thread::Builder::new().spawn_scoped(scope, one).ok();
            let all: Vec<_> = (0..threads).map(spawn).collect();
            let results =
                all.into_iter().map(|it| it.and_then(|it| it.join().ok()).unwrap_or((0.0, 1)));
            results.fold((0.0, 0), |(rate, failed), it| (rate + it.0, failed + it.1))
        })
    }

    fn latency(self, server: SocketAddr) -> io::Result<[f64; 2]> {
        let (mut connection, mut times) = (Connection::open(server)?, Vec::new());
        let end = Instant::now() + self.duration;
        while times.is_empty() || Instant::now() < end {
            let start = Instant::now();
            connection.get("keep-alive")?;
            times.push(start.elapsed());
        }
        times.sort_unstable();
        Ok([50, 99].map(|percent| times[times.len() * percent / 100].as_secs_f64() * 1e6))
    }
}

/// Succeeds if the server there has this name.
pub fn identify(server: SocketAddr, name: &str) -> io::Result<()> {
    let body = Connection::open(server)?.get("close")?;
    let response: serde_json::Value = serde_json::from_slice(&body)?;
    match response["task"].as_str() {
        Some(task) if task == name => Ok(()),
        _ => Err(io::Error::other("the port is in use by another server")),
    }
}

#[expect(clippy::cast_precision_loss, reason = "a measurement has fewer digits")]
fn float(count: u64) -> f64 {
    count as f64
}

struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(server: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::with_capacity(1_024, stream)))
    }

    fn send(&mut self, request: &str, header: &str) -> io::Result<()> {
        let head = format!("{request} HTTP/1.1\r\nHost: shoal\r\n{header}\r\n\r\n");
        self.0.get_mut().write_all(head.as_bytes())
    }

    /// Reads a response's head, and returns the length of its body.
    fn head(&mut self) -> io::Result<u64> {
        let (mut reader, mut head) = (self.0.by_ref().take(SHORT_MAX), String::new());
        while !head.ends_with("\r\n\r\n") {
            if reader.read_line(&mut head)? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let length =
            length.and_then(|it| it.parse().ok()).filter(|_| head.starts_with("HTTP/1.1 200"));
        length.ok_or_else(|| io::Error::other("the port is in use by another server"))
    }

    fn short_response(&mut self) -> io::Result<Vec<u8>> {
        let mut body = vec![0; usize::try_from(self.head()?.min(SHORT_MAX)).unwrap_or_default()];
        self.0.read_exact(&mut body)?;
        Ok(body)
    }

    fn get(&mut self, connection: &str) -> io::Result<Vec<u8>> {
        self.send("GET /", &format!("Connection: {connection}"))?;
        self.short_response()
    }

    fn download(mut self, end: Instant, bytes: &mut u64) -> io::Result<()> {
        self.send("GET /bytes/1000000000000000", "Connection: close")?;
        self.head()?;
        let mut chunk = vec![0; CHUNK];
        while Instant::now() < end {
            match self.0.read(&mut chunk)? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                read => *bytes += read as u64,
            }
        }
        Ok(())
    }

    /// Counts the bytes only when the server has them all: the socket's buffer takes megabytes.
    fn upload(mut self, end: Instant, bytes: &mut u64) -> io::Result<()> {
        self.send("POST /bytes", "Transfer-Encoding: chunked")?;
        let chunk = [format!("{CHUNK:x}\r\n").as_bytes(), &vec![0; CHUNK], b"\r\n"].concat();
        while Instant::now() < end {
            self.0.get_mut().write_all(&chunk)?;
        }
        self.0.get_mut().write_all(b"0\r\n\r\n")?;
        *bytes += serde_json::from_slice::<u64>(&self.short_response()?)?;
        Ok(())
    }
}
