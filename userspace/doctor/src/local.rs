//! Findings that this node can make without a leader, and their texts that `shoal info` shares.

use shoal_api::xdp::Forwarded;
use shoal_api::{InfoResponse, LocalState, NicReport, ProbeManagersRequest};
use shoal_client::Client;
use shoal_docker_model::human::{ago, now_ns};

use crate::finding::{Area, Finding};

/// Why this node is not an active member.
pub(crate) fn membership(info: &InfoResponse) -> Option<Finding> {
    let error = |message: &str| Area::Daemon.error(&info.name, message);
    match info.state() {
        LocalState::Active => None,
        _ if !info.error.is_empty() => Some(error(&info.error)),
        LocalState::Pending => Some(
            error("it is still starting, joining or leaving").fix("See `journalctl -u shoal`."),
        ),
        _ => Some(
            error("this node is not part of a cluster").fix("Run `shoal init` or `shoal join`."),
        ),
    }
}

/// * `failure` - why this manager cannot read the cluster's state.
pub(crate) async fn view(
    client: &Client,
    info: &InfoResponse,
    failure: Option<String>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let alone = (info.no_manager_since_ns != 0).then(|| {
        format!(
            "this node lost its session with the leader {}",
            ago(info.no_manager_since_ns, now_ns())
        )
    });
    if let Some(problem) = failure.or(alone) {
        findings.push(quorum(client, &info.managers, &problem).await);
    }
    if !info.unreachable_nodes.is_empty() {
        let message = format!("no response to probes from {}", info.unreachable_nodes.join(", "));
        findings.push(
            Area::Network
                .error(&info.name, message)
                .fix("Check those hosts, and the data path port."),
        );
    }
    findings.extend(health(info));
    findings
}

/// Which runtime this node has, and why.
pub(crate) fn runtime(info: &InfoResponse) -> Option<Finding> {
    let message = format!("its runtime is {}: {}", info.runtime, info.runtime_reason);
    (!info.runtime_reason.is_empty())
        .then(|| Area::Runtime.ok(&info.name, message).fix(change_runtime(&info.runtime)))
}

/// The hook of each of this node's NICs, and why it has that one.
pub(crate) fn hooks(info: &InfoResponse) -> Option<Finding> {
    let message = xdp_summary(&info.nics, xdp_percent(info))?;
    Some(Area::Network.ok(&info.name, message))
}

/// Why this node fails the checks of external load balancers.
pub(crate) fn health(info: &InfoResponse) -> Option<Finding> {
    let message = format!("it fails health checks: {}", info.unhealthy);
    (!info.unhealthy.is_empty()).then(|| Area::Node.warning(&info.name, message))
}

async fn quorum(client: &Client, managers: &[String], problem: &str) -> Finding {
    let probe =
        async { anyhow::Ok(client.local().await?.probe_managers(ProbeManagersRequest {}).await?) };
    let Ok(probed) = probe.await else { return Area::Quorum.error("", problem) };
    let missing = Vec::from_iter(
        probed.get_ref().unreachable.iter().map(|(addr, why)| format!("{addr} ({why})")),
    );
    if missing.is_empty() {
        let message =
            format!("{problem}, though all managers accept connections: {}", managers.join(", "));
        return Area::Quorum.error("", message).fix("Run `shoal doctor` on each manager.");
    }
    let (count, all, missing) = (missing.len(), managers.len(), missing.join(", "));
    Area::Quorum
        .error("", format!("{problem}: {count} of {all} managers are unreachable: {missing}"))
        .fix(
            "Start or unlock them. If most are permanently lost, run `shoal init \
             --force-new-cluster` on a manager.",
        )
}

/// How to give a node the runtime that it does not have.
pub fn change_runtime(runtime: &str) -> String {
    let other = if runtime.starts_with("docker") { "native" } else { "docker" };
    format!("To change it, set runtime = \"{other}\" in shoal.toml, and restart the daemon.")
}

/// XDP's share of the packets that this node has forwarded.
pub fn xdp_percent(info: &InfoResponse) -> Option<u32> {
    Forwarded::of(info.counters.iter().map(|it| (it.name.as_str(), it.packets))).xdp_percent()
}

/// The hooks of a node's NICs in one line; `None` without NICs.
pub(crate) fn xdp_summary(nics: &[NicReport], percent: Option<u32>) -> Option<String> {
    let parts = nics.iter().map(NicReport::to_string).chain(percent.map(|it| xdp_share(it.into())));
    (!nics.is_empty()).then(|| parts.collect::<Vec<_>>().join("; "))
}

/// Says how much of the traffic XDP has handled.
pub fn xdp_share(percent: u64) -> String {
    format!("XDP has handled {percent}% of the forwarded packets")
}
