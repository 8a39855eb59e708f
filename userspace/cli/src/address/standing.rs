//! Who announces a floating IP, from what the nodes have told the leader.

use std::fmt;
use std::net::IpAddr;

use serde_json::{Value, json};
use shoal_api::{Address, Announce, FloatingReport, FloatingState, Node, NodeState};

use crate::client::Client;

/// Each node's reports.
pub struct Reports(Vec<(Node, Vec<FloatingReport>)>);

/// How one IP stands.
#[derive(Debug, PartialEq, Eq)]
pub enum Standing {
    /// By these nodes, while so many others are ready to take over.
    Announced(Vec<String>, usize),
    /// Something else sends its packets to the nodes.
    External,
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
    /// # Errors
    /// What the daemon answered.
    pub async fn fetch(client: &Client) -> anyhow::Result<Self> {
        let (mut nodes, mut kernels) = (client.nodes().await?, client.kernels().await?);
        nodes.sort_by(|one, other| crate::human::natural(one.hostname(), other.hostname()));
        kernels.retain(|it| it.kernel.as_ref().is_some_and(|kernel| !kernel.floating.is_empty()));
        let with_reports = |node: Node| {
            let own = kernels.iter_mut().find(|it| it.node_id == node.id)?;
            Some((node, own.kernel.take()?.floating))
        };
        Ok(Self(nodes.into_iter().filter_map(with_reports).collect()))
    }

    /// Without the last words of nodes that are down.
    fn of(&self, ip: IpAddr) -> impl Iterator<Item = (&Node, &FloatingReport)> {
        let nodes = self.0.iter().filter(|(node, _)| node.state() != NodeState::Down);
        nodes.filter_map(move |(node, all)| {
            Some((node, all.iter().find(|it| it.ip.parse() == Ok(ip))?))
        })
    }

    pub fn standing(&self, ip: IpAddr, announce: Announce) -> Standing {
        let all = |state| self.of(ip).filter(move |(_, report)| report.state() == state);
        let first = |state| all(state).next();
        let names: Vec<_> =
            all(FloatingState::Announcing).map(|(node, _)| node.hostname().to_owned()).collect();
        if announce == Announce::None {
            Standing::External
        } else if !names.is_empty() {
            Standing::Announced(names, all(FloatingState::Standby).count())
        } else if let Some((node, _)) = first(FloatingState::HostAddress) {
            Standing::HostAddress(node.hostname().to_owned())
        } else if let Some((_, report)) = first(FloatingState::Standby) {
            Standing::Conflict(report.mac.clone())
        } else if first(FloatingState::Probing).is_some() {
            Standing::Probing
        } else if first(FloatingState::NoLink).is_some() {
            Standing::NoLink
        } else {
            Standing::NoNode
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
    pub fn troubles(&self, address: &Address) -> Vec<String> {
        let announce = address.spec.clone().unwrap_or_default().announce();
        let trouble = |ip| {
            let standing = self.standing(ip, announce);
            let remedy = standing.remedy()?;
            Some(format!(
                "{ip} of address {} is not announced: {standing}; {remedy}",
                address.name()
            ))
        };
        address.ips().filter_map(trouble).collect()
    }
}

impl Standing {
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
            Self::Announced(..) | Self::External => return None,
            Self::Probing => "that takes about two seconds",
            Self::Conflict(_) | Self::HostAddress(_) => "free the IP there, or use another",
            Self::NoLink => {
                "name the interface with --interface, or use --announce route or --announce none"
            }
            Self::NoNode => "check its constraints, and `shoal node ls`",
        })
    }
}

impl fmt::Display for Standing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Announced(_, 0) => write!(f, "announced"),
            Self::Announced(_, standbys) => write!(f, "announced, {standbys} on standby"),
            Self::External => write!(f, "served"),
            Self::Probing => write!(f, "probing"),
            Self::Conflict(mac) => write!(f, "conflict with {mac}"),
            Self::HostAddress(node) => write!(f, "conflict with an address of node {node}"),
            Self::NoLink => write!(f, "no node has an interface in its subnet"),
            Self::NoNode => write!(f, "no eligible node"),
        }
    }
}
