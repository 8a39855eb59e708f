//! `shoal flows`: connections as they begin and end, from the nodes of their tasks.
//!
//! Each node logs only while this command is connected to it. The list of nodes is read again every
//! few seconds, so the command follows tasks that move and daemons that restart.

mod line;
mod summary;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::ensure;
use futures::stream::{LocalBoxStream, SelectAll};
use futures::{FutureExt as _, StreamExt as _};
use ipnetwork::IpNetwork;
use shoal_api::{FlowsRequest, FlowsResponse, InfoResponse, NodeRole, NodeState, escape};
use shoal_client::Client;
use shoal_client::node::NodeRuntime;
use shoal_docker_model::resolve::resolve;
use shoal_terminal::listing::Format;
use shoal_terminal::output::json_line;
use shoal_terminal::{say, sentence};
use tokio::time::sleep;

use crate::parse;

/// Between two looks at which nodes have tasks.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// Nodes at a time: each takes two connections of the leader.
const NODES_MAX: usize = 200;

/// Flags of `shoal flows`.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  shoal flows --service web
  shoal flows --failed --format json
  shoal flows --client 198.51.100.0/24 --count 20
  shoal flows --summary --failed")]
pub struct Args {
    /// Show only connections to this service. Repeatable.
    #[arg(long, value_name = "SERVICE")]
    service: Vec<String>,
    /// Show only connections to the tasks of this node. Repeatable.
    #[arg(long, value_name = "NODE")]
    node: Vec<String>,
    /// Show only connections from this IP address or CIDR.
    #[arg(long, value_name = "ADDRESS", value_parser = client)]
    client: Option<IpNetwork>,
    /// Show only refused and reset connections.
    #[arg(long)]
    failed: bool,
    /// Print the totals by caller, service and port instead, with what network policies have
    /// denied, and exit. --service then also matches the caller, and --failed means denied.
    #[arg(long, conflicts_with_all = ["node", "client", "count"])]
    summary: bool,
    /// Exit after N events.
    #[arg(short = 'n', long, value_name = "N")]
    count: Option<u64>,
    /// Output format: table, json, or a Go template such as '{{.Client}} {{.Event}}'.
    #[arg(long, default_value = "table", value_name = "FORMAT")]
    format: Format,
}

fn client(text: &str) -> Result<IpNetwork, String> {
    text.parse::<std::net::IpAddr>()
        .map_or_else(|_| parse::network(text), |ip| Ok(ip.to_canonical().into()))
}

/// Whose logs are wanted.
struct Selection {
    own: InfoResponse,
    /// Ids; empty for all.
    services: Vec<String>,
    nodes: Vec<String>,
    request: FlowsRequest,
}

/// Names of nodes, fit for a terminal, by id.
type Names = BTreeMap<String, String>;
/// What a node says, with its id. It ends with an error.
type Responses<'a> = LocalBoxStream<'a, (String, anyhow::Result<FlowsResponse>)>;

/// Prints events until the user ends it.
///
/// # Errors
/// A name that means nothing, too many nodes, or what the daemon answered at first.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    if args.summary {
        return summary::run(client, &args.service, args.failed, &args.format).await;
    }
    let selection = Selection::new(client, &args).await?;
    let mut names = selection.nodes(client).await?;
    let mut streams: SelectAll<_> = names.keys().map(|id| selection.follow(client, id)).collect();
    let mut followed: BTreeSet<String> = names.keys().cloned().collect();
    // Nodes that have not responded yet, and those whose failure the user knows of.
    let (mut awaited, mut failed) = (Some(followed.clone()), BTreeSet::new());
    let refreshed = || sleep(REFRESH_INTERVAL).then(|()| selection.nodes(client)).boxed_local();
    let (mut refresh, mut left) = (refreshed(), args.count.unwrap_or(u64::MAX));
    if args.format == Format::Table {
        say(line::HEADER);
    }
    while left > 0 {
        if awaited.take_if(|awaited| awaited.is_empty()).is_some() {
            ensure!(
                names.is_empty() || failed.len() < names.len(),
                "flow logging is not available on any node"
            );
            eprintln!(
                "Watching {} of {} ready nodes. Press Ctrl-C to stop.",
                names.len() - failed.len().min(names.len()),
                names.len()
            );
        }
        tokio::select! {
            nodes = &mut refresh => {
                // Without a leader, the nodes that are known are tried again.
                let nodes = nodes.unwrap_or_else(|_| names.clone());
                let new = nodes.keys().filter(|id| followed.insert((*id).clone()));
                streams.extend(new.map(|id| selection.follow(client, id)));
                names.extend(nodes);
                refresh = refreshed();
            }
            Some((id, response)) = streams.next() => {
                if let Some(awaited) = &mut awaited {
                    awaited.remove(&id);
                }
                let name = &names[&id];
                match response {
                    Ok(response) => {
                        if failed.remove(&id) {
                            eprintln!("{name}: watching again");
                        }
                        print(&response, name, &args.format, &mut left);
                    }
                    Err(error) => {
                        followed.remove(&id);
                        if failed.insert(id) {
                            eprintln!("{name}: its connections are not shown: {}", escape::terminal(&sentence(&error)));
                        }
                    }
                }
            }
        }
    }
    Ok(())
}

fn print(response: &FlowsResponse, node: &str, format: &Format, left: &mut u64) {
    if response.lost > 0 {
        eprintln!(
            "{node}: {} events were omitted because the rate is too high: use a filter",
            response.lost
        );
    }
    let mut lines = String::new();
    for event in response.events.iter().take(usize::try_from(*left).unwrap_or(usize::MAX)) {
        lines += &match format {
            Format::Table => escape::terminal(&line::text(event, node)).into_owned(),
            Format::Json => json_line(&line::json(event, node)),
            Format::Template(template) | Format::Columns(template) => {
                template.render_row(&line::json(event, node))
            }
        };
        lines.push('\n');
        *left -= 1;
    }
    say(&lines);
}

impl Selection {
    async fn new(client: &Client, args: &Args) -> anyhow::Result<Self> {
        let own = client.info().await?;
        let network = args.client.map(|network| network.to_string()).unwrap_or_default();
        let request =
            FlowsRequest { services: args.service.clone(), client: network, failed: args.failed };
        let mut selection = Self { own, services: Vec::new(), nodes: Vec::new(), request };
        if selection.is_worker() && args.node.iter().all(|name| *name == selection.own.name) {
            return Ok(selection);
        }
        let services: Vec<shoal_api::Service> = client.candidates(&args.service).await?;
        let nodes = client.nodes().await?;
        for name in &mut selection.request.services {
            let service = resolve(name, &services)?;
            selection.services.push(service.id.clone());
            service.name().clone_into(name);
        }
        for word in &args.node {
            selection.nodes.push(resolve(word, &nodes)?.id.clone());
        }
        let wanted =
            nodes.iter().filter(|it| args.node.is_empty() || selection.nodes.contains(&it.id));
        for node in wanted.filter(|node| node.state() != NodeState::Ready) {
            let name = escape::terminal(node.hostname());
            eprintln!("{name}: its connections are not shown until it is ready");
        }
        Ok(selection)
    }

    fn is_worker(&self) -> bool {
        !self.own.node_id.is_empty() && self.own.role() == NodeRole::Worker
    }

    /// The ready nodes that are wanted and have such tasks.
    async fn nodes(&self, client: &Client) -> anyhow::Result<Names> {
        let named = |id: &str, name: &str| (id.to_owned(), escape::terminal(name).into_owned());
        if self.is_worker() {
            return Ok([named(&self.own.node_id, &self.own.name)].into());
        }
        let mut nodes = client.nodes().await?;
        nodes.retain(|node| {
            node.state() == NodeState::Ready
                && (self.nodes.is_empty() || self.nodes.contains(&node.id))
        });
        // In a small cluster, all are watched: a task's first connections would be missed else.
        // So they are for failures, because any node refuses the clients of a service without
        // tasks.
        let all_up_to = if self.request.failed { NODES_MAX } else { NODES_MAX / 10 };
        if nodes.len() > all_up_to && !self.services.is_empty() {
            let services: Vec<&str> = self.services.iter().map(String::as_str).collect();
            let tasks = client.tasks_and_forwarders(&services, &[]).await?;
            let hosts: BTreeSet<&str> = tasks
                .iter()
                .filter(|it| !it.state().is_terminal())
                .map(|it| &*it.node_id)
                .collect();
            nodes.retain(|node| hosts.contains(&*node.id));
        }
        let count = nodes.len();
        ensure!(
            count <= NODES_MAX,
            "flow logging on {count} nodes exceeds the limit of {NODES_MAX}: use --service or \
             --node"
        );
        Ok(nodes.iter().map(|node| named(&node.id, node.hostname())).collect())
    }

    /// What a node logs, up to the first error.
    fn follow<'a>(&'a self, client: &'a Client, node_id: &str) -> Responses<'a> {
        let node = NodeRuntime::ready(client, node_id, &self.own.node_id);
        let (id, responses) = (node_id.to_owned(), node.follow_flows(self.request.clone()));
        responses.map(move |response| (id.clone(), response)).boxed_local()
    }
}
