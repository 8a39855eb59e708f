//! Chooses the checks for a subject, by what this node can find out.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use shoal_api::{ErrorReason, InfoResponse, LocalState, Node, NodeRole, NodeState};
use shoal_client::Client;
use shoal_client::error::describe;
use shoal_docker_model::resolve::resolve;
use tokio::time::timeout;

use crate::finding::{Area, Finding};
use crate::route::Target;
use crate::{cluster, connection, local, network, services};

const DAEMON_TIMEOUT: Duration = Duration::from_secs(10);

/// What is diagnosed.
#[derive(Clone, Copy)]
pub enum Subject<'a> {
    /// The whole cluster, or as much of it as this node sees.
    Cluster,
    /// The service with this name or ID.
    Service(&'a str),
    /// A connection from a service, a task or an IP address.
    Connection(&'a str, &'a Target),
}

/// Returns the problems, worst first, or a finding that there are none. For a connection it returns
/// every step. An unreachable daemon or leader is a finding, not an error.
///
/// # Errors
/// The subject does not exist, or this node is a worker and cannot check it.
pub async fn diagnose(client: &Client, subject: Subject<'_>) -> Result<Vec<Finding>> {
    if client.is_remote() {
        // A passphrase prompt may outlast the daemon's timeout.
        client.transport().await?;
    }
    let mut findings = match info(client).await {
        Ok(info) => {
            let choices = local::runtime(&info).into_iter().chain(local::hooks(&info));
            let choices = choices.filter(|_| matches!(subject, Subject::Cluster));
            examine(client, &info, subject).await?.into_iter().chain(choices).collect()
        }
        Err(error) => {
            vec![Area::Daemon.error("", describe(&error)).fix("See `systemctl status shoal`.")]
        }
    };
    match subject {
        Subject::Connection(..) => findings.sort_by_key(|it| it.severity),
        _ => findings.sort(),
    }
    Ok(findings)
}

async fn info(client: &Client) -> Result<InfoResponse> {
    timeout(DAEMON_TIMEOUT, client.info()).await.ok().context("the daemon does not respond")?
}

async fn examine(
    client: &Client,
    info: &InfoResponse,
    subject: Subject<'_>,
) -> Result<Vec<Finding>> {
    let mut findings = Vec::from_iter(local::membership(info));
    if matches!(info.state(), LocalState::Inactive | LocalState::Locked) {
        return Ok(findings);
    }
    if info.role() == NodeRole::Worker {
        ensure!(
            matches!(subject, Subject::Cluster),
            "a worker cannot check a service: run this on a manager"
        );
        findings.extend(local::view(client, info, None).await);
        let all_well =
            "it reaches the leader and its peers; run this on a manager to check the cluster";
        return Ok(or_ok(findings, Area::Node.ok(&info.name, all_well)));
    }
    match with_leader(client, info, subject).await {
        Ok(found) => findings.extend(found),
        Err(error) => {
            let status = error.downcast::<tonic::Status>()?;
            let failure = match ErrorReason::of(&status) {
                ErrorReason::NoQuorum => "the cluster has no leader".to_owned(),
                _ => format!("cannot read the cluster's state ({})", status.message()),
            };
            findings.extend(local::view(client, info, Some(failure)).await);
        }
    }
    Ok(findings)
}

async fn with_leader(
    client: &Client,
    info: &InfoResponse,
    subject: Subject<'_>,
) -> Result<Vec<Finding>> {
    let state = network::settled(client).await?.with_tunnel_test(client).await;
    match subject {
        Subject::Connection(from, to) => connection::examine(client, &state, (from, to)).await,
        Subject::Service(name) => {
            let service = resolve(name, &state.services)?;
            let mut findings = services::examine(&state, service);
            let is_involved = |it: &Node| {
                it.state() == NodeState::Ready && connection::hosts(&state, it, service)
            };
            findings.extend(connection::network_faults(&state, is_involved));
            Ok(or_ok(findings, Area::Service.ok(service.name(), "no problems found")))
        }
        Subject::Cluster => {
            let mut findings = cluster::examine(&state);
            findings.retain(Finding::is_problem);
            findings.extend(local::health(info));
            let (nodes, services) = (state.listed.nodes.len(), state.services.len());
            Ok(or_ok(
                findings,
                Area::Cluster
                    .ok("", format!("no problems found (nodes: {nodes}, services: {services})")),
            ))
        }
    }
}

fn or_ok(findings: Vec<Finding>, ok: Finding) -> Vec<Finding> {
    let is_well = !findings.iter().any(Finding::is_problem);
    findings.into_iter().chain(is_well.then_some(ok)).collect()
}
