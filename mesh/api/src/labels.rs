//! Labels `shoal.NAME`, which set Shoal's own service options where there is no flag for them: in
//! Compose files, and with Docker's client.
//!
//! The option is a field of the spec, and only the field counts. A label is read when it is added
//! or changed, so one that an older release stored changes nothing. Removing it resets the option.
//! Only [`API`] is read on every write, so that no client's update can widen a task's rights.

mod publish;

use std::collections::BTreeSet;

pub use self::publish::{PUBLISH, bind_ports};
use crate::duration::{nanos, nanos_or_never};
use crate::validate::client_network;
use crate::{
    Affinity, Autoscale, ScaleTarget, Schedule, ScheduleOverlap, ServiceSpec, Words as _,
    autoscale, balancing, deny_list, escape, rate, readiness, schedule,
};

/// Names the stack of a service, container, network, secret, config or volume.
pub const STACK: &str = "com.docker.stack.namespace";

/// The image of a stack's service, as its file names it.
pub const STACK_IMAGE: &str = "com.docker.stack.image";

/// Limits the Engine API of a task that mounts Docker's socket. It may be a container's label, too.
pub const API: &str = "shoal.api";

/// Why a label is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the fields are")]
pub enum InvalidLabel {
    /// Its value cannot be read.
    #[error("invalid label shoal.{name}: {why}")]
    Value { name: &'static str, why: String },
    /// The option is also given in another way.
    #[error("--{name} contradicts the label shoal.{name}: change or remove the label")]
    Conflict { name: &'static str },
    /// A label `shoal.publish.PORT` cannot be applied.
    #[error("invalid label {key}: {why}")]
    Publish { key: String, why: String },
}

/// An option with a label.
struct Setting<T> {
    name: &'static str,
    parse: fn(&str) -> Result<T, String>,
    get: fn(&ServiceSpec) -> T,
    set: fn(&mut ServiceSpec, T),
}

const AFFINITY: Setting<Affinity> = Setting {
    name: "affinity",
    parse: affinity,
    get: |spec| spec.endpoint.as_ref().map_or(Affinity::None, crate::EndpointSpec::affinity),
    set: |spec, affinity| spec.endpoint.get_or_insert_default().set_affinity(affinity),
};

const ALLOW_FROM: Setting<Vec<String>> = Setting {
    name: "allow-from",
    parse: networks,
    get: |spec| spec.endpoint.as_ref().map(|it| it.allow_from.clone()).unwrap_or_default(),
    set: |spec, networks| spec.endpoint.get_or_insert_default().allow_from = networks,
};

const DENY_FROM: Setting<Vec<String>> = Setting {
    name: "deny-from",
    parse: denied,
    get: |spec| spec.endpoint.as_ref().map(|it| it.deny_from.clone()).unwrap_or_default(),
    set: |spec, networks| spec.endpoint.get_or_insert_default().deny_from = networks,
};

const LIMIT_RATE: Setting<u32> = Setting {
    name: "limit-rate",
    parse: rate::parse,
    get: |spec| spec.endpoint.as_ref().map_or(0, |it| it.rate_limit),
    set: |spec, rate| spec.endpoint.get_or_insert_default().rate_limit = rate,
};

const LIMIT_CLIENT_RATE: Setting<u32> = Setting {
    name: "limit-client-rate",
    parse: rate::parse,
    get: |spec| spec.endpoint.as_ref().map_or(0, |it| it.client_rate_limit),
    set: |spec, rate| spec.endpoint.get_or_insert_default().client_rate_limit = rate,
};

const AFFINITY_TIMEOUT: Setting<u64> = Setting {
    name: "affinity-timeout",
    parse: balancing::affinity_timeout,
    get: |spec| spec.balancing().affinity_timeout_ns,
    set: |spec, value| spec.edit_balancing(|it| it.affinity_timeout_ns = value),
};

const PREFER: Setting<String> = Setting {
    name: "prefer",
    parse: balancing::prefer,
    get: |spec| spec.balancing().prefer.clone(),
    set: |spec, value| spec.edit_balancing(|it| it.prefer = value),
};

const SLOW_START: Setting<u64> = Setting {
    name: "slow-start",
    parse: balancing::slow_start,
    get: |spec| spec.balancing().slow_start_ns,
    set: |spec, value| spec.edit_balancing(|it| it.slow_start_ns = value),
};

const CANARY: Setting<u32> = Setting {
    name: "canary",
    parse: balancing::canary,
    get: |spec| spec.balancing().canary,
    set: |spec, value| spec.edit_balancing(|it| it.canary = value),
};

const CANARY_MAX_FAILURES: Setting<Option<u32>> = Setting {
    name: "canary-max-failures",
    parse: balancing::max_failures,
    get: |spec| spec.balancing().canary_max_failures,
    set: |spec, value| spec.edit_balancing(|it| it.canary_max_failures = value),
};

const OUTLIER_EJECTION: Setting<bool> = Setting {
    name: "outlier-ejection",
    parse: balancing::is_off,
    get: |spec| spec.balancing().no_outlier_ejection,
    set: |spec, value| spec.edit_balancing(|it| it.no_outlier_ejection = value),
};

const READY: Setting<String> = Setting {
    name: "ready",
    parse: readiness::probe,
    get: |spec| spec.readiness().map(|it| it.probe.clone()).unwrap_or_default(),
    set: |spec, value| spec.edit_readiness(|it| it.probe = value),
};

const READY_FAILURES: Setting<u32> = Setting {
    name: "ready-failures",
    parse: readiness::threshold,
    get: |spec| spec.readiness().map_or(0, |it| it.failures),
    set: |spec, value| spec.edit_readiness(|it| it.failures = value),
};

const READY_INTERVAL: Setting<u64> = Setting {
    name: "ready-interval",
    parse: readiness::period,
    get: |spec| spec.readiness().map_or(0, |it| it.interval_ns),
    set: |spec, value| spec.edit_readiness(|it| it.interval_ns = value),
};

const READY_START_PERIOD: Setting<u64> = Setting {
    name: "ready-start-period",
    parse: readiness::period,
    get: |spec| spec.readiness().map_or(0, |it| it.start_period_ns),
    set: |spec, value| spec.edit_readiness(|it| it.start_period_ns = value),
};

const READY_SUCCESSES: Setting<u32> = Setting {
    name: "ready-successes",
    parse: readiness::threshold,
    get: |spec| spec.readiness().map_or(0, |it| it.successes),
    set: |spec, value| spec.edit_readiness(|it| it.successes = value),
};

const READY_TIMEOUT: Setting<u64> = Setting {
    name: "ready-timeout",
    parse: readiness::period,
    get: |spec| spec.readiness().map_or(0, |it| it.timeout_ns),
    set: |spec, value| spec.edit_readiness(|it| it.timeout_ns = value),
};

const RESCHEDULE_AFTER: Setting<Option<u64>> = Setting {
    name: "reschedule-after",
    parse: |text| nanos_or_never(text).map(Some),
    get: ServiceSpec::reschedule_after_ns,
    set: ServiceSpec::set_reschedule_after_ns,
};

const SCHEDULE: Setting<String> = Setting {
    name: "schedule",
    parse: |text| schedule::cron(text).map_err(|why| why.to_string()),
    get: |spec| spec.schedule.as_ref().map(|it| it.cron.clone()).unwrap_or_default(),
    set: |spec, cron| spec.schedule.get_or_insert_default().cron = cron,
};

const SCHEDULE_TIMEZONE: Setting<String> = Setting {
    name: "schedule-timezone",
    parse: |text| schedule::time_zone(text).map_err(|why| why.to_string()),
    get: |spec| spec.schedule.as_ref().map(|it| it.time_zone.clone()).unwrap_or_default(),
    set: |spec, zone| spec.schedule.get_or_insert_default().time_zone = zone,
};

const SCHEDULE_OVERLAP: Setting<ScheduleOverlap> = Setting {
    name: "schedule-overlap",
    parse: |text| schedule::overlap(text).map_err(|why| why.to_string()),
    get: |spec| spec.schedule.as_ref().map(Schedule::overlap).unwrap_or_default(),
    set: |spec, overlap| spec.schedule.get_or_insert_default().set_overlap(overlap),
};

const REPLICAS_MIN: Setting<u64> = Setting {
    name: "replicas-min",
    parse: autoscale::bound,
    get: |spec| spec.autoscale.as_ref().map_or(0, |it| it.min_replicas),
    set: |spec, min| spec.autoscale.get_or_insert_default().min_replicas = min,
};

const REPLICAS_MAX: Setting<u64> = Setting {
    name: "replicas-max",
    parse: autoscale::bound,
    get: |spec| spec.autoscale.as_ref().map_or(0, |it| it.max_replicas),
    set: |spec, max| spec.autoscale.get_or_insert_default().max_replicas = max,
};

const SCALE_ON: Setting<Vec<ScaleTarget>> = Setting {
    name: "scale-on",
    parse: autoscale::targets,
    get: |spec| spec.autoscale.as_ref().map(|it| it.targets.clone()).unwrap_or_default(),
    set: |spec, targets| spec.autoscale.get_or_insert_default().targets = targets,
};

const SCALE_DOWN_DELAY: Setting<Option<u64>> = Setting {
    name: "scale-down-delay",
    parse: |text| nanos(text).map(Some),
    get: |spec| spec.autoscale.as_ref().and_then(|it| it.scale_down_delay_ns),
    set: |spec, delay| spec.autoscale.get_or_insert_default().scale_down_delay_ns = delay,
};

/// The names that follow `shoal.`.
pub const NAMES: [&str; 25] = [
    AFFINITY.name,
    AFFINITY_TIMEOUT.name,
    ALLOW_FROM.name,
    CANARY.name,
    CANARY_MAX_FAILURES.name,
    DENY_FROM.name,
    LIMIT_CLIENT_RATE.name,
    LIMIT_RATE.name,
    OUTLIER_EJECTION.name,
    PREFER.name,
    READY.name,
    READY_FAILURES.name,
    READY_INTERVAL.name,
    READY_START_PERIOD.name,
    READY_SUCCESSES.name,
    READY_TIMEOUT.name,
    REPLICAS_MAX.name,
    REPLICAS_MIN.name,
    RESCHEDULE_AFTER.name,
    SCALE_DOWN_DELAY.name,
    SCALE_ON.name,
    SCHEDULE.name,
    SCHEDULE_TIMEZONE.name,
    SCHEDULE_OVERLAP.name,
    SLOW_START.name,
];

/// Whether a service's label describes its tasks, and so is rolled back with them.
#[must_use]
pub fn is_of_tasks(key: &str) -> bool {
    [STACK_IMAGE, API].contains(&key) || key.starts_with("shoal.ready")
}

/// Sets the options of a new or changed spec from its labels.
///
/// * `stored` - the spec that it replaces.
///
/// # Errors
/// A label cannot be read, or contradicts its option.
pub fn apply(spec: &mut ServiceSpec, stored: Option<&ServiceSpec>) -> Result<(), InvalidLabel> {
    AFFINITY.apply(spec, stored)?;
    ALLOW_FROM.apply(spec, stored)?;
    DENY_FROM.apply(spec, stored)?;
    LIMIT_RATE.apply(spec, stored)?;
    LIMIT_CLIENT_RATE.apply(spec, stored)?;
    AFFINITY_TIMEOUT.apply(spec, stored)?;
    PREFER.apply(spec, stored)?;
    SLOW_START.apply(spec, stored)?;
    CANARY.apply(spec, stored)?;
    CANARY_MAX_FAILURES.apply(spec, stored)?;
    OUTLIER_EJECTION.apply(spec, stored)?;
    READY.apply(spec, stored)?;
    READY_FAILURES.apply(spec, stored)?;
    READY_INTERVAL.apply(spec, stored)?;
    READY_START_PERIOD.apply(spec, stored)?;
    READY_SUCCESSES.apply(spec, stored)?;
    READY_TIMEOUT.apply(spec, stored)?;
    bind_ports(spec, stored)?;
    RESCHEDULE_AFTER.apply(spec, stored)?;
    apply_schedule(spec, stored)?;
    apply_autoscale(spec, stored)?;
    api(spec)
}

/// A warning for each label `shoal.NAME` that is misspelled, or on the container.
pub(crate) fn ineffective(spec: &ServiceSpec) -> BTreeSet<String> {
    let is_ours = |key: &&String| key.to_ascii_lowercase().starts_with("shoal.") && *key != API;
    let is_option = |key: &str| {
        key.starts_with(PUBLISH) || key.strip_prefix("shoal.").is_some_and(|it| NAMES.contains(&it))
    };
    let known = NAMES.join(", shoal.");
    let unknown = spec.labels.keys().filter(is_ours).filter(|key| !is_option(key)).map(|key| {
        let key = escape::terminal(key);
        format!("the label {key} sets no option. These do: shoal.{known}, {PUBLISH}PORT, {API}")
    });
    let container = spec.task.as_ref().and_then(|task| task.container.as_ref());
    let misplaced = container.into_iter().flat_map(|it| it.labels.keys()).filter(is_ours);
    let misplaced = misplaced.map(|key| {
        format!(
            "{} sets no option as a container label. Use --label, or deploy.labels in a Compose \
             file",
            escape::terminal(key)
        )
    });
    // The response must stay small, however many labels a spec has.
    unknown.chain(misplaced).take(100).collect()
}

fn apply_autoscale(
    spec: &mut ServiceSpec,
    stored: Option<&ServiceSpec>,
) -> Result<(), InvalidLabel> {
    SCALE_ON.apply(spec, stored)?;
    REPLICAS_MIN.apply(spec, stored)?;
    REPLICAS_MAX.apply(spec, stored)?;
    SCALE_DOWN_DELAY.apply(spec, stored)?;
    spec.autoscale.take_if(|autoscale| *autoscale == Autoscale::default());
    Ok(())
}

/// Either label suffices to make the API read-only.
fn api(spec: &mut ServiceSpec) -> Result<(), InvalidLabel> {
    let Some(container) = spec.task.as_deref().and_then(|task| task.container.as_ref()) else {
        return Ok(());
    };
    let mut read_only = false;
    for value in [&spec.labels, &container.labels].into_iter().filter_map(|it| it.get(API)) {
        match value.trim() {
            "read-only" => read_only = true,
            "full" => {}
            _ => {
                return Err(InvalidLabel::Value {
                    name: "api",
                    why: "use read-only or full".into(),
                });
            }
        }
    }
    if container.api_read_only != read_only {
        let task = spec.task.get_or_insert_default();
        task.container.get_or_insert_default().api_read_only = read_only;
    }
    Ok(())
}

fn apply_schedule(
    spec: &mut ServiceSpec,
    stored: Option<&ServiceSpec>,
) -> Result<(), InvalidLabel> {
    SCHEDULE.apply(spec, stored)?;
    SCHEDULE_TIMEZONE.apply(spec, stored)?;
    SCHEDULE_OVERLAP.apply(spec, stored)?;
    // The other two options go with the expression. If their labels stay, the spec is refused
    // instead: unchanged labels would not be read again when the job gets its next schedule.
    let is_removed =
        stored.is_some_and(|it| it.schedule.is_some()) && (SCHEDULE.get)(spec).is_empty();
    if is_removed && !SCHEDULE_TIMEZONE.is_in(spec) && !SCHEDULE_OVERLAP.is_in(spec) {
        spec.schedule = None;
    }
    Ok(())
}

/// Reads `client-ip`, `udp-flow` or `none`.
///
/// # Errors
/// Another word.
pub fn affinity(word: &str) -> Result<Affinity, String> {
    Affinity::from_word(word).ok_or_else(|| "use client-ip, udp-flow or none".to_owned())
}

/// An empty list is refused: a variable that is not set must not open a port to everybody.
fn networks(text: &str) -> Result<Vec<String>, String> {
    let network = |word| client_network(word).map(|it| it.to_string()).map_err(|it| it.to_string());
    let networks: Vec<String> = words(text).map(network).collect::<Result<_, _>>()?;
    if networks.is_empty() {
        return Err("use networks such as 10.0.0.0/8, separated by commas".to_owned());
    }
    Ok(networks)
}

fn denied(text: &str) -> Result<Vec<String>, String> {
    let network = |word| deny_list::network(word).map_err(|it| it.to_string());
    words(text).map(|word| network(word).map(|it| it.to_string())).collect()
}

/// The entries of a list.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', ' ', '\n']).filter(|word| !word.is_empty())
}

impl<T: Default + PartialEq> Setting<T> {
    fn is_in(&self, spec: &ServiceSpec) -> bool {
        spec.labels.contains_key(&format!("shoal.{}", self.name))
    }

    fn apply(
        &self,
        spec: &mut ServiceSpec,
        stored: Option<&ServiceSpec>,
    ) -> Result<(), InvalidLabel> {
        let name = self.name;
        let key = format!("shoal.{name}");
        let (label, old_label) = (spec.labels.get(&key), stored.and_then(|it| it.labels.get(&key)));
        let (given, old) = ((self.get)(spec), stored.map(self.get).unwrap_or_default());
        let parse = |text: &String| (self.parse)(text.trim());
        let was_in_force = old_label.is_some_and(|text| parse(text).is_ok_and(|it| it == old));
        let wanted = match label {
            Some(_) if label == old_label && !was_in_force => return Ok(()),
            Some(text) => parse(text).map_err(|why| InvalidLabel::Value {
                name,
                why: escape::terminal(&why).into_owned(),
            })?,
            None if was_in_force && given == old => T::default(),
            None => return Ok(()),
        };
        if given != old && given != wanted {
            return Err(InvalidLabel::Conflict { name });
        }
        if given != wanted {
            (self.set)(spec, wanted);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::duration::NEVER_NS;

    fn labelled(mut spec: ServiceSpec, name: &str, value: &str) -> ServiceSpec {
        spec.labels.insert(format!("shoal.{name}"), value.into());
        spec
    }

    fn applied(mut spec: ServiceSpec, stored: Option<&ServiceSpec>) -> Result<ServiceSpec, String> {
        apply(&mut spec, stored).map(|()| spec).map_err(|error| error.to_string())
    }

    #[test]
    fn a_label_sets_changes_and_resets_its_option() {
        let first = applied(labelled(ServiceSpec::default(), "reschedule-after", "1m"), None);
        let first = first.unwrap();
        assert_eq!(first.reschedule_after_ns(), Some(60_000_000_000));
        assert_eq!(applied(first.clone(), Some(&first)).unwrap(), first);
        let second = applied(labelled(first.clone(), "reschedule-after", " Never"), Some(&first));
        let second = second.unwrap();
        assert_eq!(second.reschedule_after_ns(), Some(NEVER_NS));
        let bare = ServiceSpec { labels: Default::default(), ..second.clone() };
        assert_eq!(applied(bare, Some(&second)).unwrap().reschedule_after_ns(), None);

        let spec = labelled(ServiceSpec::default(), "allow-from", "10.0.0.0/8, fd00::/8");
        let endpoint = applied(labelled(spec, "affinity", "client-ip"), None).unwrap().endpoint;
        let endpoint = endpoint.unwrap();
        assert_eq!(endpoint.affinity(), Affinity::ClientIp);
        assert_eq!(endpoint.allow_from, ["10.0.0.0/8", "fd00::/8"]);
    }

    #[test]
    fn a_schedule_comes_and_goes_with_its_labels() {
        let spec = labelled(ServiceSpec::default(), "schedule", "0 3 * * *");
        let spec = labelled(spec, "schedule-timezone", "Asia/Tokyo");
        let stored = applied(labelled(spec, "schedule-overlap", "queue"), None).unwrap();
        let (cron, time_zone) = ("0 3 * * *".into(), "Asia/Tokyo".into());
        let overlap = ScheduleOverlap::Queue.into();
        assert_eq!(stored.schedule, Some(Schedule { cron, time_zone, overlap }));
        let mut spec = stored.clone();
        spec.labels.remove("shoal.schedule");
        let half = applied(spec.clone(), Some(&stored)).unwrap();
        assert_eq!(schedule::check(&half), Err(schedule::InvalidSchedule::NoCron));
        spec.labels.clear();
        assert_eq!(applied(spec, Some(&stored)).unwrap().schedule, None);
        let unset = applied(labelled(ServiceSpec::default(), "schedule", ""), None);
        assert!(unset.unwrap_err().contains("it needs 5 fields, not 0"));
    }

    #[test]
    fn a_label_that_an_older_release_stored_changes_nothing() {
        for value in ["client-ip", "our own meaning"] {
            let stored = labelled(ServiceSpec::default(), "affinity", value);
            assert_eq!(applied(stored.clone(), Some(&stored)).unwrap(), stored);
        }
    }

    #[test]
    fn the_api_is_read_only_while_either_label_says_so() {
        let read_only = |of_service: &str, of_container: &str, was: bool| {
            let mut spec = labelled(ServiceSpec::default(), "api", of_service);
            let container = spec.task.get_or_insert_default().container.get_or_insert_default();
            container.labels.insert(API.into(), of_container.into());
            container.api_read_only = was;
            let task = applied(spec.clone(), Some(&spec))?.task.unwrap().into_inner();
            Ok::<_, String>(task.container.unwrap().api_read_only)
        };
        assert_eq!(read_only("read-only", "full", false), Ok(true));
        assert_eq!(read_only("full", "read-only", false), Ok(true));
        assert_eq!(read_only("full", "full", true), Ok(false));
        let text = "invalid label shoal.api: use read-only or full";
        assert_eq!(read_only("readonly", "full", false).unwrap_err(), text);
    }

    #[test]
    fn a_wrong_value_and_a_contradicting_flag_are_refused() {
        let refusal = |name, value| applied(labelled(ServiceSpec::default(), name, value), None);
        let text =
            "invalid label shoal.reschedule-after: '5' has no unit: use 5s for seconds, or never";
        assert_eq!(refusal("reschedule-after", "5").unwrap_err(), text);
        assert!(refusal("allow-from", " ").unwrap_err().contains("use networks such as"));
        assert!(refusal("allow-from", "10.0.0.0/8,office").unwrap_err().contains("office"));
        let stored = refusal("affinity", "client-ip").unwrap();
        let flagged = ServiceSpec { endpoint: None, ..stored.clone() };
        let text = "--affinity contradicts the label shoal.affinity: change or remove the label";
        assert_eq!(applied(flagged, Some(&stored)).unwrap_err(), text);
    }
}
