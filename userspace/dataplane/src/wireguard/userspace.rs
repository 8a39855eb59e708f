//! Starts `wireguard-go`, and configures it on its control socket. Calls block.
//!
//! The process detaches itself, and ends when its interface is deleted.

use std::fmt::Write as _;
use std::fs::{DirBuilder, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use hex::FromHex as _;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use rustix::process::{getpriority_process, setpriority_process};
use shoal_routing::encryption::Key;
use x25519_dalek::{X25519_BASEPOINT_BYTES, x25519};
use zeroize::Zeroizing;

use super::config::{Change, Held, HeldPeer, KEEPALIVE};

const PROGRAM: &str = "wireguard-go";
/// Where it puts its socket, whatever it is told.
const SOCKETS: &str = "/var/run/wireguard";
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn is_available() -> bool {
    command().arg("--version").output().is_ok_and(|output| output.status.success())
}

fn command() -> Command {
    let mut command = Command::new(PROGRAM);
    // With a log level it would keep the pipes, and with the other stay in the foreground.
    command.env_remove("LOG_LEVEL").env_remove("WG_PROCESS_FOREGROUND").stdin(Stdio::null());
    command
}

/// In a mount namespace of its own, so that its socket is in `dir`: daemons in different network
/// namespaces have the same names for their devices.
pub(super) fn create(dir: &Path, name: &str) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    std::fs::create_dir_all(SOCKETS)?;
    let start = || {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_SLAVE, None::<&str>)?;
        mount(Some(dir), SOCKETS, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
        outrank_daemon()?;
        command().arg(name).current_dir("/").process_group(0).output()
    };
    let output = std::thread::scope(|scope| scope.spawn(start).join());
    let output = output.map_err(|_| io::Error::other("its thread panicked"))??;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stdout);
    Err(io::Error::other(format!("{}: {}", output.status, said.trim())))
}

/// Gives this thread, and the process that it starts, three times the daemon's share of a CPU. The
/// process forwards the node's packets, which in the kernel would come before every thread. If it
/// waited while the daemon plans a large change, other nodes would take this one for lost.
fn outrank_daemon() -> io::Result<()> {
    let of_daemon = getpriority_process(None)?;
    // A daemon that was not allowed to raise its own priority cannot raise this one either.
    if of_daemon < 0 {
        setpriority_process(None, of_daemon - 5)?;
    }
    Ok(())
}

pub(super) fn get(dir: &Path, name: &str) -> io::Result<Option<Held>> {
    match call(dir, name, "get=1\n") {
        Ok(response) => Ok(Some(parse(&response))),
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ECONNREFUSED)) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

pub(super) fn set(dir: &Path, name: &str, change: &Change) -> io::Result<()> {
    let mut request = Zeroizing::new(String::from("set=1\n"));
    write(&mut request, change).expect("a string takes all that is written");
    call(dir, name, &request).map(drop)
}

fn write(out: &mut String, change: &Change) -> std::fmt::Result {
    if let Some((key, port)) = &change.identity {
        let key = Zeroizing::new(hex::encode(**key));
        writeln!(out, "replace_peers=true\nprivate_key={}\nlisten_port={port}", *key)?;
    }
    for key in &change.removed {
        writeln!(out, "public_key={}\nremove=true", hex::encode(key))?;
    }
    for peer in &change.put {
        writeln!(out, "public_key={}\nendpoint={}", hex::encode(peer.key), peer.endpoint)?;
        writeln!(out, "persistent_keepalive_interval={KEEPALIVE}")?;
        writeln!(out, "replace_allowed_ips=true\nallowed_ip={}/32", peer.address)?;
    }
    Ok(())
}

fn parse(response: &str) -> Held {
    let (mut held, mut peers) = (Held::default(), Vec::<(Key, HeldPeer)>::new());
    for (name, value) in response.lines().filter_map(|line| line.split_once('=')) {
        match (name, peers.last_mut().map(|(_, peer)| peer)) {
            ("private_key", _) => {
                let public = |key| x25519(key, X25519_BASEPOINT_BYTES);
                held.public_key = Key::from_hex(value).ok().map(public);
            }
            ("listen_port", _) => held.port = value.parse().unwrap_or_default(),
            ("public_key", _) => {
                peers.push((Key::from_hex(value).unwrap_or_default(), HeldPeer::default()));
            }
            ("endpoint", Some(peer)) => peer.endpoint = value.parse().ok(),
            ("allowed_ip", Some(peer)) => {
                let network = value.parse::<ipnetwork::Ipv4Network>();
                peer.allowed.extend(network.map(|it| (it.ip(), it.prefix())));
            }
            ("last_handshake_time_sec", Some(peer)) => {
                let seconds: u64 = value.parse().unwrap_or_default();
                peer.last_handshake_ns = seconds.saturating_mul(1_000_000_000);
            }
            _ => {}
        }
    }
    Held { peers: peers.into_iter().collect(), ..held }
}

/// Sends one request, and returns the response up to its error number.
fn call(dir: &Path, name: &str, request: &str) -> io::Result<Zeroizing<String>> {
    // A socket's path may have only 107 bytes.
    let dir = File::open(dir)?;
    let mut socket = UnixStream::connect(format!("/proc/self/fd/{}/{name}.sock", dir.as_raw_fd()))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    socket.write_all(request.as_bytes())?;
    socket.write_all(b"\n")?;
    let (mut socket, mut response) = (BufReader::new(socket), Zeroizing::new(String::new()));
    loop {
        let start = response.len();
        if socket.read_line(&mut response)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        match response[start..].strip_prefix("errno=").map(|it| it.trim().parse::<i32>()) {
            None => {}
            Some(Ok(0)) => return Ok(response),
            Some(errno) => {
                return Err(io::Error::from_raw_os_error(errno.map_or(libc::EPROTO, i32::abs)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The key pair is Alice's of RFC 7748.
    #[test]
    fn a_response_gives_the_public_key_and_each_peer_its_own_lines() {
        let (one, two) = ("01".repeat(32), "02".repeat(32));
        let held = parse(&format!(
            "private_key=77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a\n\
             listen_port=2377\npublic_key={one}\nendpoint=[fd88::2]:2377\n\
             last_handshake_time_sec=7\nallowed_ip=240.0.0.2/32\npublic_key={two}\nerrno=0\n"
        ));
        let public = "8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a";
        assert_eq!((held.public_key.map(hex::encode).as_deref(), held.port), (Some(public), 2377));
        let first = HeldPeer {
            allowed: vec![([240, 0, 0, 2].into(), 32)],
            endpoint: "[fd88::2]:2377".parse().ok(),
            last_handshake_ns: 7_000_000_000,
        };
        assert_eq!(held.peers, [([1; 32], first), ([2; 32], HeldPeer::default())].into());
    }
}
