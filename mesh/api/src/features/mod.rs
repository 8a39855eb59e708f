//! Feature levels say which options a node's release knows.
//!
//! An older manager drops fields that it does not know, and an older agent ignores them. So the
//! managers refuse an option until every node that needs it has its level. The level that stored
//! objects need of managers is their [`ManagerLevel`].

mod stored;

pub use self::stored::ManagerLevel;
use crate::probe::{Probe, ProbeKind};
use crate::spec::options::OPTIONS;
use crate::{Node, ServiceSpec};

/// The level of this release.
pub const LEVEL: u32 = 6;

/// The level of [`OLDEST_RELEASE`]. Every node of a cluster has all features up to this level.
pub const OLDEST_LEVEL: u32 = 5;

/// The oldest release whose nodes may be in a cluster with this one.
pub const OLDEST_RELEASE: &str = "0.3.0";

/// An option that is newer than [`OLDEST_RELEASE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feature {
    /// Its name as users write it.
    pub name: &'static str,
    /// The lowest level that has it.
    pub level: u32,
    /// Whether workers must know it too, and not only managers.
    pub needs_workers: bool,
}

impl Feature {
    /// Stamps on the copies of volumes.
    pub const VOLUME_STAMPS: Self = Self::for_managers("resetting a volume", 6);
    /// Stopping, starting and restarting one slot.
    pub const SLOT_ACTIONS: Self = Self::for_managers("stopping or starting a task", 6);
    /// The certificate of a forced recovery.
    const RECOVERY: Self = Self::for_managers("a forced recovery", 6);
    /// The owner and the `exec` option of a tmpfs.
    const TMPFS_OPTIONS: Self =
        Self { name: "a tmpfs with exec, uid or gid", level: 6, needs_workers: true };

    /// Readiness checks other than `tcp` and `http`.
    const PROBES: Self =
        Self { name: "an https, grpc, dns or udp check", level: 6, needs_workers: true };
    /// External backends with `standby`.
    const STANDBYS: Self = Self { name: "a standby backend", level: 6, needs_workers: true };
    /// External backends by DNS name. Workers get the name as the host of their checks.
    const NAMED_BACKENDS: Self = Self { name: "a backend by name", level: 6, needs_workers: true };

    /// External backends with `proxy=v2`.
    const PROXY_PROTOCOL: Self = Self { name: "the PROXY protocol", level: 6, needs_workers: true };
    /// Cookies during a SYN flood.
    pub const SYN_COOKIES: Self = Self { name: "SYN cookies", level: 6, needs_workers: true };

    /// Egress rules for all tasks. A service's rules need the same level.
    pub const CLUSTER_EGRESS: Self = Self { name: "--egress", level: 6, needs_workers: true };

    const fn for_managers(name: &'static str, level: u32) -> Self {
        Self { name, level, needs_workers: false }
    }

    /// Returns the features that a spec uses.
    pub fn used_by(spec: &ServiceSpec) -> impl Iterator<Item = Self> {
        let options = OPTIONS.iter().filter(|it| it.level > OLDEST_LEVEL && it.field.is_set(spec));
        let options =
            options.map(|it| Self { name: it.flag, level: it.level, needs_workers: true });
        let containers = spec.task.iter().flat_map(|task| &task.container);
        let mut mounts = containers.flat_map(|container| &container.mounts);
        let has_tmpfs_options = mounts.any(|mount| !mount.tmpfs_options().is_empty());
        let probe = spec.readiness().and_then(|it| it.probe.parse::<Probe>().ok());
        let values = [
            (Self::TMPFS_OPTIONS, has_tmpfs_options),
            (
                Self::PROBES,
                probe.is_some_and(|it| !matches!(it.kind, ProbeKind::Tcp | ProbeKind::Http)),
            ),
            (Self::STANDBYS, spec.backends().iter().any(|it| it.standby != 0)),
            (Self::PROXY_PROTOCOL, spec.backends().iter().any(|it| it.proxy_protocol)),
            (Self::NAMED_BACKENDS, spec.backends().iter().any(|it| it.dns_name().is_some())),
        ];
        options
            .chain(values.into_iter().filter_map(|(feature, is_used)| is_used.then_some(feature)))
    }

    /// Returns the features that the new spec uses and the old one did not.
    pub fn added_by(old: Option<&ServiceSpec>, new: &ServiceSpec) -> impl Iterator<Item = Self> {
        Self::used_by(new).filter(move |feature| {
            !old.into_iter().flat_map(Self::used_by).any(|it| it == *feature)
        })
    }

    /// Whether the node's release keeps the cluster from starting to use the feature.
    #[must_use]
    pub fn is_blocked_by(self, node: &Node) -> bool {
        node.feature_level() < self.level && (self.needs_workers || node.is_manager())
    }
}

impl Node {
    /// Whether its release knows network policies.
    #[must_use]
    pub fn applies_policies(&self) -> bool {
        self.feature_level() >= Feature::CLUSTER_EGRESS.level
    }

    /// The feature level that the node's daemon has reported last.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.description.as_ref().map_or(0, |description| description.feature_level)
    }

    /// Whether other nodes can find out by probes if the node's host is up. They cannot for a node
    /// that is only known from the stored state of a release before [`OLDEST_RELEASE`].
    #[must_use]
    pub fn answers_probes(&self) -> bool {
        self.feature_level() >= OLDEST_LEVEL && !self.data_path_addr.is_empty()
    }
}
