//! The program of the tasks of `web` and `edge`, and of the external backends.
//!
//! It responds to empty lines and datagrams with its task's ID and version. For the line `call`, it
//! asks `web` by name instead, with the C library's resolver. It never closes a connection while it
//! runs, so one that ends sooner was broken by the cluster.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::thread::{sleep, spawn};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{SigSet, Signal};
use socket2::SockRef;

/// Begins the response to a call that failed.
pub const FAILED: &str = "failed: ";
/// Follows it if the name was not resolved.
pub const NO_NAME: &str = "cannot resolve web";
/// For how long it serves its open connections after the stop signal.
const GRACE: Duration = Duration::from_secs(1);
/// Below the clients' timeout, so that they learn the cause.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);

/// Bytes of a large response.
const BULK: usize = 6_000;

/// The variable that makes it the external backends, and their ports.
pub const EXTERNAL: &str = "EXTERNAL";
pub const EXTERNAL_PORTS: [u16; 2] = [9_001, 9_002];

/// In place of task and version, it names the host that has forwarded a connection, and its port.
fn serve_external(port: u16) -> Result<()> {
    let listener = TcpListener::bind(("::", port))?;
    loop {
        let (stream, peer) = listener.accept()?;
        let host = peer.ip().to_string().pop().unwrap_or_default();
        spawn(move || respond(&stream, &format!("n{host} {port}\n")));
    }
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
        while let Ok((_, client)) = datagrams.recv_from(&mut [0; 16]) {
            let _ = datagrams.send_to(identity.as_bytes(), client);
        }
    });
    let listener = TcpListener::bind("[::]:80")?;
    let accepting = listener.try_clone()?;
    spawn(move || {
        while let Ok((stream, _)) = accepting.accept() {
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
            word => bulk(word),
        };
        stream.write_all(response.as_bytes())?;
    }
    Ok(())
}

/// The response to any other line: enough segments to bypass the tunnel.
pub fn bulk(word: &str) -> String {
    word.repeat(BULK / word.len())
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
