//! Flags for the restart, update and rollback policies.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use shoal_api::{FailureAction, RestartCondition, TaskSpec, UpdateConfig, UpdateOrder, Words};

use crate::parse;

/// The restart policy.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
#[group(skip)]
pub struct Restart {
    /// Condition for restarting a task that has exited [default: any].
    #[arg(long, value_name = "CONDITION", value_parser = one_of(RestartCondition::WORDS))]
    restart_condition: Option<RestartCondition>,
    /// Delay before a task is restarted [default: 5s].
    #[arg(long, value_name = "DURATION", value_parser = parse::nanos)]
    restart_delay: Option<u64>,
    /// Maximum number of restarts within the restart window; 0 for no limit.
    #[arg(long, value_name = "N")]
    restart_max_attempts: Option<u64>,
    /// Time window in which restarts are counted; 0 counts all.
    #[arg(long, value_name = "DURATION", value_parser = parse::nanos)]
    restart_window: Option<u64>,
}

impl Restart {
    /// Writes what was given into a spec.
    pub fn apply(&self, task: &mut TaskSpec) {
        if *self == Self::default() {
            return;
        }
        let policy = task.restart.get_or_insert_default();
        if let Some(condition) = self.restart_condition {
            policy.condition = condition.into();
        }
        policy.delay_ns = self.restart_delay.or(policy.delay_ns);
        policy.max_attempts = self.restart_max_attempts.unwrap_or(policy.max_attempts);
        policy.window_ns = self.restart_window.or(policy.window_ns);
    }
}

/// Accepts these words, and lists them in the help.
fn one_of<E: Words>(words: &[(&'static str, E)]) -> impl TypedValueParser<Value = E> + use<E> {
    let parser = PossibleValuesParser::new(words.iter().map(|(word, _)| *word));
    parser.map(|word| E::from_word(&word).expect("clap accepts only words of the table"))
}

/// A rollback is never rolled back.
fn rollback_actions() -> Vec<(&'static str, FailureAction)> {
    let all = FailureAction::WORDS.iter().copied();
    all.filter(|(_, action)| *action != FailureAction::Rollback).collect()
}

/// 0 to 1.
fn ratio(text: &str) -> Result<f64, String> {
    let ratio = text.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
    ratio.ok_or_else(|| "use a number from 0 to 1".to_owned())
}

macro_rules! policy {
    ($(#[$doc:meta])* $name:ident, $what:literal, $actions:expr, $prefix:literal) => {
        $(#[$doc])*
        #[derive(clap::Args, Clone, Debug, Default, PartialEq)]
        #[group(skip)]
        pub struct $name {
            #[arg(help = concat!("Maximum number of tasks that ", $what, " replaces at a time; 0 for all [default: 1]"),
                id = concat!($prefix, "-parallelism"), long = concat!($prefix, "-parallelism"),
                value_name = "N")]
            parallelism: Option<u64>,
            #[arg(help = concat!("Delay between tasks during ", $what, " [default: 0s]"),
                id = concat!($prefix, "-delay"), long = concat!($prefix, "-delay"),
                value_name = "DURATION", value_parser = parse::nanos)]
            delay: Option<u64>,
            #[arg(help = concat!("Time to monitor each new task for failure during ", $what, " [default: 5s]"),
                id = concat!($prefix, "-monitor"), long = concat!($prefix, "-monitor"),
                value_name = "DURATION", value_parser = parse::nanos)]
            monitor: Option<u64>,
            #[arg(help = concat!("Action to take when ", $what, " fails [default: pause]"),
                id = concat!($prefix, "-failure-action"), value_parser = one_of($actions),
                long = concat!($prefix, "-failure-action"), value_name = "ACTION")]
            failure_action: Option<FailureAction>,
            #[arg(help = concat!("Fraction of tasks that may fail during ", $what, ", from 0 to 1 [default: 0]"),
                id = concat!($prefix, "-max-failure-ratio"), value_parser = ratio,
                long = concat!($prefix, "-max-failure-ratio"), value_name = "RATIO")]
            max_failure_ratio: Option<f64>,
            /// Whether to stop the old task or start the new one first [default: stop-first].
            #[arg(id = concat!($prefix, "-order"), value_parser = one_of(UpdateOrder::WORDS),
                long = concat!($prefix, "-order"), value_name = "ORDER")]
            order: Option<UpdateOrder>,
        }

        impl $name {
            /// Writes what was given into a spec.
            pub fn apply(&self, config: &mut Option<UpdateConfig>) {
                if *self == Self::default() {
                    return;
                }
                let config = config.get_or_insert_default();
                config.parallelism = self.parallelism.or(config.parallelism);
                config.delay_ns = self.delay.unwrap_or(config.delay_ns);
                config.monitor_ns = self.monitor.or(config.monitor_ns);
                config.max_failure_ratio =
                    self.max_failure_ratio.unwrap_or(config.max_failure_ratio);
                if let Some(action) = self.failure_action {
                    config.failure_action = action.into();
                }
                if let Some(order) = self.order {
                    config.order = order.into();
                }
            }
        }
    };
}

policy!(
    /// How tasks are replaced in an update.
    Update,
    "an update",
    FailureAction::WORDS,
    "update"
);
policy!(
    /// How tasks are replaced in a rollback.
    Rollback,
    "a rollback",
    &rollback_actions(),
    "rollback"
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_changes_where_it_was_given() {
        let mut config = None;
        Update::default().apply(&mut config);
        assert_eq!(config, None);
        let update = Update {
            parallelism: Some(0),
            failure_action: Some(FailureAction::Rollback),
            max_failure_ratio: Some(0.25),
            ..Update::default()
        };
        update.apply(&mut config);
        Update { order: Some(UpdateOrder::StartFirst), ..Update::default() }.apply(&mut config);
        let config = config.unwrap();
        assert_eq!((config.parallelism, config.monitor_ns), (Some(0), None));
        assert_eq!(config.failure_action(), FailureAction::Rollback);
        assert_eq!(config.order(), UpdateOrder::StartFirst);
        assert!((config.max_failure_ratio - 0.25).abs() < f64::EPSILON);
    }

    #[test]
    fn a_ratio_is_between_none_and_all() {
        assert_eq!((ratio("0"), ratio("1"), ratio("0.25")), (Ok(0.0), Ok(1.0), Ok(0.25)));
        for bad in ["-0.1", "1.1", "NaN", "x", ""] {
            assert!(ratio(bad).is_err(), "{bad}");
        }
    }
}
