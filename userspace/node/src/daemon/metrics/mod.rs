//! This node's metrics: gathered from the agent and the manager for each scrape.

mod server;

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use shoal_agent::meter::{ConnectionEvent, HANDSHAKE_BOUNDS};
use shoal_agent::{AgentHandle, Figures, ServiceFigures, Total};
use shoal_api::bypass::Received;
use shoal_api::control_client::ControlClient;
use shoal_api::control_server::ControlServer;
use shoal_api::xdp::Forwarded;
use shoal_api::{
    BypassReport, BypassState, ScrapeTarget, SummaryRequest, SummaryResponse, UpdateState,
    WireguardInfo, Words as _,
};
use shoal_metrics::{self as family, Scrape};
use tokio::sync::Mutex;
use tonic::Status;

pub use self::server::Server;
use super::cluster::{Cluster, MembershipView};
use super::manager_gateway::Before;

/// Scrapes within this time share one reading.
const SHARED_FOR: Duration = Duration::from_secs(1);

/// Gathers them; clones share the last scrape.
#[derive(Clone)]
pub struct Metrics {
    cluster: Cluster,
    last: Arc<Mutex<Option<(Instant, String)>>>,
}

impl Metrics {
    /// Of this node.
    pub fn new(cluster: Cluster) -> Self {
        Self { cluster, last: Arc::default() }
    }

    /// All series, in the OpenMetrics text format. What does not run now has none.
    pub async fn text(&self) -> String {
        let mut last = self.last.lock().await;
        if let Some((_, text)) = last.as_ref().filter(|(at, _)| at.elapsed() < SHARED_FOR) {
            return text.clone();
        }
        let (mut scrape, view) = (Scrape::default(), self.cluster.look());
        add_node(&mut scrape, &view);
        if let Some(agent) = &view.agent
            && let Ok(figures) = agent.sampler.figures().await
        {
            add_figures(&mut scrape, &figures);
        }
        if let Ok(summary) = self.summary().await {
            add_summary(&mut scrape, &summary);
        }
        last.insert((Instant::now(), scrape.text())).1.clone()
    }

    /// The nodes to scrape, as Prometheus's HTTP service discovery reads them.
    ///
    /// # Errors
    /// This node is no manager.
    async fn targets(&self) -> Result<Value, Status> {
        let group = |ScrapeTarget { addr, node_name }| json!({ "targets": [addr], "labels": { "node": node_name } });
        Ok(self.summary().await?.targets.into_iter().map(group).collect())
    }

    async fn summary(&self) -> Result<SummaryResponse, Status> {
        let control = ControlClient::new(Before::<ControlServer<()>>::new(self.cluster.gate()));
        let summary =
            control.max_decoding_message_size(usize::MAX).summary(SummaryRequest {}).await;
        summary.map(tonic::Response::into_inner)
    }
}

fn add_node(scrape: &mut Scrape, view: &MembershipView) {
    scrape.add(family::BUILD, &[env!("CARGO_PKG_VERSION")], true);
    scrape.add(family::LOCKED, &[], view.locked);
    let is_connected = view.agent.as_ref().is_some_and(AgentHandle::has_session);
    scrape.add(family::CONNECTED, &[], is_connected);
    if let Some(AgentHandle { dataplane, peers, .. }) = &view.agent {
        scrape.add(family::HEALTHY, &[], dataplane.health().unhealthy.is_none());
        add_wireguard(scrape, &dataplane.wireguard().unwrap_or_default());
        add_bypass(scrape, &dataplane.bypass_report().unwrap_or_default());
        for nic in dataplane.nics() {
            scrape.add(
                family::NIC_HOOK,
                &[&nic.name, &nic.driver, nic.hook().word(), &nic.reason],
                true,
            );
        }
        scrape.add(family::SUSPECTED, &[], peers.unreachable().len() as u64);
    }
    if let Some(credentials) = &view.credentials {
        let certificate = credentials.certificate();
        let lifetime = certificate.not_after.since(certificate.not_before);
        scrape.add(family::CERTIFICATE, &[], certificate.not_after.nanos() / 1_000_000_000);
        scrape.add(family::CERTIFICATE_LIFETIME, &[], lifetime.as_secs());
    }
}

fn add_wireguard(scrape: &mut Scrape, wireguard: &WireguardInfo) {
    scrape.add(family::ENCRYPTION, &[wireguard.phase().word()], true);
    for peer in &wireguard.peers {
        scrape.add(family::WIREGUARD_PEER, &[&peer.name, peer.state().word()], true);
        scrape.add(
            family::WIREGUARD_HANDSHAKE,
            &[&peer.name],
            peer.last_handshake_ns / 1_000_000_000,
        );
    }
}

fn add_bypass(scrape: &mut Scrape, report: &BypassReport) {
    for (word, state) in BypassState::WORDS {
        let group = report.groups.iter().find(|group| group.state() == *state);
        scrape.add(family::TUNNEL_PEERS, &[state.form(), word], group.map_or(0, |it| it.count));
    }
}

fn add_figures(scrape: &mut Scrape, figures: &Figures) {
    for service in &figures.services {
        let add = if service.backend.is_empty() { add_service } else { add_backend };
        add(scrape, service);
    }
    scrape.add(family::UNLOGGED, &[], figures.unlogged);
    for (service, counter) in &figures.ingress {
        scrape.add(family::INGRESS_PACKETS, &[service], counter.packets);
        scrape.add(family::INGRESS_BYTES, &[service], counter.bytes);
    }
    // Also those at zero: Prometheus sees no increase in a series' first sample.
    for (reason, counter) in &figures.reasons {
        let family = if reason.is_drop() { family::DROPS } else { family::PACKETS };
        scrape.add(family, &[reason.name()], counter.packets);
    }
    // The slow path has no series: a difference of counters can fall, which reads as a reset.
    let packets = || figures.reasons.iter().map(|(reason, it)| (reason.name(), it.packets));
    let Received { total, vxlan, tagged, wireguard } = Received::of(packets());
    scrape.add(family::TUNNEL_RECEIVED, &[], total);
    for (form, packets) in [("tagged", tagged), ("vxlan", vxlan), ("wireguard", wireguard)] {
        scrape.add(family::TUNNEL_FAST_PATH, &[form], packets);
    }
    let Forwarded { xdp, tc } = Forwarded::of(packets());
    scrape.add(family::FORWARDED, &["xdp"], xdp);
    scrape.add(family::FORWARDED, &["tc"], tc);
    let Some(occupancy) = figures.occupancy else { return };
    for (map, fill) in
        [("flows", occupancy.flows), ("snat", occupancy.snat), ("endpoints", occupancy.endpoints)]
    {
        scrape.add(family::MAP_ENTRIES, &[map], fill.used);
        scrape.add(family::MAP_CAPACITY, &[map], fill.capacity);
    }
    scrape.add(family::SNAT_PORTS, &[], occupancy.snat_ports.used);
    scrape.add(family::SNAT_CAPACITY, &[], occupancy.snat_ports.capacity);
}

fn add_backend(scrape: &mut Scrape, figures: &ServiceFigures) {
    let ServiceFigures { name, backend, totals, open, .. } = figures;
    let labelled = [
        (family::BACKEND_CONNECTIONS, "accepted", totals[ConnectionEvent::Accepted]),
        (family::BACKEND_CONNECTIONS, "refused", totals[ConnectionEvent::Refused]),
        (family::BACKEND_RESETS, "client", totals[ConnectionEvent::ClientReset]),
        (family::BACKEND_RESETS, "server", totals[ConnectionEvent::TaskReset]),
        (family::BACKEND_BYTES, "received", totals[Total::ReceivedBytes]),
        (family::BACKEND_BYTES, "sent", totals[Total::SentBytes]),
    ];
    for (family, label, count) in labelled {
        scrape.add(family, &[name, backend, label], count);
    }
    scrape.add(family::BACKEND_OPEN, &[name, backend], *open);
}

fn add_service(scrape: &mut Scrape, service: &ServiceFigures) {
    let ServiceFigures { name, totals, open, memory_bytes, .. } = service;
    let labelled = [
        (family::CONNECTIONS, "accepted", totals[ConnectionEvent::Accepted]),
        (family::CONNECTIONS, "refused", totals[ConnectionEvent::Refused]),
        (family::RESETS, "client", totals[ConnectionEvent::ClientReset]),
        (family::RESETS, "task", totals[ConnectionEvent::TaskReset]),
        (family::RESETS, "stale", totals[ConnectionEvent::Stale]),
        (family::BYTES, "received", totals[Total::ReceivedBytes]),
        (family::BYTES, "sent", totals[Total::SentBytes]),
    ];
    for (family, label, count) in labelled {
        scrape.add(family, &[name, label], count);
    }
    scrape.add(family::ATTEMPTS, &[name], totals[ConnectionEvent::Attempted]);
    scrape.add(family::OPEN, &[name], *open);
    let buckets = (&HANDSHAKE_BOUNDS[..], totals.handshakes());
    scrape.add_histogram(family::HANDSHAKE, &[name], buckets, totals[Total::HandshakeMicros]);
    scrape.add(family::SEGMENTS, &[name], totals[Total::Segments]);
    scrape.add(family::RETRANSMITS, &[name], totals[Total::Retransmits]);
    scrape.add_micros(family::CPU, &[name], totals[Total::CpuMicros]);
    scrape.add_micros(family::THROTTLED, &[name], totals[Total::ThrottledMicros]);
    scrape.add(family::MEMORY, &[name], *memory_bytes);
}

fn add_summary(scrape: &mut Scrape, summary: &SummaryResponse) {
    scrape.add(family::LEADER, &[], summary.is_leader);
    scrape.add(family::TERM, &[], summary.term);
    scrape.add(family::APPLIED, &[], summary.applied_index);
    scrape.add(family::MANAGERS, &[], summary.managers);
    scrape.add(family::COMMITS, &[], summary.commits);
    scrape.add_micros(family::COMMIT_TIME, &[], summary.commit_ns / 1_000);
    if summary.is_leader {
        scrape.add(family::REACHABLE, &[], summary.reachable_managers);
    }
    for (family, counts) in [(family::NODES, &summary.nodes), (family::TASKS, &summary.tasks)] {
        counts.iter().for_each(|(state, count)| scrape.add(family, &[state], *count));
    }
    for service in &summary.services {
        let (name, mode) = (&service.name, service.mode().word());
        scrape.add(family::DESIRED, &[name, mode], service.desired_tasks);
        scrape.add(family::RUNNING, &[name, mode], service.running_tasks);
        scrape.add(family::FAILED, &[name], service.failed_tasks);
        scrape.add(family::PENDING, &[name], service.pending_tasks);
        if let Some(job) = service.job {
            scrape.add(family::OVERDUE, &[name], job.is_overdue());
        }
        if let Some(backends) = service.backends {
            scrape.add(family::BACKENDS, &[name], u64::from(backends.total));
            scrape.add(family::READY_BACKENDS, &[name], u64::from(backends.ready));
        }
        if let Some(state) =
            service.update().word().filter(|_| service.update() != UpdateState::Completed)
        {
            scrape.add(family::UPDATE, &[name, state], true);
        }
        if let Some(autoscale) = &service.autoscale {
            scrape.add(family::REPLICAS_MAX, &[name], autoscale.max_replicas);
        }
    }
}
