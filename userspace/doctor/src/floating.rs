//! Who announces a floating IP, from what the nodes have told the leader.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use serde_json::{Value, json};
use shoal_api::text::natural;
use shoal_api::{
    Address, Announce, FloatingReport, FloatingState, Node, NodeProgress, NodeState, Task,
};
use shoal_client::Client;

/// Each node's reports.
pub struct Reports(Vec<(Node, Vec<FloatingReport>)>);

/// The status of one floating IP.
#[derive(Debug, PartialEq, Eq)]
pub enum Announcement {
    /// These nodes announce it, and this many others are ready to take over.
    Announced(Vec<String>, usize),
    /// Something else sends its packets to the nodes. A MAC address outside the cluster may answer
    /// for it: that is a conflict on a LAN, but normal in a cloud.
    External(Option<String>),
    /// The nodes are finding out whether anybody has it.
    Probing,
    /// This MAC address answers for it, and no node says that it is its own.
    Conflict(String),
    /// This node has it by other means.
    HostAddress(String),
    /// No node that may announce it is on its link.
    NoLink,
    /// No node says anything of it, or all have withdrawn their routes.
    NoNode,
}

impl Reports {
    /// Reads the reports from the leader.
    pub async fn fetch(client: &Client) -> anyhow::Result<Self> {
        Ok(Self::new(&client.nodes().await?, &client.kernels().await?))
    }

    pub(crate) fn new(nodes: &[Node], progress: &[NodeProgress]) -> Self {
        let kernels = progress.iter().filter_map(|it| Some((&it.node_id, it.kernel.as_ref()?)));
        let kernels = Vec::from_iter(kernels.filter(|(_, kernel)| !kernel.floating.is_empty()));
        let with_reports = |node: &Node| {
            let own = kernels.iter().find(|(id, _)| **id == node.id);
            (node.clone(), own.map(|(_, kernel)| kernel.floating.clone()).unwrap_or_default())
        };
        let mut all = Vec::from_iter(nodes.iter().map(with_reports));
        all.sort_by(|one, other| natural(one.0.hostname(), other.0.hostname()));
        Self(all)
    }

    /// The reports about an IP, except those of nodes that are down.
    fn of(&self, ip: IpAddr) -> impl Iterator<Item = (&Node, &FloatingReport)> {
        let nodes = self.0.iter().filter(|(node, _)| node.state() != NodeState::Down);
        nodes.filter_map(move |(node, all)| {
            Some((node, all.iter().find(|it| it.ip.parse() == Ok(ip))?))
        })
    }

    /// A holder without its daemon cannot report that it has lost the IP to another node.
    fn announcers(&self, ip: IpAddr, announce: Announce) -> Vec<&Node> {
        let nodes = self.of(ip).filter(|(_, report)| report.state() == FloatingState::Announcing);
        let mut nodes: Vec<&Node> = nodes.map(|(node, _)| node).collect();
        let is_ready = |node: &&Node| node.state() == NodeState::Ready;
        if announce == Announce::Arp && nodes.iter().any(is_ready) {
            nodes.retain(is_ready);
        }
        nodes
    }

    /// Warnings by node ID: of IPs with several holders, and of services on the host network whose
    /// nodes announce no IP.
    pub(crate) fn warnings(&self, addresses: &[Address], tasks: &[Task]) -> Vec<(String, String)> {
        let (mut warnings, mut announcers) = (Vec::new(), BTreeSet::new());
        for address in addresses {
            let announce = address.spec.clone().unwrap_or_default().announce();
            for ip in address.ips() {
                let nodes = self.announcers(ip, announce);
                announcers.extend(nodes.iter().map(|node| &node.id));
                if let (Announce::Arp, [one, other, ..]) = (announce, &nodes[..]) {
                    let warning = format!(
                        "{} holds {ip} too: unless it has just moved, ARP and NDP do not pass \
                         between them. In a cloud, use --announce none",
                        other.hostname()
                    );
                    warnings.push((one.id.clone(), warning));
                }
            }
        }
        let tasks = tasks.iter().filter(|task| task.holds_host_network_ports());
        let served = tasks.clone().filter(|task| announcers.contains(&task.node_id));
        let served: BTreeSet<_> = served.map(|task| &task.service_id).collect();
        for task in tasks.filter(|it| !announcers.is_empty() && !served.contains(&it.service_id)) {
            let warning = format!(
                "no floating IP routes to task {} on the host network. If one should, give an \
                 address the service's constraints",
                task.name()
            );
            warnings.push((task.node_id.clone(), warning));
        }
        warnings
    }

    /// Works out who announces an IP, or why nobody does.
    pub fn announcement(&self, ip: IpAddr, announce: Announce) -> Announcement {
        let all = |state| self.of(ip).filter(move |(_, report)| report.state() == state);
        let first = |state| all(state).next();
        let names = self.announcers(ip, announce).into_iter().map(|it| it.hostname().to_owned());
        let names: Vec<_> = names.collect();
        if announce == Announce::None {
            Announcement::External(first(FloatingState::Standby).map(|(_, it)| it.mac.clone()))
        } else if announce == Announce::Route
            && let Some((_, report)) = first(FloatingState::Standby)
        {
            // Nodes that are not on the IP's link announce it all the same.
            Announcement::Conflict(report.mac.clone())
        } else if !names.is_empty() {
            Announcement::Announced(names, all(FloatingState::Standby).count())
        } else if let Some((node, _)) = first(FloatingState::HostAddress) {
            Announcement::HostAddress(node.hostname().to_owned())
        } else if let Some((_, report)) = first(FloatingState::Standby) {
            Announcement::Conflict(report.mac.clone())
        } else if first(FloatingState::Probing).is_some() {
            Announcement::Probing
        } else if first(FloatingState::NoLink).is_some() {
            Announcement::NoLink
        } else {
            Announcement::NoNode
        }
    }

    /// Whether more reports would change nothing. In an election, a standby may report before the
    /// holder does, which looks like a conflict unless all nodes name the same host.
    pub fn is_settled(&self, ip: IpAddr, announce: Announce) -> bool {
        match self.announcement(ip, announce) {
            Announcement::Conflict(mac) if announce == Announce::Arp => {
                self.of(ip).filter(|(_, report)| report.mac == mac).count() == self.0.len()
            }
            other => other.is_conflict() || other.remedy().is_none(),
        }
    }

    /// Each node's part in an IP.
    pub fn documents(&self, ip: IpAddr) -> Vec<Value> {
        let document = |(node, report): (&Node, &FloatingReport)| {
            json!({
                "Node": node.hostname(),
                "NodeID": node.id,
                "State": report.state().word(),
                "Interface": report.interface,
                "AnsweringMAC": report.mac,
            })
        };
        self.of(ip).map(document).collect()
    }

    /// The IPs of an address that nobody announces, each with the cause and the remedy.
    pub fn problems(&self, address: &Address) -> Vec<String> {
        let announce = address.spec.clone().unwrap_or_default().announce();
        let problem = |ip| {
            let announcement = self.announcement(ip, announce);
            let remedy = announcement.remedy()?;
            Some(format!(
                "{ip} of address {} is not announced: {announcement}; {remedy}",
                address.name()
            ))
        };
        address.ips().filter_map(problem).collect()
    }
}

impl Announcement {
    /// The nodes that announce the IP.
    pub fn nodes(&self) -> &[String] {
        match self {
            Self::Announced(nodes, _) => nodes,
            _ => &[],
        }
    }

    /// Whether another host has the IP.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Conflict(_) | Self::HostAddress(_))
    }

    fn remedy(&self) -> Option<&'static str> {
        Some(match self {
            Self::Announced(..) | Self::External(_) => return None,
            Self::Probing => "that takes about two seconds",
            Self::Conflict(_) | Self::HostAddress(_) => "free the IP there, or use another",
            Self::NoLink => {
                "specify the interface with --interface, or use --announce route or --announce none"
            }
            Self::NoNode => "check its constraints, and `shoal node ls`",
        })
    }
}

impl fmt::Display for Announcement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Announced(_, 0) => write!(f, "announced"),
            Self::Announced(_, standbys) => write!(f, "announced, {standbys} on standby"),
            Self::External(None) => write!(f, "served"),
            Self::External(Some(mac)) => write!(f, "served, but {mac} answers ARP or NDP for it"),
            Self::Probing => write!(f, "probing"),
            Self::Conflict(mac) => write!(f, "conflict with {mac}"),
            Self::HostAddress(node) => write!(f, "conflict with an address of node {node}"),
            Self::NoLink => write!(f, "no node has an interface in its subnet"),
            Self::NoNode => write!(f, "no eligible node"),
        }
    }
}
