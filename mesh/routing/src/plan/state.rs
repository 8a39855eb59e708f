//! What a node knows of the cluster, from which it makes its plans.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::{
    DenyList, RouteAddress, RouteBackend, RouteNetwork, RouteNode, RouteService, RouteVirtualIp,
    Task,
};
use shoal_datapath::abi::Backend;

use super::cached_ring::Ring;
use super::denied::Denied;
use super::former::Former;
use super::problem::Problem;
use crate::local_view::{LocalView, Reach, Unhealthy};
use crate::names::Names;

/// The node's assignments, by number.
#[derive(Debug, Default)]
pub struct State {
    pub(super) index: u64,
    /// Index of the last assignments that changed a route.
    pub(super) routes_index: u64,
    pub(super) nodes: BTreeMap<u32, RouteNode>,
    pub(super) networks: BTreeMap<u32, RouteNetwork>,
    pub(super) services: BTreeMap<u32, RouteService>,
    pub(super) backends: BTreeMap<u32, RouteBackend>,
    pub(super) virtual_ips: BTreeMap<u32, RouteVirtualIp>,
    pub(super) host_network_tasks: BTreeMap<String, Task>,
    pub(super) addresses: Vec<RouteAddress>,
    pub(super) encryption: Option<shoal_api::Encryption>,
    /// The last complete set had no `encryption`, so it is that of an earlier one.
    pub(super) keeps_encryption: bool,
    /// The shards of the cluster's deny list, and the same as entries.
    pub(super) deny_lists: BTreeMap<u32, DenyList>,
    pub(super) denied: Denied,
    pub(super) names: Names,
    pub(super) former: Former,
    /// The last plan's rings.
    pub(super) rings: BTreeMap<u32, Ring>,
    /// The last plan's backends, which the numbers in its rings refer to.
    pub(super) named: BTreeMap<u32, Backend>,
    pub(super) problems: Vec<Problem>,
    pub(super) local_view: LocalView,
    /// The nodes that the last plan took for silent or down.
    pub(super) silent: BTreeSet<u16>,
    /// The rings of the last plan whose best backend is not reached as it should be.
    pub(super) unreached: BTreeMap<u32, Reach>,
    /// By service id.
    pub(super) local_budgets: BTreeMap<String, u32>,
    /// Why the last plan has no health endpoint.
    pub(super) unhealthy: Option<Unhealthy>,
}
