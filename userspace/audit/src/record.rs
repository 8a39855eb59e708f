//! Writes a record to the daemon's log.

use std::sync::LazyLock;
use std::time::Instant;

use parking_lot::Mutex;
use tracing::info;

use crate::peer::Caller;
use crate::refusals::Refusals;

/// The `tracing` target of all records.
pub const TARGET: &str = "audit";

static REFUSALS: LazyLock<Mutex<Refusals>> = LazyLock::new(Mutex::default);

/// How a call has ended.
pub(crate) enum Outcome {
    /// It has succeeded, or its stream has begun.
    Ok,
    /// With this status. The error's text is left out, because it may quote a secret.
    Failed(String),
    /// The caller has gone, or the daemon is stopping. The call may have taken effect.
    Interrupted,
}

/// What a record says about a call, besides its caller and its outcome.
#[derive(Default)]
pub(crate) struct Details {
    /// The request of the Engine API that the call is a part of.
    pub(crate) request: Option<String>,
    /// The name of what it concerns.
    pub(crate) object: Option<String>,
    pub(crate) fields: Option<String>,
}

/// Returns whether it has written the record.
///
/// * `details` - is not called for a record that is left out.
pub(crate) fn write(
    call: &str,
    Caller { user, client, is_at_port }: &Caller,
    outcome: &Outcome,
    details: impl FnOnce() -> Details,
) -> bool {
    let is_limited = match outcome {
        Outcome::Ok => false,
        Outcome::Failed(_) => true,
        Outcome::Interrupted => *is_at_port,
    };
    let (omitted, is_admitted) = {
        let mut refusals = REFUSALS.lock();
        let omitted = refusals.roll_over(Instant::now());
        (omitted, !is_limited || refusals.admit(user))
    };
    for (user, count) in omitted {
        info!(target: TARGET, user, count, "further failed calls were not recorded");
    }
    if !is_admitted {
        return false;
    }
    let result = match outcome {
        Outcome::Ok => "ok",
        Outcome::Failed(status) => status,
        Outcome::Interrupted => "interrupted",
    };
    let Details { request, object, fields } = details();
    info!(target: TARGET, call, result, user, client, request, object, fields);
    true
}
