//! Readiness: a task is ready when it listens on its published ports.
//!
//! A running task is in the rings of every node. Between the start of a server and its first
//! `listen` lie some milliseconds, or half a minute, in which the kernel would refuse its clients:
//! the task is not reported as running before. Nothing is sent to it; the kernel's socket tables
//! tell.
//!
//! A task behind Traefik publishes no port: [`proxied`] reads its ports from the service's labels.
//!
//! A port on which nobody listens in the end was most often mistyped, or its server listens on the
//! loopback alone: [`Missing`] says so, and what the task listens on instead.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::File;
use std::net::IpAddr;
use std::time::Duration;

use shoal_api::{PortConfig, Protocol};
use shoal_routing::NAME_SERVER;
use shoal_routing::proc_net::{TCP_LISTEN, UDP_OPEN, local_end};
use tokio::time::{Instant, sleep};

use crate::host::sock_diag::SockDiag;

/// How long a task may take until it listens on a published TCP port: servers in Java need a while.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(30);
/// A port on which the task does not listen by then may be meant for later, if it listens on
/// another one or if the port is one for datagrams.
const OTHER_PORTS_TIMEOUT: Duration = Duration::from_secs(5);
/// Between looks at the tables: at first a fraction of what a client's first packet takes.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The same for a task that runs without listening.
const LATE_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// After this time the tables are read though the number of sockets is the same, since one may have
/// taken another's place; and the same for a task that runs without listening.
const UNCHANGED_FOR: Duration = Duration::from_secs(3);
const LATE_UNCHANGED_FOR: Duration = Duration::from_secs(30);
/// Ports of the task that are named in place of the missing one.
const NAMED: usize = 5;

/// A published port on which nobody listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Missing {
    port: u32,
    /// Where the task listens for connections instead.
    others: BTreeSet<(IpAddr, u32)>,
    /// The server is up, but on none of its target ports.
    pub(crate) is_wrong_port: bool,
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { port, others, .. } = self;
        write!(f, "nothing in the task listens on its published port {port}/tcp")?;
        if others.iter().any(|(address, other)| address.is_loopback() && other == port) {
            return write!(f, ", only on loopback: bind to 0.0.0.0");
        }
        let others: Vec<_> =
            others.iter().map(|(_, port)| format!("{port}/tcp")).take(NAMED).collect();
        if others.is_empty() { Ok(()) } else { write!(f, ": it listens on {}", others.join(", ")) }
    }
}

/// The ports to which Traefik sends a service's traffic. In a cluster it needs a label for each.
pub(crate) fn proxied(labels: &BTreeMap<String, String>) -> Vec<PortConfig> {
    let port = |(key, value): (&String, &String)| {
        let key = key.to_ascii_lowercase();
        let ["traefik", "http" | "tcp", "services", _, "loadbalancer", "server", "port"] =
            key.split('.').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let port = value.parse::<u16>().ok().filter(|port| *port != 0)?;
        Some(PortConfig { target_port: port.into(), ..PortConfig::default() })
    };
    labels.iter().filter_map(port).collect()
}

/// Returns once the process listens on the target port of each of `ports`, or it has had its time:
/// with the first TCP port that is missing then.
pub(crate) async fn wait(pid: u32, ports: &[PortConfig]) -> Option<Missing> {
    let started = Instant::now();
    let mut period = POLL_INTERVAL;
    loop {
        let before = socket_counts(pid);
        let missing: Vec<_> = ports.iter().filter(|port| !listens(pid, port)).collect();
        if missing.is_empty() {
            return None;
        }
        let deadline = started + listen_timeout(ports, &missing);
        if Instant::now() >= deadline {
            let others = listeners(pid, Protocol::Tcp);
            let is_wrong_port = missing.len() == ports.len() && !others.is_empty();
            let port = missing.into_iter().find(is_tcp)?.target_port;
            return Some(Missing { port, others, is_wrong_port });
        }
        let until = deadline.min(Instant::now() + UNCHANGED_FOR);
        loop {
            sleep(period).await;
            period = (period * 5 / 4).min(POLL_INTERVAL * 40);
            if Instant::now() >= until || socket_counts(pid) != before {
                break;
            }
        }
    }
}

/// How many TCP and UDP sockets the process's network namespace has. This is cheaper to read than
/// a list of them.
fn socket_counts(pid: u32) -> Vec<String> {
    let text = read(pid, "sockstat") + &read(pid, "sockstat6");
    let counts = text.lines().filter_map(|line| line.split_once(": inuse ")?.1.split(' ').next());
    counts.map(str::to_owned).collect()
}

/// * `missing` - those of the published ports on which nobody listens.
fn listen_timeout(ports: &[PortConfig], missing: &[&PortConfig]) -> Duration {
    let of_tcp = ports.iter().filter(is_tcp).count();
    let is_silent = of_tcp > 0 && missing.iter().filter(|port| is_tcp(port)).count() == of_tcp;
    if is_silent { LISTEN_TIMEOUT } else { OTHER_PORTS_TIMEOUT }
}

fn is_tcp(port: &&PortConfig) -> bool {
    port.protocol() == Protocol::Tcp
}

/// Returns once a task that ran without it listens on all its TCP ports.
pub(crate) async fn later(pid: u32, ports: &[PortConfig]) {
    loop {
        let (before, until) = (socket_counts(pid), Instant::now() + LATE_UNCHANGED_FOR);
        if ports.iter().filter(is_tcp).all(|port| listens(pid, port)) {
            return;
        }
        sleep(LATE_POLL_INTERVAL).await;
        while Instant::now() < until && socket_counts(pid) == before {
            sleep(LATE_POLL_INTERVAL).await;
        }
    }
}

/// Whether a socket in the process's network namespace takes what comes to a port from others.
/// Where the tables cannot be read the process is gone: it must not be taken for one that serves,
/// and its end is told by whoever waits for that.
fn listens(pid: u32, port: &PortConfig) -> bool {
    // Of a range one is enough: a telephone server opens the others for its calls.
    let targets = port.target_port..port.target_port + port.ports();
    let is_open =
        |(address, other): (IpAddr, u32)| targets.contains(&other) && !address.is_loopback();
    open_sockets(pid, port.protocol()).into_iter().any(is_open)
}

/// The local ends of the sockets that take new clients.
fn open_sockets(pid: u32, protocol: Protocol) -> Vec<(IpAddr, u32)> {
    // For `/proc/net/tcp`, the kernel also walks the whole host's table of connections, which takes
    // milliseconds. It is read only without the rights or the module for socket diagnostics.
    if protocol == Protocol::Tcp
        && let Ok(netns) = File::open(format!("/proc/{pid}/ns/net"))
        && let Ok(found) = SockDiag::open(&netns.into()).and_then(|it| it.listeners())
    {
        return found.into_iter().map(|(port, address)| (address, port.into())).collect();
    }
    let (tables, state) = tables(protocol);
    tables.map(|table| read(pid, table)).iter().flat_map(|table| sockets(table, state)).collect()
}

fn tables(protocol: Protocol) -> ([&'static str; 2], &'static str) {
    match protocol {
        Protocol::Tcp => (["tcp", "tcp6"], TCP_LISTEN),
        Protocol::Udp => (["udp", "udp6"], UDP_OPEN),
    }
}

/// The addresses and ports on which the process's network namespace listens.
#[must_use]
pub fn listeners(pid: u32, protocol: Protocol) -> BTreeSet<(IpAddr, u32)> {
    let found = open_sockets(pid, protocol).into_iter();
    // The task's name server is the node's, not the task's.
    found.filter(|(address, _)| *address != IpAddr::from(NAME_SERVER)).collect()
}

/// Whether the task has a server, but only on Unix sockets or on loopback. The images of
/// PostgreSQL, MariaDB and MongoDB run such a server for their init scripts, and it passes their
/// usual checks.
pub(crate) fn listens_only_locally(pid: u32) -> bool {
    // The fourth column has the flags, of which only a listener has `__SO_ACCEPTCON`.
    let is_listener = |line: &str| line.split_whitespace().nth(3) == Some("00010000");
    let is_reachable = |found: &BTreeSet<(IpAddr, u32)>| found.iter().any(|it| !it.0.is_loopback());
    let tcp = listeners(pid, Protocol::Tcp);
    !is_reachable(&tcp)
        && (!tcp.is_empty() || read(pid, "unix").lines().any(is_listener))
        && !is_reachable(&listeners(pid, Protocol::Udp))
}

fn read(pid: u32, table: &str) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/net/{table}")).unwrap_or_default()
}

/// Local address and port of the sockets of a state in a table of `/proc/net`.
fn sockets<'a>(table: &'a str, state: &'a str) -> impl Iterator<Item = (IpAddr, u32)> + 'a {
    table.lines().filter_map(|line| local_end(line, state)).map(|(ip, port)| (ip, port.into()))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use tokio::time::timeout;

    use super::*;

    const TABLE: &str = "  sl  local_address rem_address   st tx_queue\n\
        0: 00000000:0050 00000000:0000 0A 00000000:00000000\n\
        1: 0100007F:1F90 0100007F:A0B2 01 00000000:00000000\n\
        2: 0100007F:1F91 00000000:0000 0A 00000000:00000000\n";

    fn tcp(port: u16) -> PortConfig {
        PortConfig { target_port: port.into(), ..PortConfig::default() }
    }

    fn udp(port: u16) -> PortConfig {
        PortConfig { protocol: Protocol::Udp.into(), ..tcp(port) }
    }

    /// A listener for all, and its port.
    fn server(address: &str) -> (TcpListener, u16) {
        let listener = TcpListener::bind(address).unwrap();
        let port = listener.local_addr().unwrap().port();
        (listener, port)
    }

    #[test]
    fn a_table_tells_what_listens_and_where() {
        let found: Vec<_> =
            sockets(TABLE, TCP_LISTEN).map(|(ip, port)| (ip.to_string(), port)).collect();
        assert_eq!(found, [("0.0.0.0".to_owned(), 80), ("127.0.0.1".to_owned(), 8081)]);
        assert_eq!(sockets("", TCP_LISTEN).count(), 0);
    }

    #[tokio::test]
    async fn a_process_that_listens_is_not_waited_for() {
        let (_listener, port) = server("0.0.0.0:0");
        let found = timeout(POLL_INTERVAL, wait(std::process::id(), &[tcp(port)])).await;
        assert_eq!(found.unwrap(), None);
    }

    #[tokio::test]
    async fn a_process_without_ports_is_not_waited_for() {
        assert_eq!(timeout(POLL_INTERVAL, wait(std::process::id(), &[])).await.unwrap(), None);
    }

    #[test]
    fn traefiks_labels_name_the_tcp_ports_of_a_task() {
        for (key, value, expected) in [
            ("traefik.http.services.web.loadbalancer.server.port", "80", vec![tcp(80)]),
            ("traefik.tcp.services.db.loadBalancer.server.port", "5432", vec![tcp(5432)]),
            ("traefik.udp.services.dns.loadbalancer.server.port", "53", vec![]),
            ("traefik.http.services.web.loadbalancer.server.port", "0", vec![]),
            ("traefik.http.services.web.loadbalancer.server.port", "http", vec![]),
            ("other.server.port", "80", vec![]),
        ] {
            assert_eq!(proxied(&[(key.into(), value.into())].into()), expected, "{key}={value}");
        }
    }

    #[test]
    fn a_process_that_is_gone_does_not_listen() {
        assert!(!listens(u32::MAX, &tcp(80)));
    }

    #[tokio::test]
    async fn listening_later_ends_the_wait() {
        let (listener, port) = server("0.0.0.0:0");
        let address = listener.local_addr().unwrap();
        drop(listener);
        let waiting = tokio::spawn(async move { wait(std::process::id(), &[tcp(port)]).await });
        tokio::task::yield_now().await;
        let _listener = TcpListener::bind(address).unwrap();
        assert_eq!(timeout(Duration::from_secs(2), waiting).await.unwrap().unwrap(), None);
    }

    #[test]
    fn a_slow_server_has_half_a_minute_and_one_that_serves_has_less() {
        for (ports, missing, expected) in [
            (vec![tcp(80)], vec![tcp(80)], LISTEN_TIMEOUT),
            (vec![tcp(80), udp(80)], vec![tcp(80), udp(80)], LISTEN_TIMEOUT),
            (vec![tcp(80), udp(80)], vec![udp(80)], OTHER_PORTS_TIMEOUT),
            (vec![tcp(80), tcp(81)], vec![tcp(81)], OTHER_PORTS_TIMEOUT),
            (vec![udp(80)], vec![udp(80)], OTHER_PORTS_TIMEOUT),
        ] {
            let missing: Vec<_> = missing.iter().collect();
            assert_eq!(listen_timeout(&ports, &missing), expected, "{ports:?} {missing:?}");
        }
    }

    #[tokio::test]
    async fn a_server_for_its_own_host_alone_listens_to_nobody() {
        let (_listener, port) = server("127.0.0.1:0");
        assert!(!listens(std::process::id(), &tcp(port)));
        let there = listeners(std::process::id(), Protocol::Tcp);
        assert!(there.contains(&(Ipv4Addr::LOCALHOST.into(), port.into())), "{there:?}");
    }

    #[test]
    fn what_is_missing_is_said_with_what_is_there() {
        let others =
            |of: &[(&str, u32)]| of.iter().map(|(ip, port)| (ip.parse().unwrap(), *port)).collect();
        for (found, said) in [
            (others(&[]), ""),
            (others(&[("0.0.0.0", 80), ("::1", 9000)]), ": it listens on 80/tcp, 9000/tcp"),
            (others(&[("127.0.0.1", 8080)]), ", only on loopback: bind to 0.0.0.0"),
        ] {
            let missing = Missing { is_wrong_port: false, port: 8080, others: found };
            let begin = "nothing in the task listens on its published port 8080/tcp";
            assert_eq!(missing.to_string(), format!("{begin}{said}"));
        }
    }

    #[test]
    fn a_server_on_a_unix_socket_or_on_loopback_is_only_local() {
        shoal_tests::needs_root!();
        let dir = tempfile::tempdir().unwrap();
        let check = || {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
            let is_local = || listens_only_locally(nix::unistd::gettid().as_raw().cast_unsigned());
            assert!(!is_local(), "a task without a server is not initialising");
            let unix = std::os::unix::net::UnixListener::bind(dir.path().join("s")).unwrap();
            assert!(is_local());
            drop(unix);
            let _loopback = server("127.0.0.1:0");
            assert!(is_local());
            let _public = server("0.0.0.0:0");
            assert!(!is_local());
        };
        std::thread::scope(|scope| scope.spawn(check).join().unwrap());
    }
}
