//! Watches each target port of an external backend, apart from the one that its check covers.
//!
//! A TCP port gets SYN probes. A UDP port gets nothing until a client's datagram has caused an ICMP
//! error, and then empty datagrams until the errors stop. It also gets them while the server fails
//! on another node, or else the clients would have to find the fault through each node in turn, and
//! while it is compared with another server that lacks only that port. Ranges are not watched,
//! because servers open their ports on demand.
//!
//! A service has one ring for all its ports, so a server that lacks one port loses all its traffic.
//! [`ServerPorts`] decides when that is better than keeping it, by comparing the service's servers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use parking_lot::Mutex;
use shoal_api::external::Server;
use shoal_api::probe::Probe;
use shoal_api::{PortConfig, Protocol, ReadinessCheck, Task};
use shoal_routing::{Condition, LocalView};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::findings::Findings;
use super::probes::{Failure, FailureKind, Prober, Streak, UdpProbe};
use crate::dataplane::{Forwarding, Routes};
use crate::usage::MeasuredTasks;

/// The most ports of each protocol that are probed at one server.
const PORTS_MAX: usize = 16;
/// Between two rounds, and the timeout of a probe, unless the check has its own.
const INTERVAL: Duration = Duration::from_millis(500);
/// A UDP port fails at its second error within this time, and passes after so long without one.
/// Hosts send one error a second at most, and a failed neighbour lookup causes one every three.
const QUIET_TIME: Duration = Duration::from_secs(5);

type Port = (Protocol, u16);

/// What this node knows of one server.
#[derive(Clone, Debug, Default)]
struct Standing {
    /// Whether it passes its check and is meant to get traffic.
    is_usable: bool,
    /// The number of its target ports.
    targets: usize,
    /// Its ports that fail, each with whether it has been open.
    failing: BTreeMap<Port, bool>,
    /// Its ports that pass their probes.
    passing: BTreeSet<Port>,
}

impl Standing {
    fn lacks_all(&self) -> bool {
        self.failing.len() >= self.targets
    }
}

/// What the monitors of this node's forwarders know of each other. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct ServerPorts {
    /// By service id and task id.
    standings: Arc<Mutex<BTreeMap<String, BTreeMap<String, Standing>>>>,
    /// It has the conditions of other nodes' forwarders.
    local_view: watch::Receiver<LocalView>,
}

impl ServerPorts {
    pub(crate) fn new(local_view: watch::Receiver<LocalView>) -> Self {
        Self { standings: Arc::default(), local_view }
    }

    fn fails_elsewhere(&self, route: &Forwarding) -> bool {
        let view = self.local_view.borrow();
        route.remote.iter().any(|it| view.backends.get(it) == Some(&Condition::NotReady))
    }

    /// Stores a server's standing, and returns a port for which it must lose its traffic.
    ///
    /// A port that has closed counts if another server has it. One that was never open counts only
    /// if half of the servers have it: else an extra port of a few would give them all traffic.
    fn judge(&self, (service_id, task_id): (&str, &str), own: &Standing) -> Option<Port> {
        let mut services = self.standings.lock();
        let servers = services.entry(service_id.to_owned()).or_default();
        servers.insert(task_id.to_owned(), own.clone());
        let usable = || servers.values().filter(|it| it.is_usable);
        let is_needed = |(port, was_open): &(&Port, &bool)| {
            let serving = usable().filter(|it| it.passing.contains(port)).count();
            own.lacks_all() || serving > 0 && (**was_open || serving * 2 >= usable().count())
        };
        own.failing.iter().find(is_needed).map(|(port, _)| *port)
    }

    /// The ports whose failure at another server counts only if this one has them.
    fn compared(&self, service_id: &str, task_id: &str) -> Vec<Port> {
        let services = self.standings.lock();
        let others = services.get(service_id).into_iter().flatten();
        let others = others.filter(|(id, it)| *id != task_id && it.is_usable && !it.lacks_all());
        others.flat_map(|(_, it)| it.failing.keys().copied()).collect()
    }

    fn forget(&self, service_id: &str, task_id: &str) {
        let mut services = self.standings.lock();
        services.get_mut(service_id).map(|servers| servers.remove(task_id));
        services.retain(|_, servers| !servers.is_empty());
    }
}

struct TcpPort {
    prober: Prober,
    streak: Streak,
    was_open: bool,
    failure: Option<Failure>,
}

impl TcpPort {
    async fn probe(&mut self, target: SocketAddr) {
        // Without a socket, nothing is known about the port.
        let Ok(outcome) = self.prober.attempt(target).await else { return };
        self.was_open |= outcome.is_ok();
        if self.streak.add(outcome.is_ok(), &self.prober.options) {
            self.failure = outcome.err();
        }
    }
}

/// A UDP port that is suspect.
struct UdpPort {
    probe: UdpProbe,
    suspected_at: Instant,
    /// The last error after the one that has made it suspect.
    last_error: Option<Instant>,
}

impl UdpPort {
    async fn probe(&mut self, has_new_error: bool) {
        self.last_error = match self.probe.ping(INTERVAL).await {
            Ok(true) => None,
            Ok(false) if !has_new_error => self.last_error.filter(|at| at.elapsed() < QUIET_TIME),
            _ => Some(Instant::now()),
        };
    }

    fn is_suspect(&self) -> bool {
        self.last_error.is_some() || self.suspected_at.elapsed() < QUIET_TIME
    }
}

/// The monitor of one forwarder.
pub(super) struct PortMonitor {
    service_id: String,
    task_id: String,
    server: Server,
    /// The timing of the TCP probes.
    options: ReadinessCheck,
    /// The port that the readiness check covers.
    checked: Option<Port>,
    siblings: ServerPorts,
    tcp: BTreeMap<u16, TcpPort>,
    udp: BTreeMap<u16, UdpPort>,
}

impl PortMonitor {
    pub(super) fn new(task: &Task, server: Server, siblings: ServerPorts) -> Self {
        let nanos = u64::try_from(INTERVAL.as_nanos()).expect("it is short");
        let usual = || ReadinessCheck { interval_ns: nanos, timeout_ns: nanos, ..<_>::default() };
        let options = task.readiness().cloned().unwrap_or_else(usual);
        let probe = options.probe.parse::<Probe>().ok();
        Self {
            service_id: task.service_id.clone(),
            task_id: task.id.clone(),
            server,
            options,
            // A UDP check may see no error, because the clients' datagrams use up the host's rate.
            checked: probe
                .and_then(|it| Some((it.kind.protocol(), it.port?)))
                .filter(|it| it.0 == Protocol::Tcp),
            siblings,
            tcp: BTreeMap::new(),
            udp: BTreeMap::new(),
        }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(
        mut self,
        routes: watch::Receiver<Arc<Routes>>,
        measured: MeasuredTasks,
        findings: watch::Sender<Findings>,
    ) {
        let mut tcp_due = Instant::now();
        loop {
            let began = Instant::now();
            let route =
                routes.borrow().own_forwarders.get(&self.task_id).cloned().unwrap_or_default();
            let (watched, targets) = self.targets(&route.ports);
            self.follow(&watched);
            let is_tcp_due = began >= tcp_due;
            if is_tcp_due {
                tcp_due = began + self.options.interval();
            }
            let unreachable = measured.take_unreachable(&self.task_id);
            let is_again = |port: &u16| self.udp.contains_key(port);
            let (again, first): (Vec<_>, Vec<_>) = unreachable.into_iter().partition(is_again);
            let mut suspects = self.siblings.compared(&self.service_id, &self.task_id);
            suspects.extend(first.into_iter().map(|port| (Protocol::Udp, port)));
            let fails_elsewhere = self.siblings.fails_elsewhere(&route);
            for (protocol, port) in &watched {
                if *protocol == Protocol::Udp
                    && (fails_elsewhere || suspects.contains(&(*protocol, *port)))
                {
                    self.suspect(*port);
                }
            }
            self.probe(is_tcp_due, &again).await;
            let passes = {
                let known = findings.borrow();
                known.not_ready.is_none() && !known.is_unchecked
            };
            let missing_port = self.judge(route.is_wanted && passes, targets);
            let responds_elsewhere = (self.tcp.values())
                .any(|port| port.failure.as_ref().is_none_or(|it| it.kind != FailureKind::Silent));
            findings.send_if_modified(|known| {
                // Each change of the text is a write to Raft.
                let is_news = known.missing_port.as_ref().map(|it| it.0)
                    != missing_port.as_ref().map(|it| it.0);
                if is_news {
                    known.missing_port = missing_port;
                }
                std::mem::replace(&mut known.responds_elsewhere, responds_elsewhere)
                    != responds_elsewhere
                    || is_news
            });
            sleep_until(began + INTERVAL.min(self.options.interval())).await;
        }
    }

    /// Returns the target ports that are watched, and the number of all, with each range as one.
    fn targets(&self, published: &[PortConfig]) -> (BTreeSet<Port>, usize) {
        if published.is_empty() {
            // Tasks may send datagrams to its own port, which is probed only after their errors.
            return (self.server.port.map(|port| (Protocol::Udp, port)).into_iter().collect(), 1);
        }
        let target = |it: &PortConfig| {
            Some((it.protocol(), self.server.port.or_else(|| it.target_port.try_into().ok())?))
        };
        let (single, ranges): (Vec<_>, Vec<_>) = published.iter().partition(|it| it.ports() == 1);
        let watched = BTreeSet::from_iter(single.into_iter().filter_map(target));
        let count = watched.len() + ranges.len();
        (watched, count)
    }

    /// Starts and stops probes as the service's ports change.
    fn follow(&mut self, targets: &BTreeSet<Port>) {
        let tcp = targets.iter().filter(|it| it.0 == Protocol::Tcp && Some(**it) != self.checked);
        let wanted = BTreeSet::from_iter(tcp.map(|(_, port)| *port).take(PORTS_MAX));
        self.tcp.retain(|port, _| wanted.contains(port));
        self.udp.retain(|port, it| it.is_suspect() && targets.contains(&(Protocol::Udp, *port)));
        for port in wanted {
            self.tcp.entry(port).or_insert_with(|| TcpPort {
                prober: Prober::new(self.options.clone(), Probe::tcp(Some(port)), None),
                streak: Streak::default(),
                was_open: false,
                failure: None,
            });
        }
    }

    /// Starts the probes of a UDP port, or lets them go on.
    fn suspect(&mut self, port: u16) {
        let suspected_at = Instant::now();
        if let Some(known) = self.udp.get_mut(&port) {
            known.suspected_at = suspected_at;
        } else if self.udp.len() < PORTS_MAX
            && let Ok(probe) = UdpProbe::open((self.server.ip, port).into())
        {
            self.udp.insert(port, UdpPort { probe, suspected_at, last_error: None });
        }
    }

    /// * `unreachable` - the suspect UDP ports at which clients have caused another error.
    async fn probe(&mut self, is_tcp_due: bool, unreachable: &[u16]) {
        let ip = self.server.ip;
        let tcp = self.tcp.iter_mut().filter(|_| is_tcp_due);
        let tcp = join_all(tcp.map(|(port, it)| it.probe((ip, *port).into())));
        let udp =
            join_all(self.udp.iter_mut().map(|(port, it)| it.probe(unreachable.contains(port))));
        join(tcp, udp).await;
    }

    fn judge(&self, is_usable: bool, targets: usize) -> Option<(Protocol, String)> {
        let mut own = Standing { is_usable, targets, ..Standing::default() };
        let tcp = self.tcp.iter();
        let tcp = tcp.map(|(port, it)| ((Protocol::Tcp, *port), it.failure.is_some(), it.was_open));
        // A UDP port need not respond, so nothing shows that it has been open.
        let udp = self.udp.iter();
        let udp = udp.map(|(port, it)| ((Protocol::Udp, *port), it.last_error.is_some(), false));
        for (port, fails, was_open) in tcp.chain(udp) {
            if fails {
                own.failing.insert(port, was_open);
            } else if was_open || port.0 == Protocol::Udp {
                own.passing.insert(port);
            }
        }
        let (protocol, port) = self.siblings.judge((&self.service_id, &self.task_id), &own)?;
        let why = match protocol {
            Protocol::Tcp => &self.tcp.get(&port)?.failure.as_ref()?.text,
            Protocol::Udp => "ICMP errors",
        };
        Some((protocol, format!("not ready: port {port}/{} fails: {why}", protocol.word())))
    }
}

impl Drop for PortMonitor {
    fn drop(&mut self) {
        self.siblings.forget(&self.service_id, &self.task_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a server is usable, and its failing ports, each with whether it has been open.
    type Given<'a> = (bool, &'a [(u16, bool)]);

    /// Each server has three target ports, and fails the given ones. Returns the missing port of
    /// each, once all are known.
    fn missing(servers: &[Given<'_>]) -> Vec<Option<u16>> {
        let all = ServerPorts::new(watch::channel(LocalView::default()).1);
        let judge = |(index, (is_usable, failing)): (usize, &Given<'_>)| {
            let failing =
                failing.iter().map(|(port, was_open)| ((Protocol::Tcp, *port), *was_open));
            let mut own = Standing { is_usable: *is_usable, targets: 3, ..Standing::default() };
            own.failing.extend(failing);
            let all_ports = [443, 9000].map(|port| (Protocol::Tcp, port)).into_iter();
            own.passing = all_ports.filter(|port| !own.failing.contains_key(port)).collect();
            all.judge(("web", &index.to_string()), &own).map(|(_, port)| port)
        };
        servers.iter().enumerate().map(judge).for_each(drop);
        servers.iter().enumerate().map(judge).collect()
    }

    #[test]
    fn a_closed_port_counts_while_another_usable_server_has_it() {
        let closed: &[_] = &[(443, true)];
        assert_eq!(
            missing(&[(true, closed), (true, closed), (true, &[])]),
            [Some(443), Some(443), None]
        );
        assert_eq!(missing(&[(true, closed), (true, closed)]), [None, None]);
        assert_eq!(missing(&[(true, closed), (false, &[])]), [None, None]);
    }

    #[test]
    fn a_port_that_was_never_open_counts_only_if_half_of_the_servers_have_it() {
        let unopened: &[_] = &[(9000, false)];
        assert_eq!(missing(&[(true, unopened), (true, &[])]), [Some(9000), None]);
        assert_eq!(missing(&[(true, unopened), (true, unopened), (true, &[])]), [None; 3]);
    }

    #[test]
    fn a_port_that_no_server_has_hides_no_other() {
        let both = [(443, true), (9000, false)];
        assert_eq!(missing(&[(true, &both), (true, &both[1..])]), [Some(443), None]);
    }

    #[test]
    fn a_udp_port_counts_only_once_another_server_has_passed_its_probe() {
        let (all, quic) =
            (ServerPorts::new(watch::channel(LocalView::default()).1), (Protocol::Udp, 443));
        let unprobed = Standing { is_usable: true, targets: 2, ..Standing::default() };
        let failing = Standing { failing: [(quic, false)].into(), ..unprobed.clone() };
        all.judge(("web", "a"), &unprobed);
        assert_eq!(all.judge(("web", "b"), &failing), None);
        assert_eq!(all.compared("web", "a"), [quic]);
        all.judge(("web", "a"), &Standing { passing: [quic].into(), ..unprobed });
        assert_eq!(all.judge(("web", "b"), &failing), Some(quic));
    }

    #[test]
    fn a_server_without_any_port_is_not_ready_even_alone() {
        assert_eq!(missing(&[(true, &[(1, false), (2, false), (3, false)])]), [Some(1)]);
    }
}
