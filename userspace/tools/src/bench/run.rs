//! One run of `shoal bench`: the nodes that take part, the paths, and what was measured on them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context as _, Result};
use shoal_api::Node;

use super::conditions::Datapath;
use super::cpu::Cost;
use super::figures::{Figure, Sample, Summary, float};
use super::hooks::History;
use super::load::{Load, Target, Workload};

pub struct Run {
    pub workload: Workload,
    pub load: Load,
    /// The client comes first.
    pub hosts: Vec<Host>,
    pub paths: Vec<Path>,
    /// The other paths are compared with the first.
    pub has_baseline: bool,
    /// What a reader must know about the figures. No note has a name or an address in it.
    pub notes: Vec<String>,
}

/// A node that takes part.
pub struct Host {
    pub node: Node,
    /// What the output calls it.
    pub name: String,
    pub is_server: bool,
    pub history: History,
}

/// One way from this host to a server.
pub struct Path {
    pub kind: Kind,
    /// The index of the host that the client connects to.
    pub entry: usize,
    pub target: Target,
    pub rounds: Vec<Sample>,
    /// By the index of the host.
    pub costs: BTreeMap<usize, Cost>,
    /// Requests that failed while the costs were measured.
    pub failed_later: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// To a server in the host's network: nothing of Shoal's but its check that the port is not
    /// published.
    Direct,
    /// To the published port on a node that runs a task.
    Local,
    /// To the published port on another node.
    Forwarded,
    /// To a port that is published in host mode.
    HostPort,
}

impl Run {
    /// A run without paths, from `client` to tasks on `servers`.
    pub fn new(workload: Workload, load: Load, client: &Node, servers: &[&Node]) -> Self {
        let (hosts, paths, notes) = Default::default();
        let mut run = Self { workload, load, hosts, paths, has_baseline: false, notes };
        run.add_host(client);
        for server in servers {
            let at = run.add_host(server);
            run.hosts[at].is_server = true;
        }
        run
    }

    pub fn add_path(&mut self, kind: Kind, node: &Node, target: Target) {
        let (entry, (rounds, costs)) = (self.add_host(node), Default::default());
        self.paths.push(Path { kind, entry, target, rounds, costs, failed_later: 0 });
    }

    fn add_host(&mut self, node: &Node) -> usize {
        self.hosts.iter().position(|it| it.node.id == node.id).unwrap_or_else(|| {
            let (name, history) = (node.hostname().to_owned(), History::default());
            self.hosts.push(Host { node: node.clone(), name, is_server: false, history });
            self.hosts.len() - 1
        })
    }

    /// What people call a path.
    pub fn name(&self, path: &Path) -> String {
        let way = match path.kind {
            Kind::Direct => "direct to",
            Kind::Local => "mesh at",
            Kind::Forwarded => "mesh via",
            Kind::HostPort => "host port on",
        };
        format!("{way} {}", self.hosts[path.entry].name)
    }

    /// The path that another is compared with.
    pub fn baseline_of(&self, path: &Path) -> Option<&Path> {
        self.paths.first().filter(|first| self.has_baseline && first.kind != path.kind)
    }

    /// What a host does on a path. It is empty if the host has no part in it.
    pub fn roles(&self, path: &Path, host: usize) -> Vec<&'static str> {
        let is_ingress = host == path.entry && path.kind == Kind::Forwarded;
        let is_server = self.hosts[host].is_server;
        let roles = [(host == 0, "client"), (is_ingress, "ingress"), (is_server, "server")];
        roles.into_iter().filter_map(|(has, role)| has.then_some(role)).collect()
    }

    /// The indices of the hosts that have a part in a path.
    pub fn hosts_of(&self, path: &Path) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| !self.roles(path, *host).is_empty()).collect()
    }

    /// A path has a form only if it is forwarded to a single node.
    pub fn datapath<'r>(&'r self, path: &Path) -> Datapath {
        let reported = |host: &'r Host| (&host.node, &host.history.last);
        let servers: Vec<_> = self.hosts.iter().filter(|host| host.is_server).collect();
        let server = match (path.kind, &servers[..]) {
            (Kind::Forwarded, [server]) => Some(reported(server)),
            _ => None,
        };
        Datapath::of(reported(&self.hosts[path.entry]), server)
    }
}

impl Path {
    /// Requests and transfers that failed.
    pub fn failed(&self) -> u64 {
        self.rounds.iter().map(|sample| sample.failed).sum::<u64>() + self.failed_later
    }

    pub fn summary(&self, figure: Figure) -> Option<Summary> {
        Summary::of(&self.rounds, figure)
    }

    /// The fraction of the UDP requests of all rounds that got no response.
    pub fn loss(&self) -> Option<f64> {
        let sum = |count: fn(&Sample) -> u64| self.rounds.iter().map(count).sum::<u64>();
        let sent = sum(|it| it.datagrams);
        (sent > 0).then(|| float(sum(|it| it.lost)) / float(sent))
    }
}

pub fn address_of(node: &Node) -> Result<IpAddr> {
    let address = node.data_path_addr.parse();
    address.with_context(|| format!("node {} has no data path address", node.hostname()))
}

#[cfg(test)]
pub mod tests {
    use std::time::Duration;

    use shoal_api::NodeDescription;

    use super::super::figures::tests::rounds;
    use super::*;

    pub fn node(name: &str) -> Node {
        let description = NodeDescription { hostname: name.into(), ..NodeDescription::default() };
        Node { id: format!("id-{name}"), description: Some(description), ..Node::default() }
    }

    /// A run from `n1` to `n2`, with these rates of requests directly and through the mesh.
    pub fn run(direct: &[f64], mesh: &[f64]) -> Run {
        let (load, server) =
            (Load { duration: Duration::from_secs(1), connections: 1 }, node("n2"));
        let mut run = Run::new(Workload::Responder, load, &node("n1"), &[&server]);
        run.has_baseline = true;
        for (at, (kind, rates)) in [(Kind::Direct, direct), (Kind::Local, mesh)].iter().enumerate()
        {
            run.add_path(*kind, &server, Target { address: ([10, 0, 0, 2], 80).into(), udp: None });
            run.paths[at].rounds = rounds(rates);
        }
        run
    }
}
