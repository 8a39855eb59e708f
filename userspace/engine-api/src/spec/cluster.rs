//! What an operator wants of the cluster as a whole.

use shoal_api as cluster;
use shoal_api::{ExternalCa, RaftSpec, SigningCa};

use super::{Texts, refuse, said, unless};
use crate::error::Error;
use crate::object::object;

object! {
    /// The wish.
    ClusterSpec {
        name: String = "Name",
        labels: Texts = "Labels" always,
        orchestration: Orchestration = "Orchestration",
        raft: Raft = "Raft",
        dispatcher: Dispatcher = "Dispatcher",
        ca: Ca = "CAConfig",
        tasks: TaskDefaults = "TaskDefaults",
        encryption: Encryption = "EncryptionConfig",
    }

    /// How long tasks are remembered.
    Orchestration { history: Option<i64> = "TaskHistoryRetentionLimit", }

    /// How managers keep their log.
    Raft {
        snapshot_interval: u64 = "SnapshotInterval",
        snapshots: Option<u64> = "KeepOldSnapshots",
        slow: u64 = "LogEntriesForSlowFollowers",
    }

    /// How nodes are heard of.
    Dispatcher { heartbeat: u64 = "HeartbeatPeriod", }

    /// Nodes' certificates.
    Ca {
        expiry: u64 = "NodeCertExpiry",
        external: Vec<External> = "ExternalCAs",
        cert: String = "SigningCACert",
        key: String = "SigningCAKey",
        force_rotate: u64 = "ForceRotate",
    }

    /// A signer outside of the cluster.
    External {
        protocol: String = "Protocol",
        url: String = "URL",
        options: Texts = "Options",
        cacert: String = "CACert",
    }

    /// What Shoal leaves to services.
    TaskDefaults {}

    /// Whether managers' disks are locked.
    Encryption { autolock: bool = "AutoLockManagers" always, }
}

/// The cluster's defaults (specs.proto).
const HISTORY: i64 = 5;
const SNAPSHOT_INTERVAL: u64 = 10_000;
const SLOW_FOLLOWERS: u64 = 1_000;
const CERT_EXPIRY_NS: u64 = 90 * 86_400 * 1_000_000_000;

fn heartbeat() -> u64 {
    let heartbeat = cluster::duration::HEARTBEAT_PERIOD.as_nanos();
    u64::try_from(heartbeat).expect("a default is seconds long")
}

impl ClusterSpec {
    /// As Docker shows it: with defaults, but for those of other engines.
    pub fn of(spec: &cluster::ClusterSpec) -> Self {
        let (raft, ca) = (spec.raft.unwrap_or_default(), spec.ca.clone().unwrap_or_default());
        let external = |it: ExternalCa| External {
            protocol: "cfssl".into(),
            url: it.url,
            cacert: it.cacert_pem,
            ..External::default()
        };
        Self {
            name: spec.name.clone(),
            labels: spec.labels.clone(),
            orchestration: Orchestration {
                history: Some(spec.task_history_limit.unwrap_or(HISTORY)),
                ..Orchestration::default()
            },
            raft: Raft {
                snapshot_interval: raft.snapshot_interval.unwrap_or(SNAPSHOT_INTERVAL),
                snapshots: Some(raft.max_snapshots.unwrap_or_default()),
                slow: raft.log_entries_for_slow_followers.unwrap_or(SLOW_FOLLOWERS),
                ..Raft::default()
            },
            dispatcher: Dispatcher {
                heartbeat: spec.dispatcher_heartbeat_ns.unwrap_or_else(heartbeat),
                ..Dispatcher::default()
            },
            ca: Ca {
                expiry: ca.node_cert_expiry_ns.unwrap_or(CERT_EXPIRY_NS),
                external: ca.external_cas.into_iter().map(external).collect(),
                force_rotate: ca.force_rotate,
                ..Ca::default()
            },
            encryption: Encryption { autolock: spec.autolock, ..Encryption::default() },
            ..Self::default()
        }
    }

    /// As the cluster keeps it: 0 means the default, as in Docker.
    ///
    /// # Errors
    /// It asks for what Shoal has not.
    pub fn into_cluster(self) -> Result<cluster::ClusterSpec, Error> {
        refuse(&self.tasks.rest, "TaskDefaults", &["LogDriver"])?;
        let external = |it: External| {
            if !matches!(it.protocol.as_str(), "" | "cfssl") {
                return Err(Error::bad(format!("invalid protocol: {:?}", it.protocol)));
            }
            Ok(ExternalCa { url: it.url, cacert_pem: it.cacert })
        };
        let number = |value: u64, default: u64| said(value).and_then(|it| unless(it, default));
        let raft = RaftSpec {
            snapshot_interval: number(self.raft.snapshot_interval, SNAPSHOT_INTERVAL),
            max_snapshots: self.raft.snapshots.and_then(said),
            log_entries_for_slow_followers: number(self.raft.slow, SLOW_FOLLOWERS),
        };
        let ca = cluster::CaSpec {
            node_cert_expiry_ns: number(self.ca.expiry, CERT_EXPIRY_NS),
            external_cas: self.ca.external.into_iter().map(external).collect::<Result<_, _>>()?,
            force_rotate: self.ca.force_rotate,
        };
        Ok(cluster::ClusterSpec {
            name: self.name,
            labels: self.labels,
            task_history_limit: self.orchestration.history.and_then(|it| unless(it, HISTORY)),
            dispatcher_heartbeat_ns: number(self.dispatcher.heartbeat, heartbeat()),
            raft: said(raft),
            ca: said(ca),
            autolock: self.encryption.autolock,
            health_port: 0,
        })
    }
}

/// The root that a request brings; `None` lets the cluster keep or make one.
pub fn root(spec: &ClusterSpec) -> Option<SigningCa> {
    said(SigningCa { cert_pem: spec.ca.cert.clone(), key_pem: spec.ca.key.clone() })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_spec_that_is_written_back_means_the_same() {
        let spec = cluster::ClusterSpec {
            name: "default".into(),
            task_history_limit: Some(3),
            ca: Some(cluster::CaSpec { force_rotate: 2, ..cluster::CaSpec::default() }),
            autolock: true,
            ..cluster::ClusterSpec::default()
        };
        let shown = serde_json::to_value(ClusterSpec::of(&spec)).unwrap();
        let read = serde_json::from_value::<ClusterSpec>(shown).unwrap();
        assert_eq!(read.into_cluster().unwrap(), spec);
    }

    #[test]
    fn an_empty_spec_is_all_defaults() {
        let read = serde_json::from_value::<ClusterSpec>(json!({
            "Orchestration": {}, "Raft": { "ElectionTick": 0, "HeartbeatTick": 0 }, "CAConfig": {},
            "TaskDefaults": {}, "EncryptionConfig": { "AutoLockManagers": false }, "Labels": null,
        }));
        assert_eq!(read.unwrap().into_cluster().unwrap(), cluster::ClusterSpec::default());
    }
}
