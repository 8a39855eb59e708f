//! The HTTP/1.1 client of `shoal bench`, on a blocking socket, so that a request costs little.

use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// After which a connect, read or write has failed, and so has a response that has not ended.
pub const TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes of one read or write of a bulk transfer.
const CHUNK: usize = 128 << 10;
const READ_BUFFER: usize = 16 << 10;
/// Bytes of the longest head that is read, and of the part of a body that is kept.
const SHORT_MAX: usize = 32 << 10;
const HEADERS_MAX: usize = 100;

/// What is requested with GET.
#[derive(Clone, Debug)]
pub struct Resource {
    pub path: String,
    /// `None` stands for the server's address.
    pub host: Option<String>,
}

impl Resource {
    pub fn root() -> Self {
        Self { path: "/".to_owned(), host: None }
    }

    /// The text of a request.
    pub fn request(&self, server: SocketAddr, connection: &str) -> String {
        let (path, host) = (&self.path, self.host.clone().unwrap_or_else(|| server.to_string()));
        format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: {connection}\r\n\r\n")
    }
}

/// The head of a response.
#[derive(Clone, Copy, Debug)]
pub struct Head {
    pub status: u16,
    /// The server closes the connection after this response.
    pub closes: bool,
    body: Body,
}

impl Head {
    /// Fails if the status reports an error.
    pub fn success(self) -> io::Result<Self> {
        match self.status {
            ..400 => Ok(self),
            status => Err(io::Error::other(format!("the response has the status {status}"))),
        }
    }

    fn parse(bytes: &[u8]) -> io::Result<Option<Self>> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut response = httparse::Response::new(&mut headers);
        if response.parse(bytes).map_err(|_| not_http())?.is_partial() {
            return Ok(None);
        }
        let value = |name: &str| {
            let header = response.headers.iter().find(|it| it.name.eq_ignore_ascii_case(name))?;
            str::from_utf8(header.value).ok()
        };
        let has = |name, word: &str| {
            value(name)
                .is_some_and(|it| it.split(',').any(|it| it.trim().eq_ignore_ascii_case(word)))
        };
        let status = response.code.unwrap_or_default();
        let body = match (status, value("content-length")) {
            (..200 | 204 | 304, _) => Body::Length(0),
            _ if has("transfer-encoding", "chunked") => Body::Chunked,
            (_, Some(length)) => Body::Length(length.trim().parse().map_err(|_| not_http())?),
            (_, None) => Body::UntilClose,
        };
        let stays_open = match response.version {
            Some(0) => has("connection", "keep-alive"),
            _ => !has("connection", "close"),
        };
        Ok(Some(Self { status, closes: !stays_open || body == Body::UntilClose, body }))
    }
}

/// How the end of a body is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Body {
    Length(u64),
    Chunked,
    UntilClose,
}

pub struct Connection {
    stream: BufReader<TcpStream>,
    /// The lines that were read last.
    lines: Vec<u8>,
    /// The beginning of the last response's body.
    body: Vec<u8>,
}

impl Connection {
    pub fn open(server: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.set_nodelay(true)?;
        let stream = BufReader::with_capacity(READ_BUFFER, stream);
        Ok(Self { stream, lines: Vec::new(), body: Vec::new() })
    }

    /// Sends a request, and reads its whole response.
    pub fn exchange(&mut self, request: &str) -> io::Result<Head> {
        self.send(request.as_bytes())?;
        let deadline = Instant::now() + TIMEOUT;
        let head = self.head(deadline)?;
        self.body.clear();
        match head.body {
            Body::Length(length) => self.read_body(Some(length), deadline)?,
            Body::UntilClose => self.read_body(None, deadline)?,
            Body::Chunked => self.read_chunks(deadline)?,
        }
        Ok(head)
    }

    /// Lets the server close first, so that this host does not run out of ports.
    pub fn await_close(mut self) -> io::Result<()> {
        self.stream.fill_buf().map(drop)
    }

    /// Reads from `shoal responder` while `goes_on`, and returns the number of bytes.
    pub fn download(mut self, goes_on: impl Fn() -> bool) -> io::Result<u64> {
        self.send(b"GET /bytes/1000000000000000 HTTP/1.1\r\nHost: shoal\r\n\r\n")?;
        self.head(Instant::now() + TIMEOUT)?.success()?;
        let (mut chunk, mut bytes) = (vec![0; CHUNK], 0);
        while goes_on() {
            match self.stream.read(&mut chunk)? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                read => bytes += read as u64,
            }
        }
        Ok(bytes)
    }

    /// Writes to `shoal responder` while `goes_on`. The server counts the bytes, because the
    /// socket's buffer takes megabytes.
    pub fn upload(mut self, goes_on: impl Fn() -> bool) -> io::Result<u64> {
        self.send(b"POST /bytes HTTP/1.1\r\nHost: shoal\r\nTransfer-Encoding: chunked\r\n\r\n")?;
        let chunk = [format!("{CHUNK:x}\r\n").as_bytes(), &vec![0; CHUNK], b"\r\n"].concat();
        while goes_on() {
            self.send(&chunk)?;
        }
        self.exchange("0\r\n\r\n")?.success()?;
        Ok(serde_json::from_slice(&self.body)?)
    }

    /// The beginning of the last response's body.
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    /// Skips interim responses.
    fn head(&mut self, deadline: Instant) -> io::Result<Head> {
        self.lines.clear();
        loop {
            // The first line already tells whether the server speaks HTTP.
            let is_first = self.lines.is_empty();
            let is_last = self.read_line(deadline)?.trim_ascii().is_empty();
            if is_first || is_last {
                match Head::parse(&self.lines)? {
                    Some(Head { status: ..200, .. }) => self.lines.clear(),
                    Some(head) => return Ok(head),
                    None => {}
                }
            }
        }
    }

    /// Appends a line to `lines`, and returns it.
    fn read_line(&mut self, deadline: Instant) -> io::Result<&[u8]> {
        within(deadline)?;
        let start = self.lines.len();
        let mut limited = self.stream.by_ref().take((SHORT_MAX - start) as u64);
        match limited.read_until(b'\n', &mut self.lines)? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(&self.lines[start..]),
        }
    }

    /// Reads so many bytes, or else all until the server closes.
    fn read_body(&mut self, length: Option<u64>, deadline: Instant) -> io::Result<()> {
        let mut rest = self.stream.by_ref().take(length.unwrap_or(u64::MAX));
        while rest.limit() > 0 {
            within(deadline)?;
            let bytes = rest.fill_buf()?;
            let read = bytes.len();
            if read == 0 {
                return length.map_or(Ok(()), |_| Err(ErrorKind::UnexpectedEof.into()));
            }
            self.body.extend_from_slice(&bytes[..read.min(SHORT_MAX - self.body.len())]);
            rest.consume(read);
        }
        Ok(())
    }

    fn read_chunks(&mut self, deadline: Instant) -> io::Result<()> {
        loop {
            self.lines.clear();
            match httparse::parse_chunk_size(self.read_line(deadline)?) {
                Ok(httparse::Status::Complete((_, 0))) => break,
                Ok(httparse::Status::Complete((_, size))) => {
                    self.read_body(Some(size), deadline)?;
                }
                _ => return Err(not_http()),
            }
            self.read_line(deadline)?;
        }
        // An empty line ends the trailers.
        while !self.read_line(deadline)?.trim_ascii().is_empty() {}
        Ok(())
    }
}

fn within(deadline: Instant) -> io::Result<()> {
    if Instant::now() < deadline { Ok(()) } else { Err(ErrorKind::TimedOut.into()) }
}

fn not_http() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the response is not HTTP/1")
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, TcpListener};

    use super::*;

    /// Gives a server's whole output to a client, and returns what that makes of each response.
    fn responses(output: &str) -> (Vec<(u16, bool, String)>, ErrorKind) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = Connection::open(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        server.write_all(output.as_bytes()).unwrap();
        server.shutdown(Shutdown::Write).unwrap();
        let mut all = Vec::new();
        loop {
            match client.exchange("GET / HTTP/1.1\r\n\r\n") {
                Ok(it) => all.push((it.status, it.closes, client.body.escape_ascii().to_string())),
                Err(error) => return (all, error.kind()),
            }
        }
    }

    #[test]
    fn each_way_to_end_a_body_is_understood() {
        let (all, _) = responses(
            "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nab\
             HTTP/1.1 200 OK\r\ntransfer-encoding: Chunked\r\n\r\n1\r\nc\r\n2\r\nde\r\n0\r\nA: b\r\n\r\n\
             HTTP/1.1 204 No Content\r\n\r\n\
             HTTP/1.1 503 Busy\r\nContent-Length: 0\r\nConnection: Close\r\n\r\n\
             HTTP/1.0 200 OK\r\n\r\nrest",
        );
        let all: Vec<_> = all.iter().map(|it| (it.0, it.1, it.2.as_str())).collect();
        let open = [(200, false, "ab"), (200, false, "cde"), (204, false, "")];
        assert_eq!(all, [&open[..], &[(503, true, ""), (200, true, "rest")]].concat());
    }

    #[test]
    fn another_protocol_and_a_truncated_body_are_no_responses() {
        assert_eq!(responses("-ERR unknown command\r\n"), (vec![], ErrorKind::InvalidData));
        let truncated = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab";
        assert_eq!(responses(truncated), (vec![], ErrorKind::UnexpectedEof));
    }
}
