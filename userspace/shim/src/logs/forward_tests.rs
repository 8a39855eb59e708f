//! A task's output on its way to receivers that come late, restart and stand still.

use std::io::{BufRead as _, BufReader, Read};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use nix::sys::time::{TimeVal, TimeValLike as _};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection, StreamOwned};
use shoal_api::LogStream;
use tempfile::TempDir;

use super::connection::Connection;
use super::files::Limits;
use super::{Address, Config, Protocol, Receiver, Syslog, SyslogFormat, Tls};
use crate::output::Output;

const TIMEOUT: Duration = Duration::from_secs(20);
const LOOPBACK: &str = "127.0.0.1";

struct Task {
    output: Output,
    _dir: TempDir,
}

impl Task {
    fn new(addresses: Vec<Address>) -> Self {
        let (format, hostname, tag) = (SyslogFormat::Unix, "n1".into(), "web".into());
        let protocol =
            Protocol::Syslog(Syslog { format, facility: 3, hostname, tag, counted: false });
        let config = Config {
            limits: Limits { max_bytes: 256 << 10, max_files: 100 },
            compress: true,
            receiver: Some(Receiver { addresses, protocol }),
            ..Config::default()
        };
        let dir = tempfile::tempdir().unwrap();
        Self { output: Output::open(dir.path(), config).unwrap(), _dir: dir }
    }

    fn say(&mut self, text: &str) {
        self.output.append(LogStream::Stdout, format!("{text}\n").as_bytes(), 1);
    }

    fn end(self) {
        self.output.close().unwrap().finish();
    }
}

/// Neither `accept` nor a read of the socket, or of one that it accepts, waits for ever.
fn bounded<S: std::os::fd::AsFd>(socket: S) -> S {
    let timeout = TimeVal::seconds(TIMEOUT.as_secs().try_into().unwrap());
    setsockopt(&socket, sockopt::ReceiveTimeout, &timeout).unwrap();
    socket
}

fn text(message: &str) -> String {
    message.split_once("]: ").unwrap().1.trim_end().to_owned()
}

fn texts(stream: impl Read, count: usize) -> Vec<String> {
    BufReader::new(stream).lines().take(count).map(|line| text(&line.unwrap())).collect()
}

fn datagram(receive: impl FnOnce(&mut [u8]) -> std::io::Result<usize>) -> String {
    let mut buffer = [0; 1_024];
    let length = receive(&mut buffer).unwrap();
    text(std::str::from_utf8(&buffer[..length]).unwrap())
}

fn listen() -> (TcpListener, u16) {
    let listener = bounded(TcpListener::bind((LOOPBACK, 0)).unwrap());
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

#[test]
fn a_receiver_that_comes_late_and_restarts_gets_every_line_once() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let mut task = Task::new(vec![Address::Unixgram(path.clone()), Address::Unix(path.clone())]);
    task.say("early\n");
    let first = bounded(UnixDatagram::bind(&path).unwrap());
    assert_eq!(datagram(|buffer| first.recv(buffer)), "early");
    drop(first);
    std::fs::remove_file(&path).unwrap();
    task.say("between");
    let second = bounded(UnixListener::bind(&path).unwrap());
    task.say("last");
    task.end();
    assert_eq!(texts(bounded(second.accept().unwrap().0), 9), ["between", "last"]);
}

#[test]
fn a_tcp_connection_that_the_receiver_closed_loses_no_line() {
    let (listener, port) = listen();
    let mut task = Task::new(vec![Address::Tcp("localhost".into(), port)]);
    for line in ["one", "two"] {
        task.say(line);
        assert_eq!(texts(listener.accept().unwrap().0, 1), [line]);
    }
}

#[test]
fn each_line_is_a_udp_datagram() {
    let socket = bounded(UdpSocket::bind((LOOPBACK, 0)).unwrap());
    let port = socket.local_addr().unwrap().port();
    let mut task = Task::new(vec![Address::Udp(LOOPBACK.into(), port)]);
    task.say("one\ntwo");
    assert_eq!([(); 2].map(|()| datagram(|buffer| socket.recv(buffer))), ["one", "two"]);
}

#[test]
fn a_receiver_that_stands_still_holds_up_no_task_and_misses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let listener = bounded(UnixListener::bind(&path).unwrap());
    let mut task = Task::new(vec![Address::Unix(path)]);
    // Many times what a socket holds, and several files.
    let lines: Vec<_> = (0..2_000).map(|number| format!("{number:01000}")).collect();
    lines.iter().for_each(|line| task.say(line));
    assert!(texts(bounded(listener.accept().unwrap().0), lines.len()) == lines);
}

#[test]
fn a_task_ends_without_a_receiver() {
    let dir = tempfile::tempdir().unwrap();
    let mut task = Task::new(vec![Address::Unixgram(dir.path().join("log"))]);
    task.say("unheard");
    let began = std::time::Instant::now();
    task.end();
    assert!(began.elapsed() < Duration::from_secs(8), "it waited for the whole time");
}

/// A certificate for the loopback that is its own authority, and its key.
fn certify(dir: &Path, name: &str) -> (std::path::PathBuf, std::path::PathBuf) {
    let (certificate, key) = (dir.join(format!("{name}.pem")), dir.join(format!("{name}.key")));
    let mut openssl = Command::new("openssl");
    openssl.args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]);
    openssl.args(["-nodes", "-subj", &format!("/CN={name}")]);
    openssl.args(["-addext", "subjectAltName=IP:127.0.0.1"]);
    openssl.args(["-addext", "basicConstraints=critical,CA:FALSE"]);
    let made = openssl.arg("-out").arg(&certificate).arg("-keyout").arg(&key).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    (certificate, key)
}

#[test]
fn a_tls_receiver_is_verified_and_shown_the_nodes_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let (server, client) = (certify(dir.path(), "server"), certify(dir.path(), "client"));
    let provider = super::tls::provider();
    let mut clients = RootCertStore::empty();
    clients.add(CertificateDer::from_pem_file(&client.0).unwrap()).unwrap();
    let clients = WebPkiClientVerifier::builder_with_provider(clients.into(), provider.clone());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(clients.build().unwrap())
        .with_single_cert(
            vec![CertificateDer::from_pem_file(&server.0).unwrap()],
            PrivateKeyDer::from_pem_file(&server.1).unwrap(),
        );
    let (config, (listener, port)) = (Arc::new(config.unwrap()), listen());
    let accept = || -> StreamOwned<_, TcpStream> {
        let session = ServerConnection::new(config.clone()).unwrap();
        StreamOwned::new(session, listener.accept().unwrap().0)
    };
    let address = |authority: &Path, skip_verify| {
        let (authorities, identity) = (Some(authority.into()), Some(client.clone()));
        vec![Address::Tls(LOOPBACK.into(), port, Tls { authorities, identity, skip_verify })]
    };
    std::thread::scope(|scope| {
        for trusting in [address(&server.0, false), address(&client.0, true)] {
            let heard = scope.spawn(|| texts(accept(), 9));
            let mut task = Task::new(trusting);
            task.say("one\ntwo");
            task.end();
            assert_eq!(heard.join().unwrap(), ["one", "two"]);
        }
        scope.spawn(|| accept().read(&mut [0]).unwrap_err());
        let error = Connection::open(&address(&client.0, false)).unwrap_err().to_string();
        assert!(error.contains("UnknownIssuer"), "{error}");
    });
}
