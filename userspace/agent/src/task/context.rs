//! What all tasks of a node share, and what the loop of one task holds.

use std::sync::Arc;

use shoal_api::template::{NodeFacts, TemplateError};
use shoal_api::{Task, TaskStatus};
use shoal_dns::name_server::{NameServer, Registration};
use shoal_routing::LocalView;
use shoal_routing::driver::{AcceptCookies, Steer};
use shoal_routing::encryption::TaskPaths;
use shoal_runtime::host::Runtimes;
use shoal_runtime::observations::Observations;
use shoal_runtime::task_files::TaskFiles;
use shoal_runtime::{Controller, Executor};
use tokio::sync::watch;

use crate::dataplane::DataplaneClient;
use crate::host::eviction::DiskMonitor;
use crate::host::host_shutdown::ShutdownSignal;
use crate::host::obstacle::Obstacles;
use crate::leader::reporter::Reporter;
use crate::peers::Peers;
use crate::task_state::conditions::Conditions;
use crate::task_state::desired_state::DesiredTask;
use crate::task_state::secrets::Secrets;
use crate::task_state::volumes::{VolumeGuard, Volumes};
use crate::traffic::ServerPorts;
use crate::usage::MeasuredTasks;

/// The node's services that every task uses.
pub(crate) struct TaskContext {
    /// The values of the tasks' placeholders.
    pub(crate) node: NodeFacts,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) runtimes: Runtimes,
    pub(crate) dataplane: DataplaneClient,
    pub(crate) name_server: NameServer,
    pub(crate) steer: Option<Steer>,
    pub(crate) accept_cookies: Option<AcceptCookies>,
    /// Without them, no task is ejected.
    pub(crate) peers: Option<Peers>,
    pub(crate) files: TaskFiles,
    pub(crate) reporter: Reporter,
    pub(crate) conditions: Conditions,
    pub(crate) local_view: watch::Receiver<LocalView>,
    pub(crate) server_ports: ServerPorts,
    pub(crate) observations: Observations,
    pub(crate) measured: MeasuredTasks,
    pub(crate) secrets: Secrets,
    pub(crate) volumes: Volumes,
    pub(crate) eviction: DiskMonitor,
    pub(crate) obstacles: Arc<Obstacles>,
    pub(crate) shutdown: ShutdownSignal,
}

/// The state of one task's loop.
pub(super) struct TaskLoop {
    pub(super) context: Arc<TaskContext>,
    /// Its placeholders are filled in.
    pub(super) task: Task,
    /// Why the placeholders could not be filled in.
    pub(super) template_error: Option<TemplateError>,
    pub(super) status: TaskStatus,
    pub(super) desired: watch::Receiver<DesiredTask>,
    pub(super) controller: Box<dyn Controller>,
    /// It is marked as seen whenever the task is attached.
    pub(super) paths: watch::Receiver<Option<TaskPaths>>,
    /// The task is registered with the name server until its end.
    pub(super) registration: Option<Registration>,
    /// It is held from before the command's start to its end.
    pub(super) volume_guard: Option<VolumeGuard>,
    /// Whether the task had ended before this daemon started.
    pub(super) had_ended: bool,
}
