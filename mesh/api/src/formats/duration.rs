//! Durations: the defaults of those that a spec may leave unset, and how users write them.
//!
//! Source: Go's `time.ParseDuration`.

use std::time::Duration;

use crate::{RestartPolicy, TaskSpec};

/// Time between SIGTERM and SIGKILL if the spec does not say; Docker's default.
pub const STOP_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// Time between the end of a task and the start of its replacement; Docker's default.
pub const RESTART_DELAY: Duration = Duration::from_secs(5);
/// How often an agent sends a heartbeat.
pub const HEARTBEAT_PERIOD: Duration = Duration::from_secs(1);
/// How long a node that shuts down fails health checks before it stops its tasks.
pub const SHUTDOWN_DELAY: Duration = Duration::from_secs(10);
/// Heartbeats that a node may miss before it is no longer ready.
pub const HEARTBEATS_MISSED: u32 = 3;
/// How long tasks wait for a silent node, where replacing them at once could do harm.
pub const RESCHEDULE_AFTER: Duration = Duration::from_secs(5 * 60);
/// The value of `Placement::reschedule_after_ns` for tasks that wait for their node for ever.
pub const NEVER_NS: u64 = u64::MAX;
/// How long a node's certificate is valid if the spec does not say; Docker's default.
pub const NODE_CERT_EXPIRY: Duration = Duration::from_secs(90 * 24 * 60 * 60);
/// The shortest time that a spec may set for it; Docker's limit.
pub const NODE_CERT_EXPIRY_MIN: Duration = Duration::from_secs(60 * 60);
/// How long the managers remember a removed node after its last certificate has expired. They
/// refuse it all that time.
pub const REMOVED_NODE_KEPT: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Longest duration, in nanoseconds: a century.
const NANOS_MAX: f64 = 100.0 * 365.0 * 86_400e9;

/// `1m30s`, `500ms`, `1.5h`: nanoseconds.
///
/// # Errors
/// Not such a duration.
pub fn nanos(text: &str) -> Result<u64, String> {
    let error = || "use a duration such as 500ms, 10s or 1m30s".to_owned();
    if text == "0" {
        return Ok(0);
    }
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("'{text}' has no unit: use {text}s for seconds"));
    }
    let (mut rest, mut nanos) = (text, 0f64);
    while !rest.is_empty() || text.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.').ok_or_else(error)?;
        let number: f64 = rest[..digits].parse().map_err(|_| error())?;
        rest = &rest[digits..];
        let end = rest.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(rest.len());
        nanos += number
            * match &rest[..end] {
                "ns" => 1.0,
                "us" | "µs" => 1e3,
                "ms" => 1e6,
                "s" => 1e9,
                "m" => 60e9,
                "h" => 3_600e9,
                _ => return Err(error()),
            };
        rest = &rest[end..];
    }
    if nanos > NANOS_MAX {
        return Err("a duration may be at most a hundred years".to_owned());
    }
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "in range")]
    Ok(nanos as u64)
}

/// A duration as in [`nanos`], or `never`: a value of `Placement::reschedule_after_ns`.
///
/// # Errors
/// Neither of them.
pub fn nanos_or_never(text: &str) -> Result<u64, String> {
    if text.eq_ignore_ascii_case("never") {
        return Ok(NEVER_NS);
    }
    nanos(text).map_err(|error| format!("{error}, or never"))
}

impl TaskSpec {
    /// How long a task may take to stop before it is killed.
    #[must_use]
    pub fn stop_grace_period(&self) -> Duration {
        self.container
            .as_ref()
            .and_then(|container| container.stop_grace_period_ns)
            .map_or(STOP_GRACE_PERIOD, Duration::from_nanos)
    }
}

impl RestartPolicy {
    /// Time between the end of a task and the start of its replacement.
    #[must_use]
    pub fn delay(&self) -> Duration {
        self.delay_ns.map_or(RESTART_DELAY, Duration::from_nanos)
    }
}
