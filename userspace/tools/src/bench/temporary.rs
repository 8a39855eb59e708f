//! Plans a run against the temporary servers: chooses their node, and finds the paths to them.
//!
//! A path gets load only after this run's own server has responded there.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use shoal_api::{Node, NodeAvailability, NodeState, escape};
use shoal_docker_model::resolve::resolve;

use super::args::Args;
use super::http::{Connection, Resource};
use super::load::{Load, SMALL_DATAGRAM, Target, Workload};
use super::meter::apart;
use super::run::{Kind, Run, address_of};
use super::servers::Servers;
use super::{cpu, udp};

/// How long a path may take to respond once its server runs.
const PATH_TIMEOUT: Duration = Duration::from_secs(10);
const PATH_POLL: Duration = Duration::from_millis(100);

/// The server's node, and the ingress node if the cluster has another.
pub fn choose<'n>(
    nodes: &'n [Node],
    own: &str,
    args: &Args,
) -> Result<(&'n Node, Option<&'n Node>)> {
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

/// Starts the servers, and returns the paths on which they respond.
pub async fn plan(
    servers: &Servers<'_>,
    own: &Node,
    (server, ingress): (&Node, Option<&Node>),
    load: Load,
    args: &Args,
) -> Result<Run> {
    let binary = args.binary.clone().map_or_else(std::env::current_exe, Ok)?;
    let direct = args.direct_port.unwrap_or_else(|| rand::random_range(20_000..30_000));
    eprintln!("Starting the servers on {}", escape::terminal(server.hostname()));
    let longest = 3 * (PATH_TIMEOUT + args.rounds * load.longest_round() + cpu::LOAD_MAX);
    let published = servers.start(server, &binary, direct, !args.no_udp, longest).await?;
    let wanted = [(Kind::Direct, server), (Kind::Local, server)];
    let mut run = Run::new(Workload::Responder, load, own, &[server]);
    for (kind, node) in wanted.into_iter().chain(ingress.map(|node| (Kind::Forwarded, node))) {
        let (port, udp_port) = match kind {
            Kind::Direct => (direct, (!args.no_udp).then_some(direct)),
            _ => (published.tcp, published.udp),
        };
        let (address, host) = (SocketAddr::new(address_of(node)?, port), node.hostname());
        let name = servers.name().to_owned();
        match apart(move || reach(address, &name)).await? {
            Ok(()) => {
                let udp = udp_port.map(|port| SocketAddr::new(address.ip(), port));
                let udp = reach_udp(udp, servers.name(), host).await?;
                run.add_path(kind, node, Target { address, udp });
            }
            Err(error) if kind == Kind::Direct => eprintln!(
                "WARNING: no comparison, because {address} does not respond ({error}). Allow a \
                 port in the firewall of {}, and pass it with --direct-port.",
                escape::terminal(host)
            ),
            Err(error) if kind == Kind::Forwarded => bail!(
                "the published port {address} on {host} does not respond ({error}), though it does \
                 on {}: `shoal network doctor` checks the tunnel between them, and the firewall \
                 must allow TCP ports 30000 to 32767",
                server.hostname()
            ),
            Err(error) => bail!(
                "the published port {address} on {host} does not respond ({error}): allow TCP \
                 ports 30000 to 32767 between the nodes, and see `shoal network doctor`"
            ),
        }
    }
    run.has_baseline = run.paths[0].kind == Kind::Direct;
    Ok(run)
}

/// Waits until the task of this run responds.
fn reach(address: SocketAddr, name: &str) -> io::Result<()> {
    let identify = || {
        let mut connection = Connection::open(address)?;
        connection.exchange(&Resource::root().request(address, "close"))?;
        is_from(connection.body(), name)
    };
    let deadline = Instant::now() + PATH_TIMEOUT;
    loop {
        match identify() {
            Err(_) if Instant::now() < deadline => std::thread::sleep(PATH_POLL),
            result => return result,
        }
    }
}

/// Returns the address if the task of this run responds there, and warns otherwise.
async fn reach_udp(
    address: Option<SocketAddr>,
    name: &str,
    host: &str,
) -> Result<Option<SocketAddr>> {
    let Some(address) = address else { return Ok(None) };
    let response = apart(move || udp::ask(address, &SMALL_DATAGRAM)).await?;
    let Err(error) = response.and_then(|it| is_from(&it, name)) else { return Ok(Some(address)) };
    eprintln!(
        "WARNING: one path has no UDP figures, because {address}/udp does not respond ({error}). \
         Allow that port in the firewall of {}, or pass --no-udp.",
        escape::terminal(host)
    );
    Ok(None)
}

/// Succeeds if a response comes from the server with this name.
fn is_from(response: &[u8], name: &str) -> io::Result<()> {
    match serde_json::from_slice::<serde_json::Value>(response) {
        Ok(response) if response["task"] == name => Ok(()),
        _ => Err(io::Error::other("the port is in use by another server")),
    }
}
