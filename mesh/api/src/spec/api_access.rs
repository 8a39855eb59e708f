//! What a task may do with the Engine API, by the label `shoal.api` and by its mounts.
//!
//! The nodes choose the sockets; see `userspace/runtime/src/api_socket.rs`.

use std::collections::BTreeMap;

use crate::validate::plain_path;
use crate::{BindPropagation, ContainerSpec, Mount, MountType, labels};

/// The directories in which stack files expect `docker.sock`, as plain paths.
const RUN: [&str; 2] = ["run", "var/run"];

/// The subdirectory of those that holds the daemon's own sockets by default.
pub const DAEMON_DIRECTORY: &str = "shoal";

/// What the labels of a service and of its container say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiAccess {
    /// Every socket of the task can only list and watch.
    ReadOnly,
    /// A socket that a mount names has all routes. One that a mount only implies is read-only.
    Unstated,
    /// Every socket has all routes.
    Full,
}

impl ApiAccess {
    /// An older manager stores the label unchecked and leaves the spec's field unset, so any value
    /// but `full` restricts.
    #[must_use]
    pub fn of(service_labels: &BTreeMap<String, String>, container: &ContainerSpec) -> Self {
        let values = [service_labels, &container.labels].map(|it| it.get(labels::API));
        if container.api_read_only || values.iter().flatten().any(|it| it.trim() != "full") {
            Self::ReadOnly
        } else if values.iter().any(Option::is_some) {
            Self::Full
        } else {
            Self::Unstated
        }
    }
}

impl Mount {
    /// Whether it is of `/var/run`, and the node mounts the task's API socket inside it.
    #[must_use]
    pub fn implies_api_socket(&self) -> bool {
        // With propagation, the task must see the very directory of the host.
        self.r#type() == MountType::Bind
            && matches!(self.propagation(), BindPropagation::Private | BindPropagation::Rprivate)
            && RUN.contains(&&*plain_path(&self.source))
    }

    /// Whether it shows a socket with all routes on a node with the default settings, whatever the
    /// task's label says.
    pub(crate) fn bypasses_api_label(&self) -> bool {
        let source = plain_path(&self.source);
        let is_or_holds_socket = |run: &&str| {
            let directory = format!("{run}/{DAEMON_DIRECTORY}");
            [*run, &directory, &format!("{directory}/shoal.sock")].contains(&&*source)
        };
        // `/run` is a file system of its own, which only a recursive mount of `/` includes.
        let shows_socket =
            RUN.iter().any(is_or_holds_socket) || source.is_empty() && !self.non_recursive;
        self.r#type() == MountType::Bind && shows_socket && !self.implies_api_socket()
    }
}
