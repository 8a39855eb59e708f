//! Shoal's own options as `inspect` shows them. Docker's JSON has no fields for them.
//!
//! Durations are nanoseconds, and shares are ratios from 0 to 1.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_api::balancing::WHOLE;
use shoal_api::duration::NEVER_NS;
use shoal_api::{ServiceSpec, TaskSpec};
use shoal_docker_model::human::go_duration;

/// Declares objects whose JSON keys are their fields' names in Pascal case.
macro_rules! objects {
    ($($object:item)*) => {
        $(#[derive(Default, Deserialize, Serialize)]
        #[serde(rename_all = "PascalCase")]
        $object)*
    };
}

objects! {
    /// The additions to a service's spec.
    pub struct ServiceOptions {
        #[serde(skip_serializing_if = "Option::is_none")]
        pub schedule: Option<Schedule>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub autoscale: Option<Autoscale>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub balancing: Option<Balancing>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub network_policy: Option<NetworkPolicy>,
    }

    pub struct NetworkPolicy {
        pub allow: Vec<String>,
        pub egress: Vec<String>,
        pub mode: String,
    }

    /// The additions to a task template.
    pub struct TaskOptions {
        #[serde(default)]
        pub placement: Placement,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub volume_overlap: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub readiness: Option<Readiness>,
    }

    pub struct Schedule {
        pub cron: String,
        pub time_zone: String,
        pub overlap: String,
    }

    pub struct Autoscale {
        pub min_replicas: u64,
        pub max_replicas: u64,
        pub scale_on: Vec<String>,
        pub scale_down_delay: u64,
    }

    pub struct Balancing {
        pub prefer: String,
        pub slow_start: u64,
        pub affinity_timeout: u64,
        pub canary: f64,
        pub canary_max_failures: Option<f64>,
        pub outlier_ejection: bool,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub backends: Vec<Backend>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub on_unready: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub access_log: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub balance: Option<String>,
    }

    pub struct Backend {
        pub address: String,
        pub weight: u32,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub standby: Option<u32>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub proxy: Option<String>,
    }

    pub struct Placement {
        #[serde(skip_serializing_if = "Option::is_none")]
        pub reschedule_after: Option<String>,
    }

    pub struct Readiness {
        pub check: String,
        pub interval: u64,
        pub timeout: u64,
        pub start_period: u64,
        pub failures: u32,
        pub successes: u32,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        pub host: String,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        pub status: String,
    }
}

impl From<&ServiceSpec> for ServiceOptions {
    fn from(spec: &ServiceSpec) -> Self {
        let ratio = |share: u32| f64::from(share) / f64::from(WHOLE);
        let backend = |it: &shoal_api::ExternalBackend| Backend {
            address: it.address.clone(),
            weight: it.weight,
            standby: Some(it.standby).filter(|it| *it != 0),
            proxy: it.proxy_protocol.then(|| "v2".to_owned()),
        };
        Self {
            schedule: spec.schedule.as_ref().map(|it| Schedule {
                cron: it.cron.clone(),
                time_zone: it.zone_name().to_owned(),
                overlap: it.overlap().word().to_owned(),
            }),
            autoscale: spec.autoscale.as_ref().map(|it| Autoscale {
                min_replicas: it.min(),
                max_replicas: it.max_replicas,
                scale_on: it.targets.iter().map(ToString::to_string).collect(),
                scale_down_delay: nanos(it.scale_down_delay()),
            }),
            network_policy: spec.policy.as_ref().map(|it| NetworkPolicy {
                allow: it.allow.clone(),
                egress: it.egress.clone(),
                mode: if it.logs_only { "log" } else { "enforce" }.to_owned(),
            }),
            balancing: spec.balancing.as_ref().map(|it| Balancing {
                prefer: it.prefer.clone(),
                slow_start: it.slow_start_ns,
                affinity_timeout: it.affinity_timeout_ns,
                canary: ratio(it.canary),
                canary_max_failures: it.canary_max_failures.map(ratio),
                outlier_ejection: !it.no_outlier_ejection,
                backends: it.backends.iter().map(backend).collect(),
                on_unready: it.resets_unready.then(|| "reset".to_owned()),
                access_log: Some(it.access_log.clone()).filter(|it| !it.is_empty()),
                balance: it.by_connections.then(|| "connections".to_owned()),
            }),
        }
    }
}

impl From<&TaskSpec> for TaskOptions {
    fn from(spec: &TaskSpec) -> Self {
        let after = spec.placement.as_ref().and_then(|it| it.reschedule_after_ns);
        let after = after.map(|ns| if ns == NEVER_NS { "never".into() } else { go_duration(ns) });
        let has_image = spec.container.as_ref().is_some_and(|it| !it.image.is_empty());
        let check = spec.readiness.clone().map(|it| if has_image { it } else { it.for_servers() });
        Self {
            placement: Placement { reschedule_after: after },
            volume_overlap: spec.volume_overlap.then(|| "allow".to_owned()),
            readiness: check.as_ref().map(|it| Readiness {
                check: it.probe.clone(),
                interval: nanos(it.interval()),
                timeout: nanos(it.timeout()),
                start_period: nanos(it.start_period()),
                failures: it.threshold(false),
                successes: it.threshold(true),
                host: it.host.clone(),
                status: it.statuses.clone(),
            }),
        }
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
