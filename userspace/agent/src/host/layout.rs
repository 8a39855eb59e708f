//! Names of what the agent keeps in the daemon's state directory.

pub(crate) use shoal_runtime::task_files::TASKS;

/// The managers' addresses.
pub(crate) const MANAGERS: &str = "managers.json";
/// The routes that the kernel holds.
pub(crate) const ROUTES: &str = "routes.pb";
/// Exists from a placeholder session until the agent starts.
pub(crate) const STARTING: &str = "starting";
/// What ended tasks have added to their services' metrics.
pub(crate) const LEDGER: &str = "counters.json";
/// The records of who has called this node's tasks.
pub(crate) const CALLS: &str = "calls.pb";
