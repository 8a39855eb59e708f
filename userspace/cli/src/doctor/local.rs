//! What this node can tell without a leader.

use shoal_api::{InfoResponse, LocalState, ProbeManagersRequest};
use shoal_client::Client;
use shoal_docker_model::human::{ago, now_ns};

use super::finding::{Area, Finding};
use crate::info::change_runtime;
use crate::xdp;

/// Why this node is not an active member.
pub(super) fn membership(info: &InfoResponse) -> Option<Finding> {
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
pub(super) async fn view(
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
pub(super) fn runtime(info: &InfoResponse) -> Option<Finding> {
    let message = format!("its runtime is {}: {}", info.runtime, info.runtime_reason);
    (!info.runtime_reason.is_empty())
        .then(|| Area::Runtime.ok(&info.name, message).fix(change_runtime(&info.runtime)))
}

/// The hook of each of this node's NICs, and why it has that one.
pub(super) fn hooks(info: &InfoResponse) -> Option<Finding> {
    let message = xdp::summary(&info.nics, xdp::percent(info))?;
    Some(Area::Network.ok(&info.name, message))
}

/// Why this node fails the checks of external load balancers.
pub(super) fn health(info: &InfoResponse) -> Option<Finding> {
    let message = format!("it fails health checks: {}", info.unhealthy);
    (!info.unhealthy.is_empty()).then(|| Area::Node.warning(&info.name, message))
}

async fn quorum(client: &Client, managers: &[String], problem: &str) -> Finding {
    let probe =
        async { anyhow::Ok(client.local().await?.probe_managers(ProbeManagersRequest {}).await?) };
    // An older daemon cannot tell.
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
