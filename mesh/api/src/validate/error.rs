//! The errors of validation, and the limits that their messages name.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnetwork::Ipv4Network;

use super::endpoint::InvalidEndpoint;
use super::restrictions::IneffectiveRestriction;
use super::task::InvalidTask;
use crate::MTU_OPTION;
use crate::limits::{MOST_BACKENDS, MOST_NODES};
use crate::template::TemplateError;

/// Networks that one service can be on.
pub(super) const NETWORKS_MAX: usize = 16;

/// Why a spec is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the fields are")]
pub enum Invalid {
    /// A service's name is a DNS label, since tasks find the service by it.
    #[error("name must be valid as a DNS name component")]
    Name,
    /// A DNS label has at most 63 bytes (RFC 1035, section 2.3.4).
    #[error("name must be 63 characters or fewer")]
    NameTooLong,
    /// The task, or how it is replaced, is refused.
    #[error(transparent)]
    Task(#[from] InvalidTask),
    /// A placeholder cannot be filled in.
    #[error(transparent)]
    Template(#[from] TemplateError),
    /// The ports are refused.
    #[error(transparent)]
    Endpoint(#[from] InvalidEndpoint),
    /// A network is refused.
    #[error(transparent)]
    Network(#[from] InvalidNetwork),
    /// A secret or a config is refused.
    #[error(transparent)]
    File(#[from] InvalidFile),
    /// Only a node asks for such tasks.
    #[error("a service's task cannot attach an existing container")]
    AttachedContainer,
    /// A service lists its backends in its balancing policy.
    #[error("only the managers create forwarders: use --backend")]
    Forwarder,
    /// Every node answers DNS queries for it.
    #[error(
        "invalid container name: use at most {NAME_BYTES} letters, digits, `_`, `.` and `-`, \
         beginning with a letter or digit"
    )]
    ContainerName,
    /// An engine's ids have 64 hexadecimal digits.
    #[error("invalid container id: use at most 64 letters and digits")]
    ContainerId,
    /// As [`Invalid::ContainerName`].
    #[error("invalid container hostname: use at most {NAME_BYTES} bytes, without spaces or braces")]
    ContainerHostname,
    /// This release has no such mode.
    #[error("Unrecognized service mode")]
    Mode,
    /// Jobs are not updated: each change starts a new run.
    #[error("Jobs may not have an update config")]
    JobUpdate,
    /// The schedule of a job is refused.
    #[error(transparent)]
    Schedule(#[from] crate::schedule::InvalidSchedule),
    /// The autoscaling policy is refused.
    #[error(transparent)]
    Autoscale(#[from] crate::autoscale::InvalidAutoscale),
    /// The load-balancing policy is refused.
    #[error(transparent)]
    Balancing(#[from] crate::balancing::InvalidBalancing),
    /// A network policy, or the cluster's egress rules, are refused.
    #[error(transparent)]
    Policy(#[from] crate::policy::InvalidPolicy),
    /// A floating IP is refused.
    #[error(transparent)]
    Address(#[from] crate::address::InvalidAddress),
    /// An entry of the deny list is refused.
    #[error(transparent)]
    Denied(#[from] crate::deny_list::InvalidDenied),
    /// Only replicated jobs can limit how many tasks run at a time.
    #[error("max-concurrent can only be used with replicated-job mode")]
    MaxConcurrent,
    /// Specs are replicated to all managers, and every task carries its service's, so they must be
    /// small.
    #[error("{what} spec is {bytes} bytes long, which exceeds the limit of {most}")]
    TooLarge {
        /// `service`, `node`, `cluster`, `network`, `secret`, `config`.
        what: &'static str,
        /// Encoded size.
        bytes: usize,
        /// The largest allowed size.
        most: usize,
    },
    /// More replicas than the nodes can hold, or than the data plane can tell apart.
    #[error("Number of replicas must be at most {max}, not {replicas}")]
    TooManyReplicas {
        replicas: u64,
        /// The largest allowed number.
        max: u64,
    },
    /// A cluster's name is always `default`, as in Docker.
    #[error("swarm spec must be named \"default\"")]
    ClusterName,
    /// With a shorter life the nodes would renew their certificates all the time.
    #[error("minimum certificate expiry time is: 1h0m0s")]
    CertExpiry,
    /// Without a period the agents would do nothing but send heartbeats.
    #[error("dispatcher heartbeat period must be a positive duration")]
    Heartbeat,
    /// With a shorter period no node could keep up, and all would count as down.
    #[error("dispatcher heartbeat period must be at least 100ms")]
    HeartbeatTooShort,
    /// No such TCP port.
    #[error("invalid health port {port}: use 1 to 65535, or 0 for none")]
    HealthPort { port: u32 },
    /// The other nodes need a second, and systemd forces a shutdown after half an hour.
    #[error("invalid shutdown delay: use 1s to 10m")]
    ShutdownDelay,
    /// Only the health port tells load balancers of a shutdown or a drain.
    #[error("--shutdown-delay and --health-on-drain have no effect without --health-port")]
    NoHealthPort,
    /// Higher ports are for the tasks' egress.
    #[error("invalid WireGuard port {port}: use 1024 to 60998")]
    WireguardPort { port: u32 },
    /// A mode of a newer release must not be taken for `none`.
    #[error("unknown encryption mode {number}: use none or all")]
    Encrypt { number: i32 },
    /// A label that sets an option is refused.
    #[error(transparent)]
    OptionLabel(#[from] crate::labels::InvalidLabel),
    /// A setting would protect less than it says.
    #[error(transparent)]
    Restriction(#[from] IneffectiveRestriction),
    /// Without an interval the managers would do nothing but write snapshots.
    #[error("snapshot interval must be at least 1 entry")]
    SnapshotInterval,
    /// A shorter one keeps the managers busy with nothing else.
    #[error("Raft heartbeat must be between 50ms and 30s")]
    RaftHeartbeat,
    /// No manager votes within a second of the leader's last heartbeat.
    #[error("Raft election timeout must be between 1s and 1m0s")]
    ElectionTimeout,
    /// One late heartbeat must not start an election.
    #[error("Raft election timeout must be at least twice the Raft heartbeat")]
    ElectionBeforeHeartbeat,
    /// Certificates must be asked for over an encrypted connection.
    #[error("invalid external CA URL {url:?}: use https://HOST[:PORT]/PATH")]
    ExternalCa { url: String },
    /// This release has no such availability.
    #[error("invalid Availability: {availability:?}")]
    Availability { availability: String },
    /// This release has no such role.
    #[error("invalid Role: {role:?}")]
    Role { role: String },
    /// A node's description is replicated to all managers, so it must be small.
    #[error("node description is {bytes} bytes long, which exceeds the limit of {most}")]
    Description {
        /// Encoded size.
        bytes: usize,
        /// The largest allowed size.
        most: usize,
    },
    /// A label without a name.
    #[error("labels must have a name")]
    Label,
    /// A subnet of this size cannot hold tasks, or is not possible.
    #[error("subnet size is out of range: {size}")]
    SubnetSize { size: u32 },
    /// The pool is not an IPv4 CIDR.
    #[error("invalid base pool {pool}: use an IPv4 CIDR")]
    Pool { pool: String },
    /// The pool is smaller than one subnet.
    #[error("invalid CIDR: {pool:?}. Subnet size is too small for pool: {size}")]
    PoolTooSmall {
        pool: String,
        /// Prefix length of the subnets.
        size: u32,
    },
    /// Two pools overlap.
    #[error("base pool {pool} overlaps with {other}")]
    PoolsOverlap {
        pool: String,
        /// The earlier one.
        other: String,
    },
}

/// 4,096 tasks on every node. A larger number is a typing error that would only fill the store.
pub const MAX_REPLICAS: u64 = MOST_NODES as u64 * 4_096;
/// Each task has a backend for each of its networks.
pub const MAX_BACKENDS: u64 = MOST_BACKENDS as u64;
/// Largest size of a spec, in bytes. A node may report some hundred tasks at once, and all of them
/// must fit in one batch.
pub const MAX_SPEC_BYTES: usize = 64 << 10;
/// Longest name of a container or a host, in bytes: that of a DNS name (RFC 1035, section 2.3.4).
pub const NAME_BYTES: usize = 253;
/// Largest spec of an attached container, in bytes. Its aliases are sent to every node.
pub(super) const MAX_ATTACHED_BYTES: usize = 8 << 10;

/// Why a network, or a service's reference to one, is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the fields are")]
pub enum InvalidNetwork {
    /// Not an IPv4 network, or bits are set after the prefix.
    #[error("ipam configuration: invalid subnet {subnet}")]
    Subnet { subnet: String },
    /// The subnet has no room for tasks, or is too large.
    #[error("ipam configuration: invalid subnet {subnet}: the prefix must be /8 to /29")]
    SubnetSize { subnet: String },
    /// Loopback and multicast addresses cannot be used.
    #[error(
        "tasks cannot have the addresses of {subnet}: use a private range, such as 10.7.0.0/16"
    )]
    SubnetKind { subnet: Ipv4Network },
    /// An IPv4 address does not fit after the prefix.
    #[error("ipam configuration: invalid subnet {subnet}: an IPv6 prefix must be /96 or shorter")]
    Subnet6Size { subnet: String },
    /// Link-local, multicast and IPv4-mapped addresses cannot be used.
    #[error(
        "ipam configuration: invalid subnet {subnet}: an IPv6 subnet must be unique local \
         (fc00::/7) or global (2000::/3)"
    )]
    Subnet6Kind { subnet: String },
    /// The network has an IPv6 address but no IPv6.
    #[error("ipam configuration: IPv6 has not been enabled for this network, but {text} is given")]
    NotIpv6 { text: String },
    /// The gateway's IPv6 address must end in its IPv4 address, like all others.
    #[error(
        "ipam configuration: invalid gateway {text}: on this network it is derived from {gateway} \
         and must be {expected}"
    )]
    Gateway6 {
        text: String,
        /// The IPv4 gateway.
        gateway: Ipv4Addr,
        /// Its IPv6 address.
        expected: Ipv6Addr,
    },
    /// Not an address, or not a network.
    #[error("ipam configuration: invalid {what} {text}")]
    Part {
        /// `gateway`, `range`, `aux-address`.
        what: &'static str,
        text: String,
    },
    /// The address or range is not in the subnet.
    #[error("ipam configuration: subnet {subnet} does not contain {what} {text}")]
    Outside {
        subnet: String,
        /// `gateway`, `range`, `aux-address`.
        what: &'static str,
        text: String,
    },
    /// A gateway or range needs a subnet.
    #[error("every ip-range or gateway must have a corresponding subnet")]
    NoSubnet,
    /// The ingress network has no VNI of its own that could say so.
    #[error("the ingress network cannot be encrypted alone: use \"shoal update --encrypt all\"")]
    EncryptedIngress,
    /// Not a possible MTU.
    #[error("invalid value of {MTU_OPTION}: {value}: use {least} to 65535")]
    Mtu {
        value: String,
        /// The smallest possible MTU for the network's addresses.
        least: u16,
    },
    /// A task has one address on each network, so a service cannot be on a network twice.
    #[error("network {target} is specified more than once")]
    Twice { target: String },
    /// Each network's interface in a task is named by one character.
    #[error("a service can be on at most {NETWORKS_MAX} networks")]
    TooMany,
    /// The network's name is missing.
    #[error("a service's network must have a name")]
    NoTarget,
    /// The alias is too long, or not one word.
    #[error("invalid network alias {alias:?}")]
    Alias { alias: String },
    /// Every node has a network of this name by itself.
    #[error("operation is not permitted on predefined {name} network")]
    Predefined { name: &'static str },
    /// A task has a predefined network in place of others, and nobody looks up names there.
    #[error("network {name} cannot be combined with other networks or have aliases")]
    NotAlone { name: &'static str },
    /// The task listens on its node's own ports, so there is nothing to lead clients to.
    #[error(
        "port {port} cannot be published with network host: the task listens on its node's own \
         ports. Omit --publish, or reserve the port of the node with \
         published={port},target={port},mode=host"
    )]
    HostPort {
        /// The target port.
        port: u32,
    },
    /// Nobody reaches the task.
    #[error("port {port} cannot be published with network none")]
    NoNetwork {
        /// The target port.
        port: u32,
    },
}

/// Why a secret or a config, or a reference to one, is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the fields are")]
pub enum InvalidFile {
    /// The name is missing.
    #[error("name must be provided")]
    NoName,
    /// The name must be usable as a file name.
    #[error(
        "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end character \
         must be [a-zA-Z0-9]"
    )]
    Name,
    /// The data is empty or too large.
    #[error("{what} data must be larger than 0 and less than {bytes} bytes")]
    Data {
        /// `secret` or `config`.
        what: &'static str,
        /// It must be smaller than this.
        bytes: usize,
    },
    /// No such template driver.
    #[error("unrecognized template type {driver:?}: use golang")]
    TemplateDriver { driver: String },
    /// The reference does not name what it refers to.
    #[error("malformed {what} reference")]
    Reference {
        /// `secret` or `config`.
        what: &'static str,
    },
    /// The target is not a possible file.
    #[error("malformed file {what} reference, invalid target file name provided")]
    Target {
        /// `secret` or `config`.
        what: &'static str,
    },
    /// Not permission bits.
    #[error("malformed file {what} reference, mode {mode:o} is not permission bits")]
    Mode {
        /// `secret` or `config`.
        what: &'static str,
        mode: u32,
    },
    /// Two files have the same target, or one is inside the other.
    #[error("{what} references '{one}' and '{other}' have a conflicting target: '{target}'")]
    Conflict {
        /// `secret`, `config`, or both.
        what: &'static str,
        /// Name of the first.
        one: String,
        /// Name of the second.
        other: String,
        /// Target of the second.
        target: String,
    },
    /// The file's target is in a mount, so the file would be written to the host and stay there.
    #[error("{what} '{name}' cannot be in {target}: that mount is shared with the host")]
    Shared {
        /// `secret` or `config`.
        what: &'static str,
        name: String,
        /// Target of the mount.
        target: String,
    },
}
