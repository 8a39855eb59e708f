//! Problems: what a plan has to leave out, and why.

/// What an assignment says that no table can hold.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// The assignments say nothing of encryption, which was on.
    #[error(
        "the leader's state has encryption disabled, but this node enforces it: upgrade the \
         leader, or after a restore use \"shoal update --encrypt all\""
    )]
    Encryption,
    /// The node has no number that the tables can hold, or no address.
    #[error("node {number}: data-path address {address:?} is invalid")]
    Node {
        /// The node's number as given.
        number: u32,
        /// Its address as given.
        address: String,
    },
    /// The service's number does not fit.
    #[error("service {name:?}: number {number} is out of range")]
    Service {
        /// The number as given.
        number: u32,
        /// The service's name.
        name: String,
    },
    /// Protocol or port do not exist.
    #[error("service {name:?}: port {published} to {target} (protocol {protocol}) is invalid")]
    Port {
        /// The service's name.
        name: String,
        /// Published port as given.
        published: u32,
        /// Target port as given.
        target: u32,
        /// Protocol as given.
        protocol: i32,
    },
    /// Two services publish the same port; the one with the lower number has it.
    #[error("port {port} of service {name:?} belongs to service number {owner}")]
    PortTaken {
        /// The service that goes without.
        name: String,
        /// The published port.
        port: u32,
        /// Number of the service that has it.
        owner: u16,
    },
    /// The table of ports on one address is full.
    #[error("service {name:?}: the cluster has more than 65,536 ports on single addresses")]
    TooManyBound {
        /// The service that goes without some.
        name: String,
    },
    /// An entry of an allow list or a deny list is no network. The others apply.
    #[error("service {name:?}: {network:?} is not a valid client CIDR")]
    Clients {
        /// The service's name.
        name: String,
        /// The network as given.
        network: String,
    },
    /// Protocol or port of a task's port in host mode do not exist.
    #[error("task {task_id}: port {published} to {target} (protocol {protocol}) is invalid")]
    HostPort {
        /// The task.
        task_id: String,
        /// Published port as given.
        published: u32,
        /// Target port as given.
        target: u32,
        /// Protocol as given.
        protocol: i32,
    },
    /// The backend's number, address or MAC cannot be used.
    #[error("task {task_id}: backend {number} with address {address:?}, MAC {mac:?} is invalid")]
    Backend {
        /// The backend's number as given.
        number: u32,
        /// Its task.
        task_id: String,
        /// Its address as given.
        address: String,
        /// Its MAC as given.
        mac: String,
    },
    /// A service's address on an overlay has no number, address or network that can be used.
    #[error("service {name:?}: address {address:?} on network {vni} (number {number}) is invalid")]
    VirtualIp {
        /// The service's name.
        name: String,
        /// Its number as given.
        number: u32,
        /// Its address as given.
        address: String,
        /// Its network as given.
        vni: u32,
    },
    /// The backend's node is not among the nodes.
    #[error("task {task_id}: its node {node} is not known")]
    NodeUnknown {
        /// The task.
        task_id: String,
        /// Its node's number.
        node: u32,
    },
}
