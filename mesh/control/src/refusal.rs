//! Reasons why a request is refused, in Docker's words where Docker has them.
//!
//! The manager maps each [`RefusalKind`] to a gRPC code.

use shoal_api::ErrorReason;
use shoal_api::validate::Invalid;

/// The kind of a refusal. The manager maps it to a gRPC code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalKind {
    /// The request is wrong in any state of the cluster.
    InvalidArgument,
    /// The object does not exist.
    NotFound,
    /// The name is taken.
    AlreadyExists,
    /// The request is correct, but the cluster's state forbids it.
    FailedPrecondition,
    /// Somebody else wrote the object first. Docker answers with status 500.
    OutOfSequence,
    /// This release does not support it.
    Unimplemented,
    /// The caller is not allowed to do this, or is not who it claims to be.
    PermissionDenied,
}

/// Why a request or a session is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the fields are")]
pub enum Refusal {
    /// The spec breaks a rule that needs no other object.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// The request is empty, or of a newer release.
    #[error("the request is empty or from a newer release: upgrade the leader")]
    Empty,
    /// A node must come with an id.
    #[error("a node must present an id")]
    NoNodeId,
    /// The id is too long for the store.
    #[error("an id may have at most {most} bytes, this one has {length}")]
    IdTooLong {
        /// Length of the id.
        length: usize,
        /// Longest allowed.
        most: usize,
    },
    /// Not an address.
    #[error("invalid address {addr:?}: {expected}")]
    Address {
        addr: String,
        /// What it must look like.
        expected: &'static str,
    },
    /// The ingress subnet cannot hold tasks.
    #[error("invalid subnet {subnet:?}: an IPv4 subnet of at most /29 is needed, like 10.0.0.0/24")]
    Subnet { subnet: String },
    /// The object does not exist, or is being removed.
    #[error("{what} {id} not found")]
    NotFound {
        /// `service`, `node`.
        what: &'static str,
        /// As the caller named it.
        id: String,
    },
    /// Every node has the network by itself.
    #[error("{name} is a pre-defined network and cannot be removed")]
    PredefinedNetwork { name: &'static str },
    /// Another service has this name.
    #[error("name conflicts with an existing object: service {name} already exists")]
    NameTaken { name: String },
    /// A floating IP is a node's or another floating IP.
    #[error("{ip} is already {user}: choose an unused IP")]
    IpTaken { ip: std::net::IpAddr, user: String },
    /// The service would lose its clients.
    #[error("address {name} is in use by service {service}: remove its ports on {ip} first")]
    AddressInUse { name: String, service: String, ip: std::net::IpAddr },
    /// A list is at its limit.
    #[error("a cluster can have at most {most} {what}: remove some first")]
    TooMany { what: &'static str, most: usize },
    /// The change would not fit in a Raft entry.
    #[error("the request changes too many shards of the deny list at once: split it")]
    DenyListChange,
    /// The joining node would ignore an option that is in use.
    #[error(
        "the cluster uses {feature}, which the joining node's release does not support: upgrade \
         that node first"
    )]
    OldJoiningNode { feature: &'static str },
    /// The node's release cannot be in a cluster with this one.
    #[error(
        "the node runs release {version}, and a rolling upgrade starts from {0}: upgrade the node \
         to {0} or later",
        shoal_api::features::OLDEST_RELEASE
    )]
    OldRelease { version: String },
    /// The node would be a manager that cannot read the store.
    #[error("the node's release is too old to manage this cluster's state: upgrade the node")]
    OldManager,
    /// Another service publishes the port.
    #[error("port '{port}' is already in use by service '{service}' ({id}) as {mode}")]
    PortTaken {
        port: u32,
        /// Name of the service that has it.
        service: String,
        id: String,
        /// `an ingress port` or `a host-published port`.
        mode: &'static str,
    },
    /// A node itself uses this port. Publishing it would cut the node off from the cluster.
    #[error(
        "port {port}/{protocol} is the cluster's own {what} port on node {node}: publish another"
    )]
    PortReserved {
        port: u32,
        /// `tcp` or `udp`.
        protocol: &'static str,
        /// `manager`, `data path`.
        what: &'static str,
        /// Host name or id of a node that uses it.
        node: String,
    },
    /// A service publishes a port that the joining node needs for itself.
    #[error(
        "port {port}/{protocol} of the joining node is published by service '{service}': choose \
         another, or remove the service"
    )]
    PortPublished {
        port: u32,
        /// `tcp` or `udp`.
        protocol: &'static str,
        /// Name of the service that has it.
        service: String,
    },
    /// All nodes use the same data-path port.
    #[error("the data path port of this cluster is {cluster}, not {port}: use the same")]
    DataPathPort {
        /// The joining node's.
        port: u32,
        /// The cluster's.
        cluster: u32,
    },
    /// A data-path address identifies a node, so two nodes cannot have the same.
    #[error(
        "data path address {addr} belongs to node {name} ({id}), which is up: choose another with \
         --data-path-addr, or stop that node first"
    )]
    DataPathTaken {
        addr: String,
        /// The node that has it.
        id: String,
        /// Its host name.
        name: String,
    },
    /// The tunnel does not translate between IPv4 and IPv6.
    #[error(
        "all nodes need data path addresses of one IP family: this node has {own}, and the cluster \
         {other}. Choose another with --advertise-addr or --data-path-addr"
    )]
    DataPathFamily { own: std::net::IpAddr, other: std::net::IpAddr },
    /// No packet from another host reaches a loopback address.
    #[error(
        "data path addresses {own} and {other} cannot reach each other: a loopback address works \
         only in a single-node cluster. Give that node another with --advertise-addr"
    )]
    DataPathLoopback { own: std::net::IpAddr, other: std::net::IpAddr },
    /// Every port of the range that ports are chosen from is taken.
    #[error(
        "no published port is free in {first}-{last}/{protocol}: specify one, or remove a service"
    )]
    NoPortFree {
        /// First of the range.
        first: u32,
        /// Last of the range.
        last: u32,
        /// `tcp` or `udp`.
        protocol: &'static str,
    },
    /// All numbers of this kind are taken.
    #[error("the cluster has reached its limit of {most} {what}: remove some first")]
    Full {
        /// `services`, `nodes`.
        what: &'static str,
        /// How many there can be.
        most: u32,
    },
    /// Somebody wrote the object since the caller read it.
    #[error("update out of sequence")]
    OutOfSequence,
    /// A service cannot get another name.
    #[error("renaming services is not supported")]
    Rename,
    /// A service cannot get another mode.
    #[error("service mode change is not allowed")]
    ModeChange,
    /// The service was never updated.
    #[error("service {id} does not have a previous spec")]
    NoPreviousSpec {
        /// As the caller named it.
        id: String,
    },
    /// The join token is not one of this cluster's: it is malformed, was rotated, or belongs to
    /// another cluster.
    #[error("invalid join token")]
    Token,
    /// The node was removed from the cluster.
    #[error("node {id} was removed from the swarm: leave and join again to be a new node")]
    Removed { id: String },
    /// The certificate is expired, and is not the last one that the node was given.
    #[error(
        "node {id} presents an expired certificate, but a newer one was issued: wait until that \
         expires, or rejoin as a new node"
    )]
    OldCertificate { id: String },
    /// Without managers nobody could manage the cluster.
    #[error("attempting to demote the last manager of the swarm")]
    LastManager,
    /// As [`Refusal::LastManager`], for a manager that leaves by itself.
    #[error(
        "You are attempting to leave the swarm on a node that is participating as a manager. \
         Removing the last manager erases all current state of the swarm. Use `--force` to ignore \
         this message."
    )]
    LastManagerLeaves,
    /// Too few of the remaining managers are reachable.
    #[error("can't remove member from the raft: this would result in a loss of quorum")]
    LossOfQuorum,
    /// The demotion must end first, since a new promotion needs a new Raft id.
    #[error("node {id} is still being demoted: promote it when it is a worker")]
    StillDemoting { id: String },
    /// Without the node's address the other managers could not reach it.
    #[error("node {id} has not reported its address yet: promote it when it is ready")]
    NoAddr { id: String },
    /// A manager must be demoted before it is removed.
    #[error(
        "node {id} is a cluster manager and is a member of the raft cluster. It must be demoted to \
         worker before removal"
    )]
    IsManager { id: String },
    /// The node may still run tasks.
    #[error("node {id} is not down and can't be removed")]
    NotDown { id: String },
    /// No manager has this Raft id.
    #[error("can't find manager in raft memberlist")]
    NotInRaft,
    /// Autolock and an unlock key come together, or not at all.
    #[error("autolock and the unlock key must be set together")]
    UnlockKey,
    /// Without autolock there is no unlock key to rotate.
    #[error("cannot rotate because autolock is not turned on")]
    NoAutolock,
    /// A new root was given, but the spec does not ask for a rotation.
    #[error("a new root CA requires a rotation: increment force_rotate")]
    RootNotForced,
    /// Nobody could sign certificates under this root.
    #[error(
        "there must be at least one valid, reachable external CA corresponding to the root CA \
         certificate, since its key is not given"
    )]
    NoSigner,
    /// There is no cluster yet.
    #[error("this node is not part of a swarm: use \"shoal init\" first")]
    NoCluster,
    /// A service that publishes ports needs the ingress network.
    #[error("service needs ingress network, but no ingress network is present")]
    NoIngressNetwork,
    /// Another network has this name.
    #[error("network with name {name} already exists")]
    NetworkExists { name: String },
    /// A cluster has one ingress network.
    #[error("ingress network ({id}) is already present")]
    IngressNetworkExists { id: String },
    /// A service or a task is on the network.
    #[error("network {name} is in use by {by} {user}")]
    NetworkInUse {
        name: String,
        /// `service` or `task`.
        by: &'static str,
        /// The service's name or the task's id.
        user: String,
    },
    /// Services that publish ports need the ingress network.
    #[error("ingress network cannot be removed because service {service} depends on it")]
    IngressNetworkInUse {
        /// Name of a service that publishes ports.
        service: String,
    },
    /// Tasks join the ingress network by publishing ports, not by name.
    #[error("Service cannot be explicitly attached to the ingress network \"{name}\"")]
    IngressNetworkNamed { name: String },
    /// The network is for services only.
    #[error("network {name} not manually attachable")]
    NotAttachable { name: String },
    /// The node gets no new tasks.
    #[error(
        "node {name} cannot attach containers to the cluster's networks: its availability is \
         {word}"
    )]
    NodeTakesNothing {
        /// Its host name.
        name: String,
        /// `pause` or `drain`.
        word: &'static str,
    },
    /// A node asks for such tasks by itself, so their number has a limit.
    #[error(
        "node {name} has {} containers on the cluster's networks, which is the limit: stop some",
        shoal_api::limits::MOST_ATTACHED
    )]
    TooManyAttached {
        /// Its host name.
        name: String,
    },
    /// Tasks on both networks could not tell their addresses apart.
    #[error(
        "networks {name} and {other} have overlapping subnets: a service can be on only one of \
         them"
    )]
    SubnetsOverlap {
        /// One network.
        name: String,
        /// The other.
        other: String,
    },
    /// Every subnet of the cluster's address pools is taken.
    #[error(
        "no /{size} subnet is free in the cluster's address pools: specify one, or remove a network"
    )]
    NoSubnetFree { size: u32 },
    /// Every address of the network is taken.
    #[error("no address is free in network {name} ({subnet}) for the service")]
    NoAddressFree {
        name: String,
        /// Its subnet.
        subnet: String,
    },
    /// The same for a container of a user. Its node knows this refusal by the first four words.
    #[error("no address is free in network {name} ({subnet}) for the container")]
    NoAddressForContainer {
        name: String,
        /// Its subnet.
        subnet: String,
    },
    /// Another secret, config or address has this name.
    #[error("{what} {name} already exists")]
    FileExists {
        /// `secret` or `config`.
        what: &'static str,
        name: String,
    },
    /// Services use the secret or config.
    #[error(
        "{what} '{name}' is in use by the following service{}: {}",
        plural(.services),
        .services.join(", ")
    )]
    FileInUse {
        /// `secret` or `config`.
        what: &'static str,
        name: String,
        services: Vec<String>,
    },
    /// The spec refers to secrets or configs that do not exist.
    #[error("{what}{} not found: {}", plural(.names), .names.join(", "))]
    NoSuchFiles {
        /// `secret` or `config`.
        what: &'static str,
        /// Their names in the spec.
        names: Vec<String>,
    },
    /// The data and name of a secret or config never change, so its users know what they get.
    #[error("only updates to Labels are allowed")]
    OnlyLabels,
    /// The leader does not know the session. The node must open a new one.
    #[error("session {session_id} is not open")]
    NoSession {
        /// As the node named it.
        session_id: String,
    },
    /// The session belongs to another node.
    #[error("session {session_id} belongs to another node")]
    OthersSession { session_id: String },
    /// A node can open sessions only for itself.
    #[error("a certificate of node {caller:?} cannot open a session of node {id:?}")]
    OtherNode {
        /// The certificate's.
        caller: String,
        /// The session's.
        id: String,
    },
    /// The node left by itself.
    #[error("node {id} left the swarm")]
    Left { id: String },
    /// The node's state directory was copied, and the original daemon is alive.
    #[error(
        "node {id} is a duplicate, and this daemon uses a cloned state directory: remove the state \
         directory and join as a new node"
    )]
    Copy { id: String },
    /// The node has opened a newer session.
    #[error("session {session_id} was replaced by a newer one of the same node")]
    Replaced {
        /// The older session.
        session_id: String,
    },
    /// A node's release would ignore or lose an option.
    #[error("{feature} needs a newer release on node {node}: upgrade or remove that node first")]
    OldNode { feature: &'static str, node: String },
    /// The health port is answered on every node, so nothing else can have it.
    #[error("port {port}/tcp is {user}: choose another health port")]
    HealthPortTaken { port: u32, user: String },
    /// The node that asks would send in the clear, or reach nobody.
    #[error("the cluster encrypts traffic between nodes, and this node {lacks}")]
    CannotEncrypt { lacks: &'static str },
    /// A node lacks what encryption needs.
    #[error(
        "node {node} lacks WireGuard support: use a kernel that has it, or install wireguard-go \
         and set wireguard = \"userspace\" in its shoal.toml, then restart its daemon"
    )]
    NoWireguard { node: String },
    /// WireGuard listens on every node, so nothing else can have its ports.
    #[error(
        "encryption needs port {port}/udp, which is {user}: choose another with --wireguard-port"
    )]
    WireguardPortTaken { port: u32, user: String },
    /// Peers would lose each other.
    #[error(
        "the WireGuard port cannot change while it is in use: first use --encrypt none, and \
         remove the encrypted networks"
    )]
    WireguardPortInUse,
    /// Nodes have keys only while they need them.
    #[error("there are no node keys to rotate: neither the cluster nor a network is encrypted")]
    NothingEncrypted,
    /// A volume cannot be moved or abandoned.
    #[error(transparent)]
    Volume(#[from] crate::volume_refusal::VolumeRefusal),
    /// The service's tasks cannot be moved now, or at all.
    #[error("cannot rebalance service {service}: {why}")]
    NoRebalance { service: String, why: &'static str },
    /// Draining the task would have no effect.
    #[error("cannot drain task {task}: {why}")]
    NoDrain { task: String, why: &'static str },
    /// Only the slots of replicated services can be stopped and started.
    #[error(
        "service {service} is not in replicated mode, so its tasks cannot be stopped or started \
         one by one: `shoal service update --force {service}` replaces all of them"
    )]
    NoSlots { service: String },
    /// More members would be unavailable than the service's update parallelism allows.
    #[error(
        "{member} cannot stop while other members are unavailable: {others}. Recover them first, \
         or use --force"
    )]
    MembersUnavailable { member: String, others: String },
    /// The update cannot wait beside the stable version.
    #[error("cannot update service {service} as a canary: {why}, or use --canary none")]
    CanaryImpossible { service: String, why: &'static str },
    /// Promoting it would replace tasks that work.
    #[error(
        "the canary of service {service} has failed or is not ready: see `shoal service ps \
         {service}`; `shoal service update --canary none` rolls it out anyway"
    )]
    CanaryUnproven { service: String },
    /// An edit outside the task spec would replace tasks by the version that has failed.
    #[error(
        "the update of service {service} is paused, and changing {what} would replace running \
         tasks: run `shoal service rollback {service}` first, or add --force to replace them"
    )]
    UpdatePaused { service: String, what: &'static str },
    /// There is nothing to promote.
    #[error(
        "service {service} has no canary: `shoal service update --canary 5%` starts one if \
         it changes the tasks"
    )]
    NoCanary { service: String },
    /// The node sent no heartbeat for too long.
    #[error("session {session_id} expired: no heartbeat for {silent_ms} ms")]
    Expired {
        session_id: String,
        /// How long the node was silent.
        silent_ms: u64,
    },
}

fn plural(names: &[String]) -> &'static str {
    if names.len() == 1 { "" } else { "s" }
}

impl Refusal {
    /// For the refusals that a program acts on.
    #[must_use]
    pub fn reason(&self) -> ErrorReason {
        match self {
            Self::OutOfSequence => ErrorReason::VersionConflict,
            Self::LastManagerLeaves => ErrorReason::ManagerLeaving,
            Self::NetworkInUse { by: "task", .. } => ErrorReason::NetworkHasTasks,
            Self::NoAddressFree { .. } | Self::NoAddressForContainer { .. } => {
                ErrorReason::SubnetFull
            }
            Self::DataPathFamily { .. } => ErrorReason::DataPathFamily,
            Self::DataPathTaken { .. } => ErrorReason::DataPathAddressInUse,
            Self::MembersUnavailable { .. } => ErrorReason::MembersUnavailable,
            _ => ErrorReason::Unspecified,
        }
    }

    /// The kind of the refusal.
    #[must_use]
    pub fn kind(&self) -> RefusalKind {
        match self {
            Self::Invalid(_)
            | Self::Empty
            | Self::NoNodeId
            | Self::IdTooLong { .. }
            | Self::Address { .. }
            | Self::Subnet { .. }
            | Self::PortTaken { .. }
            | Self::PortReserved { .. }
            | Self::UnlockKey
            | Self::IpTaken { .. }
            | Self::AddressInUse { .. }
            | Self::DenyListChange
            | Self::RootNotForced
            | Self::NoSigner
            | Self::NetworkInUse { .. }
            | Self::FileInUse { .. }
            | Self::NoSuchFiles { .. }
            | Self::OnlyLabels
            | Self::IngressNetworkInUse { .. }
            | Self::IngressNetworkNamed { .. }
            | Self::SubnetsOverlap { .. } => RefusalKind::InvalidArgument,
            Self::NotFound { .. } | Self::NotInRaft => RefusalKind::NotFound,
            Self::NameTaken { .. }
            | Self::NetworkExists { .. }
            | Self::FileExists { .. }
            | Self::IngressNetworkExists { .. } => RefusalKind::AlreadyExists,
            Self::NoPortFree { .. }
            | Self::NoPreviousSpec { .. }
            | Self::PortPublished { .. }
            | Self::DataPathPort { .. }
            | Self::Full { .. }
            | Self::NoCluster
            | Self::NoIngressNetwork
            | Self::NoSession { .. }
            | Self::Replaced { .. }
            | Self::Expired { .. }
            | Self::OldNode { .. }
            | Self::OldManager
            | Self::OldRelease { .. }
            | Self::OldJoiningNode { .. }
            | Self::TooMany { .. }
            | Self::HealthPortTaken { .. }
            | Self::NoWireguard { .. }
            | Self::WireguardPortTaken { .. }
            | Self::WireguardPortInUse
            | Self::NothingEncrypted
            | Self::Volume(_)
            | Self::NoRebalance { .. }
            | Self::NoDrain { .. }
            | Self::NoSlots { .. }
            | Self::MembersUnavailable { .. }
            | Self::UpdatePaused { .. }
            | Self::NoCanary { .. }
            | Self::CanaryUnproven { .. }
            | Self::CanaryImpossible { .. }
            | Self::Left { .. }
            | Self::LastManager
            | Self::LastManagerLeaves
            | Self::LossOfQuorum
            | Self::StillDemoting { .. }
            | Self::NoAddr { .. }
            | Self::IsManager { .. }
            | Self::NotDown { .. }
            | Self::NoAutolock
            | Self::NodeTakesNothing { .. }
            | Self::TooManyAttached { .. }
            | Self::NoSubnetFree { .. }
            | Self::NoAddressForContainer { .. }
            | Self::NoAddressFree { .. } => RefusalKind::FailedPrecondition,
            Self::OutOfSequence => RefusalKind::OutOfSequence,
            Self::Rename | Self::ModeChange => RefusalKind::Unimplemented,
            Self::Token
            | Self::Removed { .. }
            | Self::OldCertificate { .. }
            | Self::Copy { .. }
            | Self::CannotEncrypt { .. }
            | Self::DataPathTaken { .. }
            | Self::DataPathFamily { .. }
            | Self::DataPathLoopback { .. }
            | Self::PredefinedNetwork { .. }
            | Self::NotAttachable { .. }
            | Self::OtherNode { .. }
            | Self::OthersSession { .. } => RefusalKind::PermissionDenied,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(refusal: &Refusal, kind: RefusalKind, text: &str) {
        assert_eq!((refusal.kind(), refusal.to_string().as_str()), (kind, text));
    }

    #[test]
    fn texts_are_dockers() {
        check(
            &Refusal::NameTaken { name: "web".into() },
            RefusalKind::AlreadyExists,
            "name conflicts with an existing object: service web already exists",
        );
        let taken = Refusal::PortTaken {
            port: 80,
            service: "web".into(),
            id: "x1".into(),
            mode: "an ingress port",
        };
        check(
            &taken,
            RefusalKind::InvalidArgument,
            "port '80' is already in use by service 'web' (x1) as an ingress port",
        );
        check(&Refusal::OutOfSequence, RefusalKind::OutOfSequence, "update out of sequence");
        let missing = Refusal::NotFound { what: "service", id: "web".into() };
        check(&missing, RefusalKind::NotFound, "service web not found");
    }
}
