//! Replies that must leave by another node than before.
//!
//! A flow learns its ingress node from its client's packets. A client that only receives has none
//! to send, so when a floating IP moves, the task's node rewrites its flows itself. Any node that
//! serves the IP will do: the client's next packet names the right one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

use shoal_datapath::abi::{Address, Flow, FlowKey, NODE_LOCAL};
use shoal_routing::keys::address_bytes;
use tracing::{info, warn};

use crate::bpf_maps::flow_table::FlowTable;

/// Which flows go where.
#[derive(Debug, Default)]
pub(super) struct Moves(BTreeMap<Address, Move>);

#[derive(Debug)]
struct Move {
    to: u16,
    /// Nodes whose flows stay with them.
    kept: BTreeSet<u16>,
}

impl Moves {
    /// The flows to an IP leave by a node, but for those of the nodes in `kept`.
    pub(super) fn add(&mut self, ip: IpAddr, to: u16, kept: &BTreeSet<u16>) {
        let known =
            self.0.entry(address_bytes(ip)).or_insert_with(|| Move { to, kept: kept.clone() });
        known.to = to;
        known.kept.retain(|node| kept.contains(node));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Walks the whole table, so it blocks for milliseconds.
    ///
    /// * `maps` - where the table is pinned.
    pub(super) fn apply(self, maps: &Path) {
        let moved = FlowTable::open(maps)
            .and_then(|mut table| table.move_flows(|key, flow| self.node_of(key, flow)));
        match moved {
            Ok(0) => {}
            Ok(flows) => info!(flows, "rerouted floating IP replies through another node"),
            Err(error) => {
                warn!(%error, "failed to reroute floating IP replies; each flow recovers on its \
                               client's next packet");
            }
        }
    }

    fn node_of(&self, key: &FlowKey, flow: &Flow) -> Option<u16> {
        let Move { to, kept } = self.0.get(&flow.frontend)?;
        // On an overlay network, behind a node's bridge, or on the holder itself.
        let is_inside =
            flow.node == 0 || flow.client_end & NODE_LOCAL != 0 || key.client == flow.frontend;
        (!is_inside && flow.node != *to && !kept.contains(&flow.node)).then_some(*to)
    }
}
