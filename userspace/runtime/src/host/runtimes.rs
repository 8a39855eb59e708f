//! The runtimes that hold this host's volumes and images.

use std::path::PathBuf;

use super::super::docker::host::EngineHost;
use super::super::native::volumes::Store;

/// One host's runtimes.
#[derive(Clone, Debug)]
pub struct Runtimes {
    pub(super) state_dir: PathBuf,
    pub(super) store: Store,
    /// Only where it runs new tasks: another engine's volumes are not the cluster's business.
    pub(super) engine: Option<EngineHost>,
    /// The host's sockets that serve the whole Engine API.
    pub(super) api_sockets: Vec<PathBuf>,
}
