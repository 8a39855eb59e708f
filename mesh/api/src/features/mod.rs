//! Feature levels: which options a node's release knows.
//!
//! An older manager drops fields that it does not know, and an older agent ignores them. So the
//! managers refuse an option until every node has its level. What stored objects need of managers
//! alone is their [`ManagerLevel`].

mod stored;

use std::cmp::Reverse;

pub use self::stored::ManagerLevel;
use crate::duration::SHUTDOWN_DELAY;
use crate::spec::options::OPTIONS;
use crate::{
    Affinity, ClusterSpec, NetworkAttachmentConfig, Node, ServiceSpec, TaskSpec, constraint,
};

/// The level of this release.
pub const LEVEL: u32 = 6;

/// The level from which a node's kernel answers reachability probes.
const PROBES: u32 = 1;

/// The level from which it takes part in the search for a client's task.
const CLIENT_SEARCH: u32 = 3;

/// The level from which it takes part in the search of all nodes for a flow.
const FLOW_SEARCH: u32 = 5;

/// An option that not every release knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feature {
    /// As users write it.
    pub name: &'static str,
    /// The lowest level that has it.
    pub level: u32,
}

impl Feature {
    /// `service rebalance`.
    pub const REBALANCE: Self = Self { name: "service rebalance", level: 1 };
    const RESCHEDULE_AFTER: Self = Self { name: "--reschedule-after", level: 1 };
    /// Devices of a task.
    pub const DEVICES: Self = Self { name: "--device", level: 1 };
    const PRIVILEGES: Self = Self { name: "--security-opt", level: 1 };
    const API_READ_ONLY: Self = Self { name: "the label shoal.api=read-only", level: 1 };
    const BRIDGE: Self = Self { name: "the network bridge", level: 1 };
    const EMPTY_LABEL: Self = Self { name: "a constraint on an empty label", level: 1 };
    const SCHEDULE: Self = Self { name: "--schedule", level: 1 };
    const RAFT_TIMING: Self = Self { name: "setting Raft's timing", level: 1 };
    const HEALTH_PORT: Self = Self { name: "--health-port", level: 1 };
    const HOST_IP: Self = Self { name: "publishing on one address", level: 2 };
    /// A deny list, of a service or the cluster.
    pub const DENY_FROM: Self = Self { name: "--deny-from", level: 2 };
    /// Floating IPs.
    pub const ADDRESS: Self = Self { name: "a floating IP", level: 2 };
    const UDP_FLOW: Self = Self { name: "--affinity udp-flow", level: 3 };
    /// A node's weight.
    pub const WEIGHT: Self = Self { name: "a node's weight", level: 3 };
    /// Encryption between nodes, of the cluster or of a network.
    pub const ENCRYPTION: Self = Self { name: "encryption", level: 4 };
    /// Stored locations of volumes. Only managers need to know them.
    pub const VOLUME_LOCATIONS: Self = Self { name: "moving or abandoning a volume", level: 5 };
    /// Stamps on the copies of volumes. Only managers need to know them.
    pub const VOLUME_STAMPS: Self = Self { name: "resetting a volume", level: 6 };
    /// Turning the tunnel bypass on. It is not in [`Self::of_cluster`], so it has no
    /// [`ManagerLevel`]: a manager that loses the setting only returns the cluster to VXLAN.
    pub const TUNNEL_BYPASS: Self = Self { name: "--tunnel-bypass auto", level: 5 };
    /// Extensions of the ingress network. Only managers need to know them.
    pub const INGRESS_GROWTH: Self = Self { name: "ingress network expansion", level: 5 };
    /// A change of the address pools, which only managers need to know as well.
    pub const ADDRESS_POOLS: Self = Self { name: "changing --default-addr-pool", level: 5 };
    const SHUTDOWN_DELAY: Self = Self { name: "--shutdown-delay", level: 5 };
    const HEALTH_ON_DRAIN: Self = Self { name: "--health-on-drain pass", level: 5 };
    const READY: Self = Self { name: "--ready", level: 5 };
    /// External backends.
    pub const BACKEND: Self = Self { name: "--backend", level: 5 };
    /// The certificate of a forced recovery, which only managers store.
    const RECOVERY: Self = Self { name: "a forced recovery", level: 6 };
    /// Named deny lists. Only managers need to know them.
    pub const DENY_LISTS: Self = Self { name: "a named deny list", level: 5 };
    /// A standalone container on networks of both the cluster and its engine. Other workers need
    /// not know that.
    pub const ENGINE_NETWORKS: Self =
        Self { name: "a container with ports or a local network", level: 5 };
    /// `task drain`.
    pub const TASK_DRAIN: Self = Self { name: "task drain", level: 5 };
    /// Stopping, starting and restarting one slot. Only managers need to know that.
    pub const SLOT_ACTIONS: Self = Self { name: "stopping or starting a task", level: 6 };

    /// The newest feature that a service's spec begins to use, or uses differently.
    #[must_use]
    pub fn of_service(old: Option<&ServiceSpec>, new: &ServiceSpec) -> Option<Self> {
        Self::begun_by(old, new).min_by_key(|feature| Reverse(feature.level))
    }

    /// All features that it begins to use, or uses differently.
    pub fn begun_by(
        old: Option<&ServiceSpec>,
        new: &ServiceSpec,
    ) -> impl Iterator<Item = Self> + use<> {
        let had: Vec<Self> = old.into_iter().flat_map(Self::used_by).collect();
        let begun = Self::used_by(new).filter(move |feature| !had.contains(feature));
        Self::changed(old, new).into_iter().chain(begun)
    }

    /// Whether the node's release keeps the cluster from starting to use the feature. No worker can
    /// block a ban: it may be down or lie about its level, and the other nodes still enforce it.
    /// Nor can one block the tunnel bypass, which is used only with nodes that answer its probes.
    #[must_use]
    pub fn is_blocked_by(self, node: &Node) -> bool {
        let needs_workers = ![
            Self::DENY_FROM,
            Self::TUNNEL_BYPASS,
            Self::ADDRESS_POOLS,
            Self::DENY_LISTS,
            Self::SLOT_ACTIONS,
            Self::VOLUME_STAMPS,
            Self::ENGINE_NETWORKS,
        ]
        .contains(&self);
        node.feature_level() < self.level && (needs_workers || node.is_manager())
    }

    /// The feature that a spec uses with another value than before.
    fn changed(old: Option<&ServiceSpec>, new: &ServiceSpec) -> Option<Self> {
        if new.schedule.is_some()
            && new.schedule.as_ref() != old.and_then(|it| it.schedule.as_ref())
        {
            return Some(Self::SCHEDULE);
        }
        let after = new.reschedule_after_ns();
        (after.is_some() && after != old.and_then(ServiceSpec::reschedule_after_ns))
            .then_some(Self::RESCHEDULE_AFTER)
    }

    /// The features that a spec either uses or does not.
    pub fn used_by(spec: &ServiceSpec) -> impl Iterator<Item = Self> + use<> {
        let endpoint = spec.endpoint.as_ref();
        let options = OPTIONS.iter().filter(|it| it.level != 0 && it.field.is_set(spec));
        let options = Vec::from_iter(options.map(|it| Self { name: it.flag, level: it.level }));
        let features = [
            (Self::UDP_FLOW, endpoint.is_some_and(|it| it.affinity() == Affinity::UdpFlow)),
            (Self::HOST_IP, spec.ports().iter().any(|port| port.host_ip.is_some())),
            (
                Self::EMPTY_LABEL,
                spec.constraints().iter().any(|it| constraint::has_empty_value(it)),
            ),
        ];
        options
            .into_iter()
            .chain(used(features))
            .chain(spec.task.as_deref().map(Self::of_task).into_iter().flatten())
    }

    /// The features that a node must have to run a task.
    pub fn of_task(spec: &TaskSpec) -> impl Iterator<Item = Self> + use<> {
        let container = spec.container.as_ref();
        let privileges = container.and_then(|container| container.privileges.as_ref());
        used([
            (Self::DEVICES, container.is_some_and(|it| !it.devices.is_empty())),
            (Self::PRIVILEGES, privileges.is_some_and(|it| !it.is_default())),
            (Self::API_READ_ONLY, container.is_some_and(|it| it.api_read_only)),
            (Self::BACKEND, !spec.external_backend.is_empty()),
            (Self::ENGINE_NETWORKS, spec.has_engine_networks()),
            (Self::READY, spec.readiness.is_some()),
            (Self::BRIDGE, spec.networks.iter().any(NetworkAttachmentConfig::is_bridge)),
        ])
    }

    /// The newest feature that the cluster's spec begins to use, or uses differently.
    #[must_use]
    pub fn of_cluster(old: &ClusterSpec, new: &ClusterSpec) -> Option<Self> {
        let timing = |spec: &ClusterSpec| {
            spec.raft.map_or((None, None), |raft| (raft.heartbeat_ns, raft.election_timeout_ns))
        };
        let delay = new.shutdown_delay();
        if delay != SHUTDOWN_DELAY && delay != old.shutdown_delay() {
            return Some(Self::SHUTDOWN_DELAY);
        }
        if new.healthy_when_drained() && !old.healthy_when_drained() {
            return Some(Self::HEALTH_ON_DRAIN);
        }
        let has_other_port = new.wireguard_port.is_some_and(|it| Some(it) != old.wireguard_port);
        if new.encrypts_all() && !old.encrypts_all() || has_other_port {
            return Some(Self::ENCRYPTION);
        }
        if new.health_port != 0 && new.health_port != old.health_port {
            return Some(Self::HEALTH_PORT);
        }
        (timing(new) != (None, None) && timing(new) != timing(old)).then_some(Self::RAFT_TIMING)
    }
}

fn used<const N: usize>(features: [(Feature, bool); N]) -> impl Iterator<Item = Feature> {
    features.into_iter().filter(|(_, is_used)| *is_used).map(|(feature, _)| feature)
}

fn highest(features: impl IntoIterator<Item = Feature>) -> u32 {
    features.into_iter().map(|feature| feature.level).max().unwrap_or(0)
}

impl TaskSpec {
    /// Whether it is a standalone container that also has networks of its engine.
    #[must_use]
    pub fn has_engine_networks(&self) -> bool {
        self.engine_networks() != crate::EngineNetworks::None
    }

    /// The lowest feature level of a node that applies all of the task's options.
    #[must_use]
    pub fn node_level(&self) -> u32 {
        highest(Feature::of_task(self))
    }
}

impl Node {
    /// The feature level of the node's daemon, as it said last.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.description.as_ref().map_or(0, |description| description.feature_level)
    }

    /// Whether the node's tasks can be asked if they have a client.
    #[must_use]
    pub fn keeps_clients(&self) -> bool {
        self.feature_level() >= CLIENT_SEARCH
    }

    /// Whether the node can be queried for a flow, and can search for one.
    #[must_use]
    pub fn searches(&self) -> bool {
        self.feature_level() >= FLOW_SEARCH
    }

    /// Whether other nodes can find out by probes if the node's host is up.
    #[must_use]
    pub fn answers_probes(&self) -> bool {
        self.feature_level() >= PROBES && !self.data_path_addr.is_empty()
    }
}
