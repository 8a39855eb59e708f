//! The definition of a volume in use, for `ls`, `rm` and `prune` of both clients.

use std::fmt;
use std::time::Duration;

use crate::{InfoResponse, LocalState, MountType, NodeRole, Service, Volume};

/// How long a client waits for the managers before its view is [`ClusterView::Unavailable`].
pub const VIEW_TIMEOUT: Duration = Duration::from_secs(5);

/// What a client knows about the cluster's need for volumes.
#[derive(Clone, Debug)]
pub enum ClusterView {
    /// On a manager; also outside a cluster, where there are no services.
    Known {
        /// All of them.
        services: Vec<Service>,
    },
    /// A worker knows only its own tasks.
    Worker,
    /// A manager that is locked or has no quorum.
    Unavailable,
}

/// Why a volume must stay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Usage {
    /// A task or container has it mounted. No flag overrides this.
    Mounted,
    /// This service names it, even if it has no task now.
    Service(String),
    /// A task or container in the node's history had it.
    History,
    /// Only the managers could tell.
    Unknown,
    /// A service without tasks may need it, which a worker cannot know. It is neither dangling nor
    /// pruned, but can be removed by name.
    Unverified,
}

impl ClusterView {
    /// The view from a node that cannot ask the managers; `None` on an active manager.
    #[must_use]
    pub fn without_managers(node: &InfoResponse) -> Option<Self> {
        match (node.state(), node.role()) {
            (LocalState::Inactive, _) => Some(Self::Known { services: Vec::new() }),
            (LocalState::Active, NodeRole::Manager) => None,
            (LocalState::Active, _) => Some(Self::Worker),
            _ => Some(Self::Unavailable),
        }
    }

    /// Why a node's volume is in use; `None` if it is unused.
    #[must_use]
    pub fn usage(&self, volume: &Volume) -> Option<Usage> {
        if volume.is_mounted() {
            return Some(Usage::Mounted);
        }
        let in_cluster = match self {
            Self::Known { services } => {
                let user = services.iter().find(|it| it.image_using(&volume.name).is_some());
                user.and_then(|it| it.spec.as_ref()).map(|it| Usage::Service(it.name.clone()))
            }
            Self::Worker => volume.may_be_shared().then_some(Usage::Unknown),
            Self::Unavailable => (!volume.anonymous).then_some(Usage::Unknown),
        };
        let is_unverified = matches!(self, Self::Worker) && !volume.anonymous;
        in_cluster
            .or_else(|| volume.in_use.then_some(Usage::History))
            .or_else(|| is_unverified.then_some(Usage::Unverified))
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mounted => f.write_str("a task or container has it mounted"),
            Self::Service(name) => write!(f, "service {name} references it"),
            Self::History => f.write_str("a stopped task or container still references it"),
            Self::Unknown | Self::Unverified => {
                f.write_str("its usage is unknown without a manager with quorum")
            }
        }
    }
}

impl Volume {
    /// Whether a task or container on its node can write to it now.
    #[must_use]
    pub fn is_mounted(&self) -> bool {
        self.in_use && !self.idle
    }

    /// Whether removing it may delete the data of other nodes, as a plugin can.
    #[must_use]
    pub fn may_be_shared(&self) -> bool {
        !matches!(&*self.driver, "" | "local")
    }
}

impl Service {
    /// The image of its spec, or of the one that a rollback restores, if that may mount the volume.
    #[must_use]
    pub fn image_using(&self, volume: &str) -> Option<&str> {
        self.spec.iter().chain(&self.previous_spec).find_map(|spec| {
            let container = spec.task.as_ref()?.container.as_ref()?;
            let mut mounts = container.mounts.iter().filter(|it| it.r#type() == MountType::Volume);
            let names = mounts.any(|mount| may_expand_to(&mount.source, &spec.name, volume));
            names.then_some(&*container.image)
        })
    }
}

/// A placeholder other than the service's name may stand for anything.
fn may_expand_to(source: &str, service: &str, volume: &str) -> bool {
    let source = source.replace("{{.Service.Name}}", service);
    let source = source.replace("{{ .Service.Name }}", service);
    match (source.split_once("{{"), source.rsplit_once("}}")) {
        (Some((prefix, _)), Some((_, suffix))) => {
            volume.starts_with(prefix) && volume.ends_with(suffix)
        }
        _ => source == volume,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_with_placeholders_spares_every_volume_that_it_could_name() {
        let names = |source, volume| may_expand_to(source, "db", volume);
        assert!(names("db", "db") && !names("db", "db2"));
        for source in ["db-{{.Task.Slot}}-data", "{{.Service.Name}}-{{.Task.Slot}}"] {
            assert!(names(source, "db-7-data") && !names(source, "web-7-data"), "{source}");
        }
    }

    #[test]
    fn what_only_the_managers_could_clear_counts_as_in_use() {
        let of = |driver: &str| Volume { driver: driver.into(), ..Volume::default() };
        assert_eq!(ClusterView::Worker.usage(&of("local")), Some(Usage::Unverified));
        assert_eq!(ClusterView::Worker.usage(&Volume { anonymous: true, ..of("local") }), None);
        assert_eq!(ClusterView::Worker.usage(&of("rclone")), Some(Usage::Unknown));
        assert_eq!(ClusterView::Unavailable.usage(&of("local")), Some(Usage::Unknown));
        for (idle, usage) in [(false, Usage::Mounted), (true, Usage::History)] {
            let volume = Volume { in_use: true, idle, ..of("local") };
            assert_eq!(ClusterView::Worker.usage(&volume), Some(usage));
        }
    }
}
