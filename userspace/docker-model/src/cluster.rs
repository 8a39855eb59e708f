//! The spec of the cluster.

use shoal_api as cluster;
use shoal_api::{ExternalCa, RaftSpec, SigningCa};

use crate::convert::{non_default, unless};
use crate::error::{Error, refuse};
use crate::{Texts, object};

object! {
    /// The settings of the whole cluster.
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
        election: u64 = "ElectionTick",
        heartbeat: u64 = "HeartbeatTick",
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

/// Docker's unit of Raft's times.
const TICK_NS: u64 = 1_000_000_000;

/// A time of Raft in whole ticks; 0 where it follows the latency.
fn ticks(time_ns: Option<u64>) -> u64 {
    time_ns.map_or(0, |time_ns| time_ns.div_ceil(TICK_NS))
}

/// The time that `sent` ticks ask for. Zero says nothing, and neither does the number that was
/// shown: it may be rounded.
fn time_ns(sent: u64, stored_ns: Option<u64>) -> Option<u64> {
    let is_news = sent != 0 && sent != ticks(stored_ns);
    if is_news { Some(sent.saturating_mul(TICK_NS)) } else { stored_ns }
}

fn heartbeat() -> u64 {
    let heartbeat = cluster::duration::HEARTBEAT_PERIOD.as_nanos();
    u64::try_from(heartbeat).expect("a default is seconds long")
}

impl ClusterSpec {
    /// Docker's form of a stored spec: with defaults, but for those of other engines.
    pub fn of(spec: &cluster::ClusterSpec) -> Self {
        let cluster::ClusterSpec {
            name,
            labels,
            task_history_limit,
            dispatcher_heartbeat_ns,
            raft,
            ca,
            autolock,
            health_port: _,
            encrypt: _,
            wireguard_port: _,
            tunnel_bypass: _,
            shutdown_delay_ns: _,
            healthy_when_drained: _,
            egress: _,
        } = spec.clone();
        let (raft, ca) = (raft.unwrap_or_default(), ca.unwrap_or_default());
        let external = |it: ExternalCa| External {
            protocol: "cfssl".into(),
            url: it.url,
            cacert: it.cacert_pem,
            ..External::default()
        };
        Self {
            name,
            labels,
            orchestration: Orchestration {
                history: Some(task_history_limit.unwrap_or(HISTORY)),
                ..Orchestration::default()
            },
            raft: Raft {
                snapshot_interval: raft.snapshot_interval.unwrap_or(SNAPSHOT_INTERVAL),
                snapshots: Some(raft.max_snapshots.unwrap_or_default()),
                slow: raft.log_entries_for_slow_followers.unwrap_or(SLOW_FOLLOWERS),
                election: ticks(raft.election_timeout_ns),
                heartbeat: ticks(raft.heartbeat_ns),
                ..Raft::default()
            },
            dispatcher: Dispatcher {
                heartbeat: dispatcher_heartbeat_ns.unwrap_or_else(heartbeat),
                ..Dispatcher::default()
            },
            ca: Ca {
                expiry: ca.node_cert_expiry_ns.unwrap_or(CERT_EXPIRY_NS),
                external: ca.external_cas.into_iter().map(external).collect(),
                force_rotate: ca.force_rotate,
                ..Ca::default()
            },
            encryption: Encryption { autolock, ..Encryption::default() },
            ..Self::default()
        }
    }

    /// The spec to store: 0 means the default, as in Docker.
    ///
    /// * `stored` - what an update replaces; its times stay unless other ticks are asked for.
    ///
    /// # Errors
    /// The spec is invalid or uses an unsupported feature.
    pub fn into_cluster(self, stored: RaftSpec) -> Result<cluster::ClusterSpec, Error> {
        refuse(&self.tasks.rest, "TaskDefaults", &["LogDriver"])?;
        let external = |it: External| {
            if !matches!(it.protocol.as_str(), "" | "cfssl") {
                return Err(Error::Invalid(format!("invalid protocol: {:?}", it.protocol)));
            }
            Ok(ExternalCa { url: it.url, cacert_pem: it.cacert })
        };
        let number =
            |value: u64, default: u64| non_default(value).and_then(|it| unless(it, default));
        let raft = RaftSpec {
            snapshot_interval: number(self.raft.snapshot_interval, SNAPSHOT_INTERVAL),
            max_snapshots: self.raft.snapshots.and_then(non_default),
            log_entries_for_slow_followers: number(self.raft.slow, SLOW_FOLLOWERS),
            heartbeat_ns: time_ns(self.raft.heartbeat, stored.heartbeat_ns),
            election_timeout_ns: time_ns(self.raft.election, stored.election_timeout_ns),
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
            raft: non_default(raft),
            ca: non_default(ca),
            autolock: self.encryption.autolock,
            health_port: 0,
            encrypt: None,
            wireguard_port: None,
            tunnel_bypass: None,
            shutdown_delay_ns: None,
            healthy_when_drained: None,
            egress: None,
        })
    }
}

/// The root that a request brings; `None` lets the cluster keep or make one.
pub fn root(spec: &ClusterSpec) -> Option<SigningCa> {
    non_default(SigningCa { cert_pem: spec.ca.cert.clone(), key_pem: spec.ca.key.clone() })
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
        assert_eq!(read.into_cluster(RaftSpec::default()).unwrap(), spec);
    }

    #[test]
    fn ticks_are_seconds_and_only_other_ticks_change_the_timing() {
        let stored = RaftSpec {
            heartbeat_ns: Some(200_000_000),
            election_timeout_ns: Some(2_500_000_000),
            ..RaftSpec::default()
        };
        let after = |sent| {
            let sent = serde_json::from_value::<ClusterSpec>(sent).unwrap();
            sent.into_cluster(stored).unwrap().raft.unwrap()
        };
        let spec = cluster::ClusterSpec { raft: Some(stored), ..cluster::ClusterSpec::default() };
        let shown = serde_json::to_value(ClusterSpec::of(&spec)).unwrap();
        assert_eq!(shown["Raft"]["HeartbeatTick"], 1);
        assert_eq!(shown["Raft"]["ElectionTick"], 3);
        assert_eq!(after(shown), stored);
        assert_eq!(after(json!({ "Raft": { "ElectionTick": 0, "HeartbeatTick": 0 } })), stored);
        let longer = RaftSpec { election_timeout_ns: Some(10_000_000_000), ..stored };
        assert_eq!(after(json!({ "Raft": { "ElectionTick": 10, "HeartbeatTick": 1 } })), longer);
    }

    #[test]
    fn an_empty_spec_is_all_defaults() {
        let read = serde_json::from_value::<ClusterSpec>(json!({
            "Orchestration": {}, "Raft": { "ElectionTick": 0, "HeartbeatTick": 0 }, "CAConfig": {},
            "TaskDefaults": {}, "EncryptionConfig": { "AutoLockManagers": false }, "Labels": null,
        }));
        let spec = read.unwrap().into_cluster(RaftSpec::default());
        assert_eq!(spec.unwrap(), cluster::ClusterSpec::default());
    }
}
