//! The state and the errors that attaching and connecting a container share.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use shoal_api::EngineNetworks;
use shoal_api::{AttachRequest, ContainerSpec, PrepareContainerRequest, TaskSpec};
use shoal_routing::Names;
use shoal_transport::{Credentials, Dial};
use tokio::net::UnixListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::super::Node;

/// Length of an engine's short ids, which are the containers' host names.
pub(super) const SHORT_ID: usize = 12;
/// File there with what was asked for.
pub(super) const DESIRED_NETWORKS: &str = "networks";
/// Label with the key of a container's directory.
pub(super) const LABEL: &str = "shoal.attached";
/// How long the network of a container that begins may take, as in Docker.
pub(super) const ATTACH_TIMEOUT: Duration = Duration::from_secs(20);
/// After a call that could not be taken.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Why a container cannot have the networks that it is to have.
#[derive(Debug, thiserror::Error)]
pub enum PrepareError {
    /// None of them is the cluster's.
    #[error("network {name} not found")]
    NotFound {
        /// One of them.
        name: String,
    },
    /// Some are neither the cluster's nor ones that the engine can add.
    #[error(
        "network {name} is not a cluster network: local networks must exist and be given when the container is created"
    )]
    Mixed {
        /// One of those.
        name: String,
    },
    /// It is for services only.
    #[error(
        "Could not attach to network {name}: network {name} not manually attachable: create it \
         with --attachable"
    )]
    NotAttachable {
        /// Its name.
        name: String,
    },
    /// No container was prepared under this key.
    #[error("the container's network configuration is missing: recreate it")]
    Unknown,
    /// It has that network, or not.
    #[error("{0}")]
    Connected(String),
    /// The managers or the engine did not do their part for a container that runs.
    #[error("the container's networks were not changed: {0}")]
    Unchanged(String),
    /// The directory cannot be written.
    #[error("cannot prepare the container's networks: {0}")]
    Files(#[from] io::Error),
}

/// Prepares containers, and answers them when they start; clones are the same one.
#[derive(Clone, Debug)]
pub struct AttachedContainers {
    pub(super) shared: Arc<Shared>,
    pub(super) prepared: mpsc::Sender<(String, UnixListener)>,
    pub(super) _serving: Arc<Serving>,
}

#[derive(Debug)]
pub(super) struct Serving(pub(super) JoinHandle<()>);

impl Drop for Serving {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) node: Arc<Node>,
    pub(super) names: watch::Receiver<Names>,
    pub(super) credentials: Credentials,
    pub(super) dial: Dial,
    pub(super) managers: watch::Receiver<Vec<String>>,
    /// Held while a container's desired networks are changed.
    pub(super) connecting: tokio::sync::Mutex<()>,
}

/// Asks for a new task that gives the container with this id what it is to have.
pub(super) fn attach_request(
    id: &str,
    name: String,
    desired: PrepareContainerRequest,
) -> AttachRequest {
    let engine_networks = engine_networks(&desired).into();
    let short_id = || id.chars().take(SHORT_ID).collect();
    let hostname = Some(desired.hostname).filter(|name| !name.is_empty());
    let container = ContainerSpec {
        hostname: hostname.unwrap_or_else(short_id),
        dns: desired.dns,
        ..ContainerSpec::default()
    };
    let spec = TaskSpec {
        container: Some(container),
        networks: desired.networks,
        attached_container: id.to_owned(),
        engine_networks,
        ..TaskSpec::default()
    };
    AttachRequest { name, spec: Some(spec.into()), task_id: String::new() }
}

pub(super) fn engine_networks(request: &PrepareContainerRequest) -> EngineNetworks {
    let most = request.local_networks.values().max();
    most.and_then(|it| EngineNetworks::try_from(*it).ok()).unwrap_or_default()
}
