//! Finds the nodes that a ban locks out.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ipnetwork::IpNetwork;

use super::listed;
use crate::{Node, escape};

/// The names of nodes, for a message; `None` without any.
pub fn hostnames<'n>(nodes: impl IntoIterator<Item = &'n Node>) -> Option<String> {
    let names: BTreeSet<&str> = nodes.into_iter().map(Node::hostname).collect();
    listed(names.into_iter().map(escape::terminal))
}

/// Warns of entries of a deny list that contain a node's address.
pub fn banned_nodes_warning<'n>(
    denied: &BTreeSet<IpNetwork>,
    nodes: impl IntoIterator<Item = &'n Node>,
) -> Option<String> {
    let (mut entries, mut banned) = (BTreeSet::new(), Vec::new());
    for node in nodes {
        let advertised = node.addr.parse().ok().map(|addr: SocketAddr| addr.ip());
        let ips = [advertised, node.data_path_addr.parse().ok(), node.nat_addr.parse().ok()];
        for entry in ips.into_iter().flatten().flat_map(supernets).filter(|it| denied.contains(it))
        {
            entries.insert(entry);
            banned.push(node);
        }
    }
    Some(format!(
        "the ban of {} covers the cluster's own nodes ({}): they and their tasks cannot use \
         published ports through another node or a floating IP. If that is not intended, remove it",
        listed(entries)?,
        hostnames(banned)?
    ))
}

/// All networks that contain an address: far fewer than a deny list may have entries.
fn supernets(ip: IpAddr) -> impl Iterator<Item = IpNetwork> {
    (0..=128)
        .map_while(move |bits| IpNetwork::new(IpNetwork::new(ip, bits).ok()?.network(), bits).ok())
}
