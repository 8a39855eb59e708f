//! Clients as programs have them: they keep a connection, and open another where one is lost.
//!
//! What is an error for their users is an error here; what every client of the kind mends by itself
//! is not.

use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};

/// How long a connection or an answer may take.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A program's way to a service: several addresses, of which it takes the next if one fails.
#[derive(Clone)]
pub struct Address {
    all: Vec<SocketAddr>,
    at: usize,
}

impl Address {
    /// * `first` - which of them is asked first.
    pub fn new(all: Vec<SocketAddr>, first: usize) -> Self {
        Self { all, at: first }
    }

    fn connect(&mut self) -> Result<BufReader<TcpStream>> {
        let address = self.all[self.at % self.all.len()];
        let stream = TcpStream::connect_timeout(&address, TIMEOUT);
        if stream.is_err() {
            self.at += 1;
        }
        let stream = stream.with_context(|| format!("no connection to {address}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(BufReader::new(stream))
    }
}

/// What a client does again and again.
pub trait Client: Send {
    /// Does one thing. After an error, the same thing is to be done again.
    fn act(&mut self) -> Result<()>;
}

/// Asks a web server.
pub struct Http {
    address: Address,
    /// Requests that it sends on one connection.
    kept: usize,
    connection: Option<BufReader<TcpStream>>,
    used: usize,
}

impl Http {
    pub fn new(address: Address, kept: usize) -> Self {
        Self { address, kept, connection: None, used: 0 }
    }

    /// `None` if a connection that was used before ended without a byte of an answer.
    fn ask(&mut self) -> Result<Option<()>> {
        let is_new = self.connection.is_none();
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.address.connect()?,
        };
        self.used = if is_new { 1 } else { self.used + 1 };
        let sent = connection.get_mut().write_all(b"GET / HTTP/1.1\r\nHost: lab\r\n\r\n");
        let first = sent.and_then(|()| connection.fill_buf().map(<[u8]>::len));
        match first {
            Ok(1..) => {}
            Ok(0) if !is_new => return Ok(None),
            Err(error) if !is_new && error.kind() != ErrorKind::WouldBlock => return Ok(None),
            other => bail!(
                "no answer on a {} connection: {other:?}",
                if is_new { "new" } else { "kept" }
            ),
        }
        let (mut length, mut is_last, mut line) = (0, false, String::new());
        connection.read_line(&mut line)?;
        ensure!(line.starts_with("HTTP/1.1 200 "), "{line:?}");
        while !line.trim().is_empty() {
            line.clear();
            connection.read_line(&mut line)?;
            let (name, value) = line.split_once(": ").unwrap_or_default();
            match name.to_ascii_lowercase().as_str() {
                "content-length" => length = value.trim().parse()?,
                "connection" => is_last = value.trim() == "close",
                _ => {}
            }
        }
        connection.read_exact(&mut vec![0; length]).context("the answer was cut off")?;
        self.connection = (!is_last && self.used < self.kept).then_some(connection);
        Ok(Some(()))
    }
}

impl Client for Http {
    fn act(&mut self) -> Result<()> {
        // A server may close a connection at the moment when the next request comes. All clients
        // ask again on a new one then (RFC 9112, section 9.3.1).
        if self.ask()?.is_none() {
            self.ask()?;
        }
        Ok(())
    }
}

/// Listens to a stream of events.
pub struct Events {
    address: Address,
    connection: Option<BufReader<TcpStream>>,
    /// What its server said last: how long ago it was told to stop.
    told: Duration,
    /// For how long the server must go on after that.
    grace: Duration,
    lost: Option<Instant>,
    /// Longest time without a stream.
    pub gap: Duration,
    /// Streams that ended before their server's time.
    pub early: Vec<Duration>,
}

impl Events {
    pub fn new(address: Address, grace: Duration) -> Self {
        let (told, gap) = (Duration::ZERO, Duration::ZERO);
        Self { address, connection: None, told, grace, lost: None, gap, early: Vec::new() }
    }

    fn next(&mut self) -> Result<Duration> {
        if self.connection.is_none() {
            let mut connection = self.address.connect()?;
            connection.get_mut().write_all(b"GET /events HTTP/1.1\r\nHost: lab\r\n\r\n")?;
            self.connection = Some(connection);
        }
        let connection = self.connection.as_mut().context("it was just made")?;
        loop {
            let mut line = String::new();
            ensure!(connection.read_line(&mut line)? > 0, "the stream ended");
            if let Some(told) = line.strip_prefix("data: ") {
                return Ok(Duration::from_millis(told.trim().parse()?));
            }
        }
    }
}

impl Client for Events {
    fn act(&mut self) -> Result<()> {
        match self.next() {
            Ok(told) => {
                self.told = told;
                let lost = self.lost.take().map_or(Duration::ZERO, |lost| lost.elapsed());
                self.gap = self.gap.max(lost);
                Ok(())
            }
            Err(error) => {
                let was_there = self.connection.take().is_some();
                if was_there && self.lost.is_none() {
                    self.lost = Some(Instant::now());
                    // Its last event may be some time old.
                    if self.told + Duration::from_secs(1) < self.grace {
                        self.early.push(self.told);
                    }
                }
                Err(error)
            }
        }
    }
}

/// Writes numbers to Redis, each until that is confirmed.
pub struct Redis {
    pub address: Address,
    pub id: usize,
    pub written: usize,
    pub connection: Option<BufReader<TcpStream>>,
}

impl Redis {
    /// Its answer to a command.
    pub fn ask(&mut self, command: &str) -> Result<String> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.address.connect()?,
        };
        connection.get_mut().write_all(format!("{command}\r\n").as_bytes())?;
        let mut line = String::new();
        ensure!(connection.read_line(&mut line)? > 0, "Redis closed the connection");
        ensure!(line.starts_with(':'), "Redis says {line:?}");
        self.connection = Some(connection);
        Ok(line[1..].trim().to_owned())
    }
}

impl Client for Redis {
    fn act(&mut self) -> Result<()> {
        self.ask(&format!("SADD client:{} {}", self.id, self.written))?;
        self.written += 1;
        Ok(())
    }
}

/// Counts in PostgreSQL, by transactions of two changes.
pub struct Postgres {
    pub address: Address,
    pub id: usize,
    pub written: usize,
    pub connection: Option<BufReader<TcpStream>>,
}

impl Postgres {
    /// The first column of what a query gives.
    pub fn ask(&mut self, query: &str) -> Result<Vec<String>> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let mut connection = self.address.connect()?;
                // The protocol's version 3.0, who, and where.
                let hello = b"\0\x03\0\0user\0postgres\0database\0postgres\0\0";
                send(&mut connection, b"", hello)?;
                answer(&mut connection)?;
                connection
            }
        };
        send(&mut connection, b"Q", format!("{query}\0").as_bytes())?;
        let rows = answer(&mut connection)?;
        self.connection = Some(connection);
        Ok(rows)
    }
}

fn send(connection: &mut BufReader<TcpStream>, kind: &[u8], body: &[u8]) -> Result<()> {
    let length = u32::try_from(body.len() + 4)?.to_be_bytes();
    Ok(connection.get_mut().write_all(&[kind, &length, body].concat())?)
}

/// Reads up to where the next query may come.
fn answer(connection: &mut BufReader<TcpStream>) -> Result<Vec<String>> {
    let mut rows = Vec::new();
    loop {
        let mut head = [0; 5];
        connection.read_exact(&mut head).context("the connection ended")?;
        let length = u32::from_be_bytes([head[1], head[2], head[3], head[4]]);
        let mut body = vec![0; usize::try_from(length)?.saturating_sub(4)];
        connection.read_exact(&mut body)?;
        match head[0] {
            b'Z' => return Ok(rows),
            b'E' => bail!("PostgreSQL says {:?}", String::from_utf8_lossy(&body)),
            // Behind the number of columns and the first one's length.
            b'D' => rows.push(String::from_utf8_lossy(body.get(6..).unwrap_or_default()).into()),
            _ => {}
        }
    }
}

impl Client for Postgres {
    fn act(&mut self) -> Result<()> {
        let (id, number) = (self.id, self.written);
        let query = format!(
            "INSERT INTO written VALUES ({id}, {number}); \
             UPDATE total SET count = count + 1 WHERE client = {id}"
        );
        match self.ask(&query) {
            // The answer to the first try was lost.
            Err(error) if error.to_string().contains("duplicate key") => {}
            other => drop(other?),
        }
        self.written += 1;
        Ok(())
    }
}
