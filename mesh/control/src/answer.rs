//! Answers to writes, given once the batch is committed.
//!
//! An answer is read from the store that has the batch, so it shows the object as it is stored.

use shoal_api::{
    Cluster, FileKind, JoinResponse, UpdateDenyListResponse, UpdateVolumeLocationResponse,
    WriteResult, write_result,
};

use crate::store::Store;

/// What to answer once the step's batch is committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteAnswer {
    /// The service with that id, as stored, without the login for its registry.
    Service(String),
    /// The node with that id, as stored.
    Node(String),
    /// The network with that id, as stored.
    Network(String),
    /// The task with that id was made or changed.
    Task(String),
    /// The secret or config with that id, as stored, without its data.
    File(FileKind, String),
    /// The floating IPs with that id, as stored.
    Address(String),
    /// The deny list has changed so much.
    DenyList(UpdateDenyListResponse),
    /// The volume locations with these ids, as stored.
    VolumeLocations(Vec<String>),
    /// The object is being removed.
    Removed,
    /// The node with that id is a member now.
    Joined(String),
    /// The cluster's object, as stored, without its keys.
    Cluster,
    /// Task statuses are stored. There is nothing else to say.
    Stored,
}

impl WriteAnswer {
    /// The answer as a message, read from the store that has the batch.
    #[must_use]
    pub fn result(&self, store: &Store) -> WriteResult {
        use write_result::Result as Of;
        let result = match self {
            Self::Service(id) => {
                store.service(id).map(|service| Of::Service((**service).clone().redacted()))
            }
            Self::Node(id) => store.node(id).map(|node| Of::Node((**node).clone())),
            Self::Network(id) => store.network(id).map(|network| Of::Network((**network).clone())),
            Self::File(FileKind::Secret, id) => {
                store.secret(id).map(|secret| Of::Secret(secret.without_data()))
            }
            Self::File(FileKind::Config, id) => {
                store.config(id).map(|config| Of::Config(config.without_data()))
            }
            Self::Address(id) => store.address(id).map(|address| Of::Address((**address).clone())),
            Self::DenyList(counts) => Some(Of::DenyList(*counts)),
            Self::VolumeLocations(ids) => {
                let locations = ids.iter().filter_map(|id| store.volume_location(id));
                let locations = locations.map(|location| (**location).clone()).collect();
                Some(Of::VolumeLocations(UpdateVolumeLocationResponse { locations }))
            }
            Self::Task(id) => Some(Of::TaskId(id.clone())),
            Self::Removed => Some(Of::Removed(true)),
            Self::Joined(id) => Some(Of::Joined(JoinResponse {
                cluster_id: store.cluster().map(|cluster| cluster.id.clone()).unwrap_or_default(),
                raft_id: store
                    .node(id)
                    .and_then(|node| node.manager.as_ref())
                    .map_or(0, |manager| manager.raft_id),
                managers: store.manager_addrs(),
                certificate: None,
            })),
            Self::Cluster => {
                store.cluster().map(|cluster| Of::Cluster(Cluster::clone(cluster).redacted()))
            }
            Self::Stored => None,
        };
        WriteResult { result }
    }
}
