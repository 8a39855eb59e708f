//! The program of the tasks of `web` and `edge`, and of the external backends.
//!
//! It responds to empty lines with its task's ID and version, and to a datagram with those and the
//! datagram. For the line `call`, it asks `web` by name instead, with the C library's resolver. For
//! `try ADDRESS`, it tells whether it can connect there. It never closes a connection while it
//! runs, so one that ends sooner was broken by the cluster.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::sync::mpsc;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{SigSet, Signal};
use socket2::SockRef;

/// Begins the response to a call that failed.
pub const FAILED: &str = "failed: ";
/// Follows it if the name was not resolved.
pub const NO_NAME: &str = "cannot resolve web";
/// The response to `try` if the connection was accepted.
pub const CONNECTED: &str = "connected";
const TRY_TIMEOUT: Duration = Duration::from_millis(200);
/// The variable that makes it take new connections one at a time, each in `SERVICE_TIME`.
pub const BUSY: &str = "BUSY";
const SERVICE_TIME: Duration = Duration::from_millis(4);
/// How far an external backend is behind with its datagrams.
const BACKLOG: Duration = Duration::from_secs(2);
/// For how long it serves its open connections after the stop signal.
const GRACE: Duration = Duration::from_secs(1);
/// Below the clients' timeout, so that they learn the cause.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);

/// Bytes of a large response.
const BULK: usize = 6_000;

/// The variable that makes it the external backends.
pub const EXTERNAL: &str = "EXTERNAL";
/// Its value if their connections begin with a PROXY header.
pub const PROXIED: &str = "proxied";
pub const EXTERNAL_PORTS: [u16; 2] = [9_001, 9_002];

/// In place of task and version, it names the host that has forwarded a connection, and its port.
fn serve_external(port: u16) -> Result<()> {
    let datagrams: &UdpSocket = Box::leak(UdpSocket::bind(("::", port))?.into());
    let (queue, queued) = mpsc::channel();
    spawn(move || {
        while let Ok((request, client)) = receive(datagrams) {
            let _ = queue.send((Instant::now() + BACKLOG, request, client));
        }
    });
    spawn(move || {
        for (due, request, client) in queued {
            sleep(due.saturating_duration_since(Instant::now()));
            let _ = datagrams.send_to(format!("external {port}\n{request}").as_bytes(), client);
        }
    });
    let listener = TcpListener::bind(("::", port))?;
    loop {
        let (stream, peer) = listener.accept()?;
        let host = peer.ip().to_string().pop().unwrap_or_default();
        spawn(move || {
            if std::env::var_os(EXTERNAL).is_some_and(|it| it == PROXIED) {
                skip_proxy_header(&stream)?;
            }
            respond(&stream, &format!("n{host} {port}\n"))
        });
    }
}

/// A connection without one is closed, which its client reports.
fn skip_proxy_header(mut stream: &TcpStream) -> io::Result<()> {
    let mut head = [0; 16];
    stream.read_exact(&mut head)?;
    if !head.starts_with(b"\r\n\r\n\0\r\nQUIT\n") {
        return Err(io::ErrorKind::InvalidData.into());
    }
    stream.read_exact(&mut vec![0; u16::from_be_bytes([head[14], head[15]]).into()])
}

fn receive(socket: &UdpSocket) -> io::Result<(String, SocketAddr)> {
    let mut buffer = [0; 64];
    let (length, client) = socket.recv_from(&mut buffer)?;
    Ok((String::from_utf8_lossy(&buffer[..length]).into_owned(), client))
}

pub fn serve() -> Result<()> {
    if std::env::var_os(EXTERNAL).is_some() {
        spawn(|| serve_external(EXTERNAL_PORTS[0]));
        return serve_external(EXTERNAL_PORTS[1]);
    }
    ensure!(std::env::var_os("CRASH").is_none(), "CRASH is set");
    let terminate = SigSet::from(Signal::SIGTERM);
    terminate.thread_block()?;
    let [task, version] = ["SHOAL_TASK_ID", "VERSION"].map(std::env::var);
    let identity: &str = format!("{} {}\n", task?, version?).leak();

    let datagrams = UdpSocket::bind("[::]:80")?;
    spawn(move || {
        while let Ok((request, client)) = receive(&datagrams) {
            let _ = datagrams.send_to(format!("{identity}{request}").as_bytes(), client);
        }
    });
    let listener = TcpListener::bind("[::]:80")?;
    let accepting = listener.try_clone()?;
    let service_time = std::env::var_os(BUSY).map_or(Duration::ZERO, |_| SERVICE_TIME);
    spawn(move || {
        while let Ok((stream, _)) = accepting.accept() {
            sleep(service_time);
            spawn(move || respond(&stream, identity));
        }
    });
    terminate.wait()?;
    // As nginx does: a connection that the cluster still sends here is refused.
    SockRef::from(&listener).shutdown(std::net::Shutdown::Both)?;
    sleep(GRACE);
    Ok(())
}

fn respond(mut stream: &TcpStream, identity: &str) -> io::Result<()> {
    for line in BufReader::new(stream).lines() {
        let response = match line?.as_str() {
            "call" => call().unwrap_or_else(|error| format!("{FAILED}{error:#}\n")),
            "" => identity.to_owned(),
            line => line.strip_prefix("try ").map_or_else(|| bulk(line), try_to_connect),
        };
        stream.write_all(response.as_bytes())?;
    }
    Ok(())
}

/// The response to any other line: enough segments to bypass the tunnel.
pub fn bulk(word: &str) -> String {
    word.repeat(BULK / word.len())
}

fn try_to_connect(address: &str) -> String {
    let connects = |address| TcpStream::connect_timeout(&address, TRY_TIMEOUT).is_ok();
    format!("{}\n", if address.parse().is_ok_and(connects) { CONNECTED } else { "denied" })
}

fn call() -> Result<String> {
    let address = "web:80".to_socket_addrs().context(NO_NAME)?.next().context(NO_NAME)?;
    let mut stream = TcpStream::connect_timeout(&address, CALL_TIMEOUT).context("calling web")?;
    stream.set_read_timeout(Some(CALL_TIMEOUT))?;
    stream.write_all(b"\n")?;
    let mut line = String::new();
    ensure!(BufReader::new(stream).read_line(&mut line)? > 0, "web closed the connection");
    Ok(line)
}
