//! `shoal bench`: the routing mesh of a live cluster, beside the same server reached directly, or
//! in front of a user's service.
//!
//! This host is the client, and load goes only to nodes' addresses. `temporary` or `service` plans
//! a run, `measure` carries it out, and `listing`, `report` and `markdown` show it.

mod args;
mod conditions;
mod cpu;
mod figures;
mod hooks;
mod http;
mod listing;
mod load;
mod markdown;
mod measure;
mod meter;
mod report;
mod run;
mod servers;
mod service;
mod temporary;
mod udp;

use anyhow::{Context as _, Result, bail, ensure};
use shoal_api::Node;
use tokio::signal::unix::{SignalKind, signal};

pub use self::args::Args;
use self::load::Load;
use self::run::Run;
use self::servers::Servers;
use shoal_client::Client;
use shoal_terminal::listing::{Format, Output};
use shoal_terminal::say;

/// Measures and prints. The temporary services are removed however it ends.
///
/// # Errors
/// The servers do not start, the mesh does not respond, requests fail, or it is interrupted.
pub async fn run(client: &Client, args: &Args) -> Result<()> {
    ensure!(!client.is_remote(), "bench generates its load locally: run it on a manager");
    let nodes = client.nodes().await?;
    let info = client.local().await?.info(shoal_api::InfoRequest::default()).await?.into_inner();
    let own = nodes.iter().find(|node| node.id == info.node_id);
    let own = own.context("this host is not a node of the cluster: see `shoal node ls`")?;
    let [mut interrupt, mut terminate, mut hangup] = [
        signal(SignalKind::interrupt())?,
        signal(SignalKind::terminate())?,
        signal(SignalKind::hangup())?,
    ];
    let servers = Servers::new(client);
    let measured = tokio::select! {
        measured = plan_and_measure(client, &servers, &nodes, own, args) => Some(measured),
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
        _ = hangup.recv() => None,
    };
    let removed = if args.service.is_some() { Ok(()) } else { servers.remove().await };
    let failed = measured.context("interrupted").flatten().map(|run| print(run, args));
    let failed = match (failed, removed) {
        (Err(error), Err(left)) => bail!("{error:#}; {left:#}"),
        (failed, removed) => removed.and(failed)?,
    };
    let check = match args.service {
        Some(_) => "the service takes this many --connections and has no rate limit",
        None => "the nodes stayed ready and active",
    };
    ensure!(
        failed.is_empty(),
        "requests failed or timed out: {}. Check that {check}, and see `shoal network doctor`",
        failed.join(", ")
    );
    Ok(())
}

async fn plan_and_measure(
    client: &Client,
    servers: &Servers<'_>,
    nodes: &[Node],
    own: &Node,
    args: &Args,
) -> Result<Run> {
    let load = Load { duration: args.duration, connections: args.connections };
    let (mut run, is_busy);
    if let Some(name) = &args.service {
        run = service::plan(client, name, nodes, own, load, args).await?;
        let others: Vec<_> = run.hosts[1..].iter().map(|host| &host.node).collect();
        is_busy = conditions::warn_if_busy(client, &others).await;
    } else {
        let (server, ingress) = temporary::choose(nodes, &own.id, args)?;
        let others = ingress.into_iter().chain([server]).filter(|node| node.id != own.id);
        is_busy = conditions::warn_if_busy(client, &others.collect::<Vec<_>>()).await;
        run = temporary::plan(servers, own, (server, ingress), load, args).await?;
    }
    if is_busy {
        run.notes.push("A node was busy before the run, and that work is in its figures.".into());
    }
    measure::measure(client, &mut run, args).await?;
    Ok(run)
}

/// Prints the results, and returns the paths on which requests failed.
fn print(mut run: Run, args: &Args) -> Vec<String> {
    let failed = run.paths.iter().filter(|path| path.failed() > 0);
    let failed = failed.map(|path| format!("{} ({})", run.name(path), path.failed())).collect();
    say(&match &args.format {
        _ if args.report => markdown::markdown(&mut run),
        Format::Table => report::text(&run),
        format => listing::listing(&run).render(&Output { format: format.clone(), quiet: false }),
    });
    failed
}
