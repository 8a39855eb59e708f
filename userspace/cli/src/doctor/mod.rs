//! `shoal doctor`: says what is wrong with the cluster, a service, or one connection.

mod cluster;
mod connection;
mod finding;
mod local;
mod route;
mod services;
mod snapshot;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use shoal_api::{ErrorReason, InfoResponse, LocalState, Node, NodeRole, NodeState};
use shoal_client::{Client, NAME_LOOKUP_TIMEOUT};
use shoal_docker_model::resolve::resolve;
use tokio::time::timeout;

use self::finding::{Area, Finding, Severity};
use self::snapshot::Snapshot;
use crate::listing::Format;
use crate::{inspect, say, sentence};

const DAEMON_TIMEOUT: Duration = Duration::from_secs(10);

/// Flags and arguments of `shoal doctor`.
#[derive(clap::Args)]
pub struct Args {
    /// Output format: json, or a Go template such as '{{.Severity}} {{.Message}}'.
    #[arg(long, value_name = "FORMAT")]
    format: Option<Format>,
    /// Alone, the service to check. With TO:PORT, the client: a service, a task or an IP address.
    #[arg(value_name = "FROM")]
    from: Option<String>,
    /// What the client connects to: a name or an IP address, and a port. Add /udp for UDP.
    #[arg(value_name = "TO:PORT")]
    to: Option<route::Target>,
}

/// Prints the findings.
///
/// # Errors
/// One of them is an error, or the named service does not exist.
pub async fn run(client: &Client, args: &Args) -> Result<()> {
    if client.is_remote() {
        // A passphrase prompt may outlast the daemon's timeout.
        client.transport().await?;
    }
    let mut findings = match info(client).await {
        Ok(info) => {
            let choices = local::runtime(&info).into_iter().chain(local::hooks(&info));
            let choices = choices.filter(|_| args.from.is_none());
            examine(client, &info, args).await?.into_iter().chain(choices).collect()
        }
        Err(error) => {
            vec![Area::Daemon.error("", sentence(&error)).fix("See `systemctl status shoal`.")]
        }
    };
    match args.to {
        Some(_) => findings.sort_by_key(|it| it.severity),
        None => findings.sort(),
    }
    say(&match args.format.as_ref() {
        None | Some(Format::Table) => findings.iter().map(Finding::to_string).collect(),
        format => {
            inspect::formatted(&Vec::from_iter(findings.iter().map(Finding::document)), format)?
        }
    });
    let errors = findings.iter().filter(|it| it.severity == Severity::Error).count();
    ensure!(errors == 0, "errors found: {errors}");
    Ok(())
}

/// The arguments that follow a connection from `IP:PORT`, if it goes to a virtual IP.
pub async fn to_virtual_ip(
    client: &Client,
    (from, to): (&str, &str),
    format: &Format,
) -> Option<Args> {
    let (from, to): (SocketAddr, route::Target) = (from.parse().ok()?, to.parse().ok()?);
    let services = timeout(NAME_LOOKUP_TIMEOUT, client.services()).await.ok()?.ok()?;
    let mut addresses = services.iter().flat_map(|it| &it.virtual_ips);
    let is_virtual = addresses.any(|it| it.address.split('/').next() == Some(&to.host));
    is_virtual.then(|| Args {
        format: Some(format.clone()),
        from: Some(from.ip().to_string()),
        to: Some(to),
    })
}

async fn info(client: &Client) -> Result<InfoResponse> {
    timeout(DAEMON_TIMEOUT, client.info()).await.ok().context("the daemon does not respond")?
}

async fn examine(client: &Client, info: &InfoResponse, args: &Args) -> Result<Vec<Finding>> {
    let mut findings = Vec::from_iter(local::membership(info));
    if matches!(info.state(), LocalState::Inactive | LocalState::Locked) {
        return Ok(findings);
    }
    if info.role() == NodeRole::Worker {
        ensure!(args.from.is_none(), "a worker cannot check a service: run this on a manager");
        findings.extend(local::view(client, info, None).await);
        let all_well =
            "it reaches the leader and its peers; run this on a manager to check the cluster";
        return Ok(or_ok(findings, Area::Node.ok(&info.name, all_well)));
    }
    match with_leader(client, info, args).await {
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

async fn with_leader(client: &Client, info: &InfoResponse, args: &Args) -> Result<Vec<Finding>> {
    let state = Snapshot::read(client).await?;
    match (&args.from, &args.to) {
        (Some(from), Some(to)) => {
            connection::examine(client, &state, &info.node_id, (from, to)).await
        }
        (Some(name), None) => {
            let service = resolve(name, &state.services)?;
            let mut findings = services::examine(&state, service);
            let is_involved = |it: &Node| {
                it.state() == NodeState::Ready && connection::hosts(&state, it, service)
            };
            findings.extend(connection::network_faults(client, is_involved).await?);
            Ok(or_ok(findings, Area::Service.ok(service.name(), "no problems found")))
        }
        (None, _) => {
            let mut findings = cluster::examine(client, &state).await?;
            findings.extend(state.services.iter().flat_map(|it| services::examine(&state, it)));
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
    if findings.is_empty() { vec![ok] } else { findings }
}
