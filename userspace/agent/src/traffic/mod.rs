//! The monitors that decide whether a running task gets new connections. None of them stops it.

mod cookies;
mod findings;
mod listeners;
mod outliers;
mod ports;
mod probes;
mod ready_check;
mod server_ports;
mod steering;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use ipnetwork::Ipv4Network;
use shoal_api::Task;
use shoal_api::external::Server;
use shoal_routing::driver::AcceptCookies;
use tokio::sync::watch;

use self::cookies::CookieReadiness;
pub(crate) use self::findings::Findings;
use self::listeners::Listeners;
use self::outliers::OutlierMonitor;
use self::ready_check::ReadyCheck;
use self::server_ports::PortMonitor;
pub(crate) use self::server_ports::ServerPorts;
pub(crate) use self::steering::{Steering, Translated};
use crate::dataplane::Routes;
use crate::peers::Peers;
use crate::readiness;
use crate::usage::MeasuredTasks;

/// Those of one task. They run while [`Self::changed`] is awaited.
pub(crate) struct Monitors {
    running: FuturesUnordered<BoxFuture<'static, ()>>,
    findings: watch::Sender<Findings>,
    news: watch::Receiver<Findings>,
    needs_netns: bool,
}

impl Monitors {
    /// * `pid` - the task's first process.
    pub(crate) fn new(task: &Task, pid: u32, known: Findings) -> Self {
        let (findings, news) = watch::channel(known);
        let running = FuturesUnordered::<BoxFuture<'static, ()>>::new();
        if findings.borrow().unopened.is_some() {
            let (findings, ports) = (findings.clone(), task.ports.clone());
            running.push(Box::pin(async move {
                readiness::later(pid, &ports).await;
                findings.send_modify(|it| it.unopened = None);
            }));
        }
        let needs_netns = task.readiness().is_some() || address(task).is_some();
        Self { running, findings, news, needs_netns }
    }

    /// Whether [`Self::start`] is still due.
    pub(crate) fn needs_netns(&self) -> bool {
        self.needs_netns
    }

    /// Starts the monitors that look into the task's network namespace.
    pub(crate) fn start(
        &mut self,
        task: &Task,
        (netns, accept_cookies): (OwnedFd, Option<&AcceptCookies>),
        peers: Option<&Peers>,
        measured: &MeasuredTasks,
        routes: watch::Receiver<Arc<Routes>>,
    ) {
        self.needs_netns = false;
        self.follow_flow_table(measured);
        if let Some((address, peers)) = address(task).zip(peers) {
            let known = self.findings.borrow().clone();
            match Listeners::open(&netns, (address, overlay_addresses(task)), &task.ports, &known) {
                Ok(mut listeners) => {
                    if known == Findings::default() {
                        listeners.recall_open();
                    }
                    let (task_id, peers, measured) =
                        (task.id.clone(), peers.clone(), measured.clone());
                    let monitor = OutlierMonitor {
                        task_id,
                        listeners: Some(listeners),
                        cookies: CookieReadiness::of_task(task, accept_cookies),
                        peers,
                        measured,
                        routes,
                    };
                    self.running.push(Box::pin(monitor.run(self.findings.clone())));
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot monitor a task's ports");
                    self.findings.send_modify(|it| (it.closed, it.outlier) = (None, None));
                }
            }
        }
        let address = address(task).unwrap_or(Ipv4Addr::LOCALHOST);
        let check = ReadyCheck::of(task, address.into(), Some(netns));
        let others = other_addresses(task).into_iter().chain(address6(task).map(IpAddr::V6));
        match check.map(|check| check.with_fallbacks(others)) {
            Some(check) => self.running.push(Box::pin(check.run(self.findings.clone()))),
            None => self.findings.send_modify(|it| it.is_unchecked = false),
        }
    }

    /// Starts those of a forwarder instead.
    pub(crate) fn start_external(
        &mut self,
        task: &Task,
        (server, siblings): (Server, &ServerPorts),
        peers: Option<&Peers>,
        measured: &MeasuredTasks,
        routes: watch::Receiver<Arc<Routes>>,
    ) {
        let ports = PortMonitor::new(task, server, siblings.clone());
        self.running.push(Box::pin(ports.run(
            routes.clone(),
            measured.clone(),
            self.findings.clone(),
        )));
        if let Some(peers) = peers.cloned() {
            let (task_id, measured) = (task.id.clone(), measured.clone());
            let cookies = Some(CookieReadiness::of_forwarder(task));
            let monitor =
                OutlierMonitor { task_id, listeners: None, cookies, peers, measured, routes };
            self.running.push(Box::pin(monitor.run(self.findings.clone())));
        }
        self.follow_flow_table(measured);
        let ports = ports::watch_ports(task.id.clone(), measured.clone(), self.findings.clone());
        self.running.push(Box::pin(ports));
        self.running.push(match ReadyCheck::of_server(task, server) {
            Some(check) => Box::pin(check.run(self.findings.clone())),
            None => Box::pin(ready_check::check_route(server.ip, self.findings.clone())),
        });
    }

    fn follow_flow_table(&mut self, measured: &MeasuredTasks) {
        let (mut table, findings) = (measured.is_table_full.subscribe(), self.findings.clone());
        table.mark_changed();
        self.running.push(Box::pin(async move {
            while table.changed().await.is_ok() {
                let is_full = *table.borrow_and_update();
                findings.send_if_modified(|it| {
                    std::mem::replace(&mut it.is_table_full, is_full) != is_full
                });
            }
        }));
    }

    /// Waits for news. May be dropped and called again.
    pub(crate) async fn changed(&mut self) -> Findings {
        loop {
            tokio::select! {
                _ = self.news.changed() => return self.news.borrow_and_update().clone(),
                Some(()) = self.running.next() => {}
            }
        }
    }
}

/// Where clients reach a service's task: on the ingress network, if it is on that.
fn address(task: &Task) -> Option<Ipv4Addr> {
    let attachment = task.attachments.iter().min_by_key(|it| it.vni != 0)?;
    let network = attachment.address.parse::<Ipv4Network>().ok();
    network.filter(|_| task.attached_container().is_none()).map(Ipv4Network::ip)
}

/// Returns the task's IPv6 address on the same network as [`address`].
fn address6(task: &Task) -> Option<Ipv6Addr> {
    let attachment = task.attachments.iter().min_by_key(|it| it.vni != 0)?;
    attachment.address6.split('/').next()?.parse().ok()
}

/// Returns the task's IPv4 addresses on overlay networks, other than [`address`].
fn overlay_addresses(task: &Task) -> Vec<Ipv4Addr> {
    let networks = task.attachments.iter().filter_map(|it| it.address.parse().ok());
    networks.map(Ipv4Network::ip).filter(|it| address(task).is_some_and(|own| own != *it)).collect()
}

/// Returns the same addresses, and then those of IPv6 on the same networks.
fn other_addresses(task: &Task) -> Vec<IpAddr> {
    let ipv6 = task.attachments.iter().filter_map(|it| it.address6.split('/').next()?.parse().ok());
    let ipv6 = ipv6.filter(|it| address6(task) != Some(*it)).map(IpAddr::V6);
    overlay_addresses(task).into_iter().map(IpAddr::V4).chain(ipv6).collect()
}
