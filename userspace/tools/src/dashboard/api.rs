//! What the dashboard's page may read. None of it has a secret, a variable or a command line.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use shoal_api::{
    CallsRequest, LogMessage, LogOptions, LogSelector, LogStream, OverviewRequest, Page,
    Predefined, Service, SortKey, Task, Words as _, escape, policy,
};
use shoal_client::Client;
use shoal_client::logs::Logs;
use shoal_client::stack::differences::differences;
use shoal_docker_model::human::rfc3339;
use shoal_doctor::{Finding, Severity, examine, settled};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout_at};

use super::calls;
use super::events::{self, Events};
use super::flows::Flows;
use crate::overview;

/// Rows of one list, tasks of one node, and points of a row's history.
const ROWS_MAX: u32 = 200;
const TASKS_PER_NODE: u32 = 48;
const POINTS_PER_SERVICE: u32 = 36;
/// Tasks whose output is shown, lines of all of them, and bytes of one line.
const LOG_TASKS: usize = 20;
const LOG_LINES: usize = 200;
const LINE_BYTES: usize = 2 << 10;
/// After this time, the lines that have come are shown.
const LOG_TIMEOUT: Duration = Duration::from_secs(3);
/// The findings are read from all tasks, so pages share them for this many times as long as reading
/// took, within these limits.
const FINDINGS_FACTOR: u32 = 10;
const FINDINGS_FOR: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(15));
/// A node whose last report of calls is older than this is late. Idle nodes report every 10 s, and
/// those with many tasks every 15 s.
const LATE_AFTER_NS: u64 = 30_000_000_000;

type Query = BTreeMap<String, String>;

pub struct Api {
    client: Client,
    events: watch::Receiver<Events>,
    flows: Flows,
    /// The leader's clock at its last response, which may differ from this host's.
    leader_time_ns: AtomicU64,
    /// With the time until which they are used.
    findings: Mutex<Option<(Instant, Value)>>,
}

impl Api {
    pub fn start(client: Client) -> Self {
        Self {
            events: events::follow(client.clone()),
            flows: Flows::new(client.clone()),
            client,
            leader_time_ns: AtomicU64::default(),
            findings: Mutex::default(),
        }
    }

    /// `None` if there is no such call.
    pub async fn call(&self, name: &str, query: &str) -> Option<anyhow::Result<Value>> {
        let query: Query = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        Some(match name {
            "overview" => self.overview(&query).await,
            "findings" => self.findings().await,
            "logs" => self.logs(&query).await,
            _ => return None,
        })
    }

    async fn overview(&self, query: &Query) -> anyhow::Result<Value> {
        let text = |key: &str| query.get(key).cloned().unwrap_or_default();
        // `services=25&services.sort=cpu` asks for the first 25 services by CPU.
        let page = |list: &str| {
            let of = |key| text(&format!("{list}.{key}"));
            Some(Page {
                limit: query.get(list)?.parse::<u32>().ok()?.min(ROWS_MAX),
                offset: of("offset").parse().unwrap_or(0),
                sort: SortKey::from_word(&of("sort")).unwrap_or_default().into(),
                reverse: of("reverse") == "true",
                filter: of("filter"),
            })
        };
        let service = self.service(text("service")).await?;
        let calls = query.contains_key("calls").then(|| CallsRequest {
            services: service.iter().map(|it| it.name().to_owned()).collect(),
            limit: 0,
            reported_after_ns: self
                .leader_time_ns
                .load(Ordering::Relaxed)
                .saturating_sub(LATE_AFTER_NS),
        });
        let request = OverviewRequest {
            service_id: service.as_ref().map_or_else(|| text("service"), |it| it.id.clone()),
            node_id: text("node"),
            services: page("services"),
            nodes: page("nodes"),
            tasks: page("tasks"),
            tasks_per_node: TASKS_PER_NODE,
            points_per_service: POINTS_PER_SERVICE,
            calls,
        };
        let response = self.client.overview(request).await?;
        self.leader_time_ns.store(response.time_ns, Ordering::Relaxed);
        let mut document = overview::cluster(&response);
        document["Events"] = self.events.borrow().iter().cloned().collect();
        let only_denied = text("calls.denied") == "true";
        let filter = calls::Filter { name: text("calls.filter"), only_denied };
        document["Calls"] = json!(response.calls.map(|it| calls::document(&it, &filter)));
        if let Some(service) = &service {
            let cluster = self.client.cluster().await?.spec.unwrap_or_default();
            let specs = service.previous_spec.as_ref().zip(service.spec.as_ref());
            document["Changes"] = json!(specs.map(|(old, new)| differences(old, new)));
            document["Policy"] = network_policy(service, cluster.egress());
            document["Flows"] = self.flows.of(service);
        }
        Ok(document)
    }

    /// The service with this ID or name. Records of calls have only names.
    async fn service(&self, word: String) -> anyhow::Result<Option<Service>> {
        let words = Vec::from_iter((!word.is_empty()).then(|| word.clone()));
        let meant = self.client.meant::<Service>(words).await?.into_iter();
        Ok(meant.filter(|it| it.id == word || it.name() == word).min_by_key(|it| it.id != word))
    }

    async fn findings(&self) -> anyhow::Result<Value> {
        let mut kept = self.findings.lock().await;
        if let Some((_, findings)) = kept.as_ref().filter(|(until, _)| Instant::now() < *until) {
            return Ok(findings.clone());
        }
        let began = Instant::now();
        let mut findings = examine(&settled(&self.client).await?);
        findings.retain(|it| it.is_problem() || it.severity == Severity::Ok);
        findings.sort();
        let all = findings.len();
        let findings: Value = findings.iter().take(ROWS_MAX as usize).map(finding).collect();
        let info = self.client.info().await?;
        let encryption = info.wireguard.map(|mut wireguard| {
            wireguard
                .peers
                .sort_by_cached_key(|it| (it.state().problem().is_none(), it.name.clone()));
            wireguard.peers.truncate(ROWS_MAX as usize);
            shoal_terminal::wireguard::document(&wireguard)
        });
        let document = json!({ "Count": all, "Findings": findings, "Encryption": encryption });
        let lifetime = (began.elapsed() * FINDINGS_FACTOR).clamp(FINDINGS_FOR.0, FINDINGS_FOR.1);
        Ok(kept.insert((Instant::now() + lifetime, document)).1.clone())
    }

    /// The last lines of the tasks in `tasks=ID,ID`.
    async fn logs(&self, query: &Query) -> anyhow::Result<Value> {
        let ids = query.get("tasks").into_iter().flat_map(|ids| ids.split(','));
        let ids = ids.filter(|id| !id.is_empty()).take(LOG_TASKS).map(str::to_owned).collect();
        // A failed task may have left the history.
        let task_ids =
            Vec::from_iter(self.client.meant::<Task>(ids).await?.into_iter().map(|it| it.id));
        let (mut lines, mut warning) = (Vec::new(), String::new());
        if !task_ids.is_empty() {
            let tail = Some((LOG_LINES / task_ids.len()).max(20) as u64);
            let selector = LogSelector { task_ids, ..LogSelector::default() };
            let options = LogOptions { tail, ..LogOptions::default() };
            let mut logs = Logs::subscribe(&self.client, selector, options).await?;
            let deadline = Instant::now() + LOG_TIMEOUT;
            while let Some(piece) = timeout_at(deadline, logs.next()).await.unwrap_or(Ok(None))? {
                lines.extend(piece.messages.iter().map(|it| (it.timestamp_ns, line(it))));
                // After each piece: a node may send more than it was asked for.
                lines.sort_by_key(|(time, _)| *time);
                lines.drain(..lines.len().saturating_sub(LOG_LINES));
                if !piece.warning.is_empty() {
                    warning = piece.warning;
                }
            }
        }
        let lines: Value = lines.into_iter().map(|(_, line)| line).collect();
        Ok(json!({ "Lines": lines, "Warning": escape::truncated(&warning, LINE_BYTES) }))
    }
}

/// The rules that apply to a service. A list that restricts nothing is null.
fn network_policy(service: &Service, of_cluster: &[String]) -> Value {
    let list = |rules: &[String]| policy::restricts(rules).then(|| json!(rules));
    json!(service.spec.as_ref().map(|spec| {
        let is_on_host = spec.predefined_network() == Some(Predefined::Host);
        json!({
            "Allow": list(&spec.policy().allow),
            "Egress": list(&spec.policy().egress),
            "ClusterEgress": list(of_cluster).filter(|_| !is_on_host),
            "LogsOnly": spec.policy().logs_only,
        })
    }))
}

fn finding(finding: &Finding) -> Value {
    let mut document = finding.document();
    document["NodeID"] = json!(finding.node.as_deref().map(|(id, _)| id));
    document
}

fn line(message: &LogMessage) -> Value {
    let text = String::from_utf8_lossy(&message.data[..message.data.len().min(LINE_BYTES)]);
    json!({
        "Time": rfc3339(message.timestamp_ns),
        "TaskID": message.context.as_ref().map(|context| &context.task_id),
        "Stderr": message.stream() == LogStream::Stderr,
        "Text": text.trim_end_matches(['\r', '\n']),
    })
}
