//! Calls `web` on the overlay network from inside the tasks of `guest` and `stranger`, and records
//! each call that gets through. It judges nothing.
//!
//! No socket blocks, so one thread serves all tasks. Each round reads what the last one has asked.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::ops::Range;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::ifaddrs::getifaddrs;
use shoal_tests::lab::tasks::Task;
use shoal_tests::lab::wait::poll;
use socket2::{Domain, Socket, Type};

use crate::cluster::Cluster;
use crate::plan::{Caller, Host, value};

const PORT: u16 = 80;
const PACE: Duration = Duration::from_millis(200);
/// A connection is given up after one retransmission of its SYN.
const TIMEOUT: Duration = Duration::from_secs(2);
/// For the guest to get through in a settled cluster.
const DEADLINE: Duration = Duration::from_secs(30);
/// Connections of a task that stay open, so that a change of the rules has some to end.
const KEPT: usize = 2;
/// Addresses are given out in rising order. So many of the next ones get datagrams too, so that a
/// new task is called from its first moment.
const AHEAD: u8 = 3;

/// How a call is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Way {
    pub is_tcp: bool,
    pub is_virtual: bool,
}

/// A call that has reached a task of `web`.
#[derive(Clone, Debug)]
pub struct Passage {
    pub caller: Caller,
    pub way: Way,
    pub address: IpAddr,
    /// The host of that task. A handshake with the virtual IP does not tell it.
    pub host: Option<Host>,
    /// From before the request was sent until after the response had arrived.
    pub time: Range<Instant>,
}

pub struct Callers {
    virtual_ips: Vec<IpAddr>,
    /// By task ID, the addresses of the running tasks on the network.
    addresses: BTreeMap<String, Vec<IpAddr>>,
    /// By task ID, the host of every task that `web` has had.
    servers: BTreeMap<String, Host>,
    /// By task ID.
    probes: BTreeMap<String, Probe>,
    /// The last byte of the highest IPv4 address that a task has had.
    highest: u8,
    turn: usize,
    /// Datagrams hold the microseconds since then.
    epoch: Instant,
}

/// The sockets in one task.
struct Probe {
    caller: Caller,
    datagrams: UdpSocket,
    connections: Vec<Connection>,
}

struct Connection {
    stream: TcpStream,
    address: IpAddr,
    asked: Instant,
    is_established: bool,
}

/// A response from any service. Without a task's ID, it is a handshake.
struct Response {
    is_tcp: bool,
    address: IpAddr,
    task: Option<String>,
    asked: Instant,
}

impl std::fmt::Display for Way {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let protocol = if self.is_tcp { "TCP" } else { "UDP" };
        let target = if self.is_virtual { "the virtual IP" } else { "a task's address" };
        write!(f, "{protocol} to {target}")
    }
}

impl Callers {
    /// Returns once the guest gets through, with the calls that have passed until then.
    pub fn new(cluster: &Cluster) -> Result<(Self, Vec<Passage>)> {
        let resolve = || {
            let guest = cluster.process(Caller::Guest)?;
            let text = cluster.lab.run_in(&guest, &["getent", "ahosts", "web"])?;
            let lines = text.lines().filter(|line| line.contains("STREAM"));
            lines.map(|line| Ok(line.split(' ').next().unwrap_or_default().parse()?)).collect()
        };
        let mut callers = Self {
            virtual_ips: poll("the addresses of web", DEADLINE, PACE, resolve)?,
            addresses: BTreeMap::new(),
            servers: BTreeMap::new(),
            probes: BTreeMap::new(),
            highest: 0,
            turn: 0,
            epoch: Instant::now(),
        };
        let mut passages = Vec::new();
        callers.verify(cluster, Instant::now(), &mut passages)?;
        Ok((callers, passages))
    }

    /// Keeps calling during `work`.
    pub fn during<T>(
        &mut self,
        cluster: &Cluster,
        passages: &mut Vec<Passage>,
        work: impl FnOnce() -> T,
    ) -> T {
        let (working, done) = mpsc::channel::<()>();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                passages.extend(self.round(cluster));
                while done.recv_timeout(PACE) == Err(RecvTimeoutError::Timeout) {
                    passages.extend(self.round(cluster));
                }
            });
            let outcome = work();
            drop(working);
            outcome
        })
    }

    /// Calls until every host has a stranger, and the guest has got through in every way after
    /// `since`. Without that, the stranger's failures would prove nothing.
    pub fn verify(
        &mut self,
        cluster: &Cluster,
        since: Instant,
        passages: &mut Vec<Passage>,
    ) -> Result<()> {
        let began = Instant::now();
        loop {
            match self.is_working(since, passages) {
                Err(_) if began.elapsed() < DEADLINE => std::thread::sleep(PACE),
                outcome => return outcome,
            }
            passages.extend(self.round(cluster));
        }
    }

    fn is_working(&self, since: Instant, passages: &[Passage]) -> Result<()> {
        let strangers = self.probes.values().filter(|it| it.caller == Caller::Stranger).count();
        ensure!(strangers == Host::ALL.len(), "{strangers} tasks of stranger run");
        for (is_tcp, is_virtual) in [(true, true), (true, false), (false, true), (false, false)] {
            let way = Way { is_tcp, is_virtual };
            let is_it =
                |it: &Passage| (it.caller, it.way) == (Caller::Guest, way) && it.time.start > since;
            ensure!(passages.iter().any(is_it), "guest is allowed, and gets no response by {way}");
        }
        Ok(())
    }

    fn round(&mut self, cluster: &Cluster) -> Vec<Passage> {
        let tasks = cluster.lab.tasks();
        self.follow(&tasks);
        let of_web = self.addresses.iter().filter(|(id, _)| self.servers.contains_key(*id));
        let of_web = Vec::from_iter(of_web.flat_map(|(_, addresses)| addresses).copied());
        let next = self.virtual_ips.iter().filter_map(|ip| match ip {
            IpAddr::V4(ip) => Some(ip.octets()),
            IpAddr::V6(_) => None,
        });
        let last_bytes = self.highest.saturating_add(1)..=self.highest.saturating_add(AHEAD);
        let next = next.flat_map(|[a, b, c, _]| last_bytes.clone().map(move |d| [a, b, c, d]));
        let all = [self.virtual_ips.clone(), of_web.clone(), next.map(IpAddr::from).collect()];
        let all = all.concat();

        self.turn += 1;
        let mut passages = Vec::new();
        for (turn, task) in (self.turn..).zip(&tasks) {
            let Some(probe) = self.probes.get_mut(&task.id) else { continue };
            for Response { is_tcp, address, task, asked } in probe.receive(self.epoch) {
                let way = Way { is_tcp, is_virtual: self.virtual_ips.contains(&address) };
                let host = task.and_then(|id| self.servers.get(&id)).copied();
                // Another address may have gone to a task of `edge`, which is open.
                if way.is_virtual || host.is_some() {
                    let time = asked..Instant::now();
                    passages.push(Passage { caller: probe.caller, way, address, host, time });
                }
            }
            probe.send(&all, self.epoch);
            let targets = if turn.is_multiple_of(2) { &self.virtual_ips } else { &of_web };
            if let Some(&address) = targets.get(turn / 2 % targets.len().max(1)) {
                // The task may have just ended.
                probe.connections.extend(task.inside(|| Connection::open(address)));
            }
        }
        passages
    }

    /// Forgets the tasks that have ended, and looks into the new ones.
    fn follow(&mut self, tasks: &[Task]) {
        let runs = |id: &String| tasks.iter().any(|task| task.id == *id);
        self.addresses.retain(|id, _| runs(id));
        self.probes.retain(|id, _| runs(id));
        for task in tasks {
            let service = task.name.split('.').next().unwrap_or_default();
            if let ("web", Ok(host)) = (service, value(&task.host)) {
                self.servers.insert(task.id.clone(), host);
            }
            if service == "db" || self.addresses.contains_key(&task.id) {
                continue;
            }
            // If the task has just ended, the next round will not find it.
            let _ = self.adopt(task, value(service).ok());
        }
    }

    fn adopt(&mut self, task: &Task, caller: Option<Caller>) -> Result<()> {
        let mut addresses = task.inside(own_addresses)?;
        addresses.retain(|own| self.virtual_ips.iter().any(|it| is_same_subnet(*it, *own)));
        let last_byte = addresses.iter().find_map(|it| match it {
            IpAddr::V4(ip) => Some(ip.octets()[3]),
            IpAddr::V6(_) => None,
        });
        self.highest = self.highest.max(last_byte.context("it has no address on the network")?);
        if let Some(caller) = caller {
            let datagrams = task.inside(|| Ok(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?))?;
            datagrams.set_nonblocking(true)?;
            let probe = Probe { caller, datagrams, connections: Vec::new() };
            self.probes.insert(task.id.clone(), probe);
        }
        self.addresses.insert(task.id.clone(), addresses);
        Ok(())
    }
}

impl Probe {
    fn send(&self, addresses: &[IpAddr], epoch: Instant) {
        let request = epoch.elapsed().as_micros().to_string();
        for address in addresses {
            // It fails while the task's interface is being removed.
            let _ = self.datagrams.send_to(request.as_bytes(), (*address, PORT));
        }
    }

    /// Reads all responses, and asks again on the connections that stay.
    fn receive(&mut self, epoch: Instant) -> Vec<Response> {
        let (mut responses, mut buffer) = (Vec::new(), [0; 128]);
        while let Ok((length, server)) = self.datagrams.recv_from(&mut buffer) {
            let text = String::from_utf8_lossy(&buffer[..length]);
            let sent = text.lines().nth(1).and_then(|it| it.parse().ok());
            responses.extend(sent.map(|micros| Response {
                is_tcp: false,
                address: server.ip().to_canonical(),
                task: task_of(&text),
                asked: epoch + Duration::from_micros(micros),
            }));
        }
        let mut older = 0;
        self.connections.retain_mut(|connection| {
            let stays = connection.advance(older < KEPT, &mut responses);
            older += usize::from(stays && connection.is_established);
            stays
        });
        responses
    }
}

impl Connection {
    fn open(address: IpAddr) -> Result<Self> {
        let (server, asked) = (SocketAddr::new(address, PORT), Instant::now());
        let socket = Socket::new(Domain::for_address(server), Type::STREAM.nonblocking(), None)?;
        // A socket that lingers would keep the network namespace of an ended task.
        socket.set_linger(Some(Duration::ZERO))?;
        // The next round learns the outcome.
        let _ = socket.connect(&server.into());
        Ok(Self { stream: socket.into(), address, asked, is_established: false })
    }

    /// Returns whether the connection stays.
    fn advance(&mut self, is_kept: bool, responses: &mut Vec<Response>) -> bool {
        let mut buffer = [0; 128];
        let task = match self.stream.read(&mut buffer) {
            Ok(length @ 1..) => task_of(&String::from_utf8_lossy(&buffer[..length])),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                if self.is_established || self.stream.peer_addr().is_err() {
                    return self.asked.elapsed() < TIMEOUT;
                }
                None
            }
            _ => return false,
        };
        responses.push(Response { is_tcp: true, address: self.address, task, asked: self.asked });
        let asks = is_kept || !self.is_established;
        (self.asked, self.is_established) = (Instant::now(), true);
        asks && self.stream.write_all(b"\n").is_ok()
    }
}

fn task_of(response: &str) -> Option<String> {
    response.split_once(' ').map(|(task, _)| task.to_owned())
}

/// Those of the calling thread's network namespace.
fn own_addresses() -> Result<Vec<IpAddr>> {
    let addresses = getifaddrs()?.filter_map(|it| it.address).filter_map(|it| {
        let v4 = it.as_sockaddr_in().map(|it| IpAddr::V4(it.ip()));
        v4.or_else(|| it.as_sockaddr_in6().map(|it| IpAddr::V6(it.ip())))
    });
    Ok(addresses.collect())
}

/// A network has a /24 and a /64 by default.
fn is_same_subnet(one: IpAddr, other: IpAddr) -> bool {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => one.octets()[..3] == other.octets()[..3],
        (IpAddr::V6(one), IpAddr::V6(other)) => one.octets()[..8] == other.octets()[..8],
        _ => false,
    }
}
