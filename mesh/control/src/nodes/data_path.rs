//! Data-path addresses: each belongs to one node, since packets between nodes are told apart by it.
//!
//! A ready node keeps its address. A node that is not ready loses it to another one that comes with
//! the same address: its host was set up anew, or the address moved to another host. If the first
//! node comes back, it says which address it has then.

use std::net::IpAddr;

use shoal_api::{Node, NodeState};

use crate::draft::Draft;
use crate::refusal::Refusal;
use crate::store::Store;

/// Checks that a node may have this address.
pub(crate) fn check(store: &Store, node_id: &str, addr: &str) -> Result<(), Refusal> {
    let address = parse(addr)?;
    let mut ready = store.nodes_at(address).filter(|node| node.state() == NodeState::Ready);
    match ready.next() {
        // Older releases let two nodes have the same address. Neither loses it for that.
        Some(first) if first.id != node_id && ready.all(|node| node.id != node_id) => {
            let (addr, id, name) = (addr.to_owned(), first.id.clone(), first.hostname().to_owned());
            Err(Refusal::DataPathTaken { addr, id, name })
        }
        _ => Ok(()),
    }
}

/// Checks that a joining node could exchange packets with the others.
pub(crate) fn check_peers(store: &Store, node_id: &str, addr: &str) -> Result<(), Refusal> {
    let own = parse(addr)?.to_canonical();
    let others = || {
        let others = store.nodes().filter(|node| node.id != node_id);
        others.filter_map(|node| Some(parse(&node.data_path_addr).ok()?.to_canonical()))
    };
    let kind = |address: IpAddr| (address.is_loopback(), address.is_ipv4());
    match others().next() {
        Some(other) if others().all(|other| kind(other) != kind(own)) => {
            Err(if other.is_loopback() == own.is_loopback() {
                Refusal::DataPathFamily { own, other }
            } else {
                Refusal::DataPathLoopback { own, other }
            })
        }
        _ => Ok(()),
    }
}

/// Reads an address. All nodes must be able to send packets there.
pub(crate) fn parse(addr: &str) -> Result<IpAddr, Refusal> {
    let expected = "the data path needs an IP address without a port";
    addr.parse().map_err(|_| Refusal::Address { addr: addr.to_owned(), expected })
}

/// Takes the address away from nodes that are not ready. If it stayed, the entry of this node in
/// the data plane's tables would go when one of them is removed.
pub(crate) fn take(draft: &mut Draft<'_>, node: &Node) {
    let Ok(address) = parse(&node.data_path_addr) else { return };
    let others = draft.nodes_at(address);
    let others = others.filter(|it| it.id != node.id && it.state() != NodeState::Ready);
    let others: Vec<_> = others.cloned().collect();
    for other in others {
        draft.put(Node { data_path_addr: String::new(), ..Node::clone(&other) });
    }
}
