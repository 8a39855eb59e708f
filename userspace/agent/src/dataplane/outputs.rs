//! What the driver's owner publishes to its clients.

use std::sync::Arc;
use std::time::Duration;

use shoal_api::KernelReport;
use shoal_routing::encryption::TaskPaths;
use shoal_routing::{Names, Unhealthy};
use tokio::sync::watch;

use super::command::Nodes;
use super::routes::Routes;

/// How a node answers health checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// The cluster's health port, if it has one.
    pub port: Option<u16>,
    /// Why the node fails them.
    pub unhealthy: Option<Unhealthy>,
    /// With a port, for how long it fails them at a shutdown before its tasks stop.
    pub shutdown_delay: Option<Duration>,
}

/// What the owner publishes.
#[derive(Default)]
pub(super) struct Outputs {
    pub(super) held: watch::Sender<u64>,
    pub(super) checks: watch::Sender<u32>,
    pub(super) names: watch::Sender<Names>,
    pub(super) nodes: watch::Sender<Nodes>,
    pub(super) report: watch::Sender<KernelReport>,
    pub(super) routes: watch::Sender<Arc<Routes>>,
    pub(super) health: watch::Sender<Health>,
    pub(super) task_paths: watch::Sender<Option<TaskPaths>>,
}

/// Wakes the receivers only if the value has changed.
pub(super) fn publish<T: PartialEq>(output: &watch::Sender<T>, value: T) {
    output.send_if_modified(|current| std::mem::replace(current, value) != *current);
}
