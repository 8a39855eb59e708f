//! `shoal bench`: the routing mesh of a live cluster, beside the same server reached directly.
//!
//! This host is the client. Load goes only to nodes' addresses, and only after this run's own
//! server has responded there.

mod conditions;
mod load;
mod report;
mod servers;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use shoal_api::{Node, NodeAvailability, NodeState};
use shoal_docker_model::resolve::resolve;
use tokio::signal::unix::{SignalKind, signal};

use self::conditions::Datapath;
use self::load::{Load, Sample};
use self::servers::Servers;
use crate::client::Client;
use crate::human::parse_duration;
use crate::listing::{Format, Output};
use crate::say;

/// Flags of `shoal bench`.
#[derive(clap::Args)]
pub struct Args {
    /// Node that runs the server [default: another node than this one].
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Ingress node, which forwards to the server's [default: a third node, else this one].
    #[arg(long, value_name = "NODE")]
    via: Option<String>,
    /// Duration of each measurement, from 100ms to 1m. A round has five for each path.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_step)]
    duration: Duration,
    /// Number of rounds, of which the median is shown; at most 20.
    #[arg(long, value_name = "NUMBER", default_value_t = 3,
        value_parser = clap::value_parser!(u32).range(1..=20))]
    rounds: u32,
    /// Concurrent connections for requests and new connections; at most 512.
    #[arg(long, value_name = "NUMBER", default_value_t = 32,
        value_parser = clap::value_parser!(u32).range(1..=512))]
    connections: u32,
    /// TCP port, from 1024, of the server that is reached directly; its node's firewall must allow
    /// it [default: random, from 20000 to 29999].
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1024..))]
    direct_port: Option<u16>,
    /// Path of the shoal binary on the server's node [default: the same as on this host].
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Output format: table, json, or a Go template such as '{{.Path}} {{.RequestsPerSecond}}'.
    #[arg(long, default_value = "table", value_name = "FORMAT")]
    format: Format,
}

/// How long a path may take to respond once its server runs.
const PATH_TIMEOUT: Duration = Duration::from_secs(10);
const PATH_POLL: Duration = Duration::from_millis(100);

/// One way from this host to a server.
struct Path {
    kind: Kind,
    /// The node that the client connects to.
    node: String,
    address: SocketAddr,
    rounds: Vec<Sample>,
    datapath: Datapath,
}

impl Path {
    /// Requests and transfers that failed.
    fn failed(&self) -> u64 {
        self.rounds.iter().map(|sample| sample.failed).sum()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// To a server in the host's network: nothing of Shoal's but its check that the port is not
    /// published.
    Direct,
    /// To the published port on the server's node.
    Local,
    /// To the published port on another node.
    Forwarded,
}

fn parse_step(text: &str) -> Result<Duration, String> {
    let range = Duration::from_millis(100)..=Duration::from_secs(60);
    let duration = parse_duration(text)?;
    range.contains(&duration).then_some(duration).ok_or_else(|| "use 100ms to 1m".to_owned())
}

/// Measures and prints. The services are removed however it ends.
///
/// # Errors
/// The servers do not start, the mesh does not respond, requests fail, or it is interrupted.
pub async fn run(client: &Client, args: &Args) -> Result<()> {
    anyhow::ensure!(!client.is_remote(), "bench generates its load locally: run it on a manager");
    let nodes = client.nodes().await?;
    let own = client.local().await?.info(shoal_api::InfoRequest::default()).await?.into_inner();
    let (server, ingress) = choose(&nodes, &own.node_id, args)?;
    let others = ingress.into_iter().chain([server]).filter(|node| node.id != own.node_id);
    conditions::warn_if_busy(client, &others.collect::<Vec<_>>()).await;
    let [mut interrupt, mut terminate, mut hangup] = [
        signal(SignalKind::interrupt())?,
        signal(SignalKind::terminate())?,
        signal(SignalKind::hangup())?,
    ];
    let servers = Servers::new(client);
    let measured = tokio::select! {
        measured = measure(client, &servers, server, ingress, args) => Some(measured),
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
        _ = hangup.recv() => None,
    };
    let removed = servers.remove().await;
    let measured = measured.context("interrupted").flatten();
    if let Ok(paths) = &measured {
        say(&report::listing(paths).render(&Output { format: args.format.clone(), quiet: false }));
    }
    let paths = match (measured, removed) {
        (Err(error), Err(left)) => bail!("{error:#}; {left:#}"),
        (measured, removed) => removed.and(measured)?,
    };
    let failed = paths.iter().filter(|path| path.failed() > 0);
    let failed: Vec<_> =
        failed.map(|it| format!("{} ({})", report::name(it), it.failed())).collect();
    ensure!(
        failed.is_empty(),
        "requests failed or timed out: {}. Check that the nodes stayed ready and active, and see \
         `shoal network doctor`",
        failed.join(", ")
    );
    Ok(())
}

/// The server's node, and the ingress node if the cluster has another.
fn choose<'n>(nodes: &'n [Node], own: &str, args: &Args) -> Result<(&'n Node, Option<&'n Node>)> {
    let named = |word: &Option<String>| word.as_ref().map(|word| resolve(word, nodes)).transpose();
    let (server, ingress) = (named(&args.node)?, named(&args.via)?);
    let is_ready = |node: &Node| node.state() == NodeState::Ready;
    let takes_tasks =
        |node: &Node| is_ready(node) && node.availability() == NodeAvailability::Active;
    // This node last: as client and server in one, it would measure its CPUs.
    let mut ready: Vec<&Node> = nodes.iter().filter(|node| is_ready(node)).collect();
    ready.sort_by_key(|node| (node.id == own, node.hostname()));
    let is_free = |node: &&Node| takes_tasks(node) && ingress.is_none_or(|it| it.id != node.id);
    let server = server.or_else(|| ready.iter().copied().find(is_free));
    let server = server.context(match ingress {
        Some(_) => "--via needs a second node that is ready and active: see `shoal node ls`",
        None => "no node is ready and active: see `shoal node ls`",
    })?;
    let why = if is_ready(server) { "drained or paused" } else { "not ready" };
    ensure!(takes_tasks(server), "node {} is {why}", server.hostname());
    if let Some(ingress) = ingress {
        ensure!(ingress.id != server.id, "--via and --node must be different nodes");
        ensure!(is_ready(ingress), "node {} is not ready", ingress.hostname());
    }
    Ok((server, ingress.or_else(|| ready.into_iter().find(|node| node.id != server.id))))
}

async fn measure(
    client: &Client,
    servers: &Servers<'_>,
    server: &Node,
    ingress: Option<&Node>,
    args: &Args,
) -> Result<Vec<Path>> {
    let load = Load { duration: args.duration, connections: args.connections };
    let binary = args.binary.clone().map_or_else(std::env::current_exe, Ok)?;
    let direct = args.direct_port.unwrap_or_else(|| rand::random_range(20_000..30_000));
    eprintln!("Starting the servers on {}", server.hostname());
    let longest = 3 * (PATH_TIMEOUT + args.rounds * load.longest_round());
    let published = servers.start(server, &binary, direct, longest).await?;
    let wanted = [(Kind::Direct, server, direct), (Kind::Local, server, published)];
    let forwarded = ingress.map(|node| (Kind::Forwarded, node, published));
    let mut paths = Vec::new();
    for (kind, node, port) in wanted.into_iter().chain(forwarded) {
        let address = SocketAddr::new(address_of(node)?, port);
        let name = servers.name().to_owned();
        match apart(move || reach(address, &name)).await? {
            Ok(()) => {
                paths.push(Path {
                    kind,
                    node: node.hostname().into(),
                    address,
                    rounds: Vec::new(),
                    datapath: Datapath::default(),
                });
            }
            Err(error) if kind == Kind::Direct => eprintln!(
                "WARNING: no comparison, because {address} does not respond ({error}). Allow a \
                 port in the firewall of {}, and pass it with --direct-port.",
                node.hostname()
            ),
            Err(error) if kind == Kind::Forwarded => bail!(
                "the published port {address} on {} does not respond ({error}), though it does on \
                 {}: `shoal network doctor` checks the tunnel between them, and the firewall must \
                 allow TCP ports 30000 to 32767",
                node.hostname(),
                server.hostname()
            ),
            Err(error) => bail!(
                "the published port {address} on {} does not respond ({error}): allow TCP ports \
                 30000 to 32767 between the nodes, and see `shoal network doctor`",
                node.hostname()
            ),
        }
    }
    for round in 1..=args.rounds {
        for path in &mut paths {
            eprintln!("Round {round} of {}: {}", args.rounds, report::name(path));
            let address = path.address;
            path.rounds.push(apart(move || load.round(address)).await?);
        }
        // More rounds would only wait for timeouts.
        if paths.iter().flat_map(|path| &path.rounds).any(|sample| sample.requests <= 0.0) {
            break;
        }
    }
    // The figures are worth printing without this.
    let kernels = client.kernels().await.unwrap_or_default();
    for path in &mut paths {
        path.datapath =
            Datapath::of(&kernels, server, ingress.filter(|_| path.kind == Kind::Forwarded));
    }
    Ok(paths)
}

fn address_of(node: &Node) -> Result<IpAddr> {
    let address = node.data_path_addr.parse();
    address.with_context(|| format!("node {} has no data path address", node.hostname()))
}

/// Waits until the task of this run responds.
fn reach(address: SocketAddr, name: &str) -> std::io::Result<()> {
    let deadline = Instant::now() + PATH_TIMEOUT;
    loop {
        match load::identify(address, name) {
            Err(_) if Instant::now() < deadline => std::thread::sleep(PATH_POLL),
            result => return result,
        }
    }
}

/// Runs blocking work on a thread that an interrupted process does not wait for.
async fn apart<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    let (sender, result) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().spawn(move || sender.send(work()).ok())?;
    result.await.context("the load generator failed")
}
