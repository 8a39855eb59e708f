//! Shoal's own service options: flag and label, feature level, field and parser of each.

use crate::duration::{nanos, nanos_or_never};
use crate::validate::{allowed_networks, client_network};
use crate::{
    Affinity, ServiceSpec, Words as _, access_log, autoscale, balancing, deny_list, escape,
    external, policy, rate, readiness, schedule, writers,
};

/// Reads or writes a part of the spec. Some parts must be absent when they are empty.
macro_rules! part {
    ($spec:ident.readiness) => {
        $spec.readiness()
    };
    ($spec:ident.placement) => {
        $spec.placement()
    };
    ($spec:ident.$part:ident) => {
        $spec.$part.as_ref()
    };
    ($spec:ident.readiness.$field:ident = $to:ident) => {
        $spec.edit_readiness(|it| it.$field = $to)
    };
    ($spec:ident.balancing.$field:ident = $to:ident) => {
        $spec.edit_balancing(|it| it.$field = $to)
    };
    ($spec:ident.policy.$field:ident = $to:ident) => {
        $spec.edit_policy(|it| it.$field = $to)
    };
    ($spec:ident.placement.reschedule_after_ns = $to:ident) => {
        $spec.set_reschedule_after_ns($to)
    };
    ($spec:ident.$part:ident.$field:ident = $to:ident) => {
        $spec.$part.get_or_insert_default().$field = $to
    };
}

macro_rules! options {
    ($($flag:literal, $level:literal, $part:ident.$field:ident, $parse:expr;)*) => {
        pub(crate) const OPTIONS: &[ServiceOption] = &[$(ServiceOption {
            flag: $flag,
            level: $level,
            field: &Field {
                get: |spec| part!(spec.$part).map(|it| &it.$field).cloned().unwrap_or_default(),
                set: |spec, value| part!(spec.$part.$field = value),
                parse: |text| Ok(text).and_then($parse).map_err(|why| format!("{why}")),
            },
        }),*];
    };
}

options! {
    "--affinity", 5, endpoint.affinity, |text| affinity(text).map(i32::from);
    "--allow-from", 5, endpoint.allow_from, networks;
    "--deny-from", 5, endpoint.deny_from, denied;
    "--limit-rate", 5, endpoint.rate_limit, rate::parse;
    "--limit-client-rate", 5, endpoint.client_rate_limit, rate::parse;
    "--allow", 6, policy.allow, policy::allow_list;
    "--egress", 6, policy.egress, policy::egress_list;
    "--policy-mode", 6, policy.logs_only, policy::is_log_only;
    "--prefer", 5, balancing.prefer, balancing::prefer;
    "--slow-start", 5, balancing.slow_start_ns, balancing::slow_start;
    "--canary", 5, balancing.canary, balancing::canary;
    "--canary-max-failures", 5, balancing.canary_max_failures, balancing::max_failures;
    "--affinity-timeout", 5, balancing.affinity_timeout_ns, balancing::affinity_timeout;
    "--backend", 5, balancing.backends, external::list;
    "--outlier-ejection", 5, balancing.no_outlier_ejection, balancing::is_off;
    "--on-unready", 6, balancing.resets_unready, external::resets;
    "--access-log", 6, balancing.access_log, access_log::destination;
    "--balance", 6, balancing.by_connections, balancing::is_by_connections;
    "--ready", 5, readiness.probe, readiness::probe;
    "--ready-failures", 5, readiness.failures, readiness::threshold;
    "--ready-successes", 5, readiness.successes, readiness::threshold;
    "--ready-interval", 5, readiness.interval_ns, readiness::period;
    "--ready-start-period", 5, readiness.start_period_ns, readiness::period;
    "--ready-timeout", 5, readiness.timeout_ns, readiness::period;
    "--ready-host", 6, readiness.host, readiness::host;
    "--ready-status", 6, readiness.statuses, readiness::statuses;
    "--scale-on", 5, autoscale.targets, autoscale::targets;
    "--replicas-min", 5, autoscale.min_replicas, autoscale::bound;
    "--replicas-max", 5, autoscale.max_replicas, autoscale::bound;
    "--scale-down-delay", 5, autoscale.scale_down_delay_ns, |text| nanos(text).map(Some);
    "--volume-overlap", 6, task.volume_overlap, writers::overlap;
    "--reschedule-after", 5, placement.reschedule_after_ns, |text| nanos_or_never(text).map(Some);
    "--schedule", 5, schedule.cron, schedule::cron;
    "--schedule-timezone", 5, schedule.time_zone, schedule::time_zone;
    "--schedule-overlap", 5, schedule.overlap, |text| schedule::overlap(text).map(i32::from);
}

pub(crate) struct ServiceOption {
    pub(crate) flag: &'static str,
    /// The [feature level](crate::features) that all nodes need before it may be used.
    pub(crate) level: u32,
    pub(crate) field: &'static dyn Label,
}

impl ServiceOption {
    /// Its label is `shoal.NAME`.
    pub(crate) fn name(&self) -> &'static str {
        self.flag.trim_start_matches('-')
    }
}

/// A field that a label can set.
pub(crate) trait Label {
    fn is_set(&self, spec: &ServiceSpec) -> bool;

    fn apply(
        &self,
        name: &'static str,
        spec: &mut ServiceSpec,
        stored: Option<&ServiceSpec>,
    ) -> Result<(), InvalidLabel>;
}

struct Field<T> {
    get: fn(&ServiceSpec) -> T,
    set: fn(&mut ServiceSpec, T),
    parse: fn(&str) -> Result<T, String>,
}

impl<T: Default + PartialEq> Label for Field<T> {
    fn is_set(&self, spec: &ServiceSpec) -> bool {
        (self.get)(spec) != T::default()
    }

    fn apply(
        &self,
        name: &'static str,
        spec: &mut ServiceSpec,
        stored: Option<&ServiceSpec>,
    ) -> Result<(), InvalidLabel> {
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
    let networks: Vec<String> =
        words(text).flat_map(allowed_networks).map(network).collect::<Result<_, _>>()?;
    if networks.is_empty() {
        return Err("use networks such as 10.0.0.0/8, separated by commas, or all".to_owned());
    }
    Ok(networks)
}

/// An empty list takes the word `none`: a variable that is not set must not lift the bans.
fn denied(text: &str) -> Result<Vec<String>, String> {
    if text == "none" {
        return Ok(Vec::new());
    }
    if words(text).next().is_none() {
        return Err("it is empty, so no client would be denied: use networks such as \
                    192.0.2.0/24, separated by commas, or none"
            .to_owned());
    }
    let network = |word| deny_list::network(word).map_err(|it| it.to_string());
    words(text).map(|word| network(word).map(|it| it.to_string())).collect()
}

/// The entries of a list.
pub(crate) fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', ' ', '\n']).filter(|word| !word.is_empty())
}
