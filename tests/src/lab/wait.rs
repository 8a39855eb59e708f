//! Polling with a deadline, at a pace that leaves the CPUs to what is waited for.

use std::time::{Duration, Instant};

use anyhow::Result;

/// The shortest pause between two tries.
pub const PAUSE_MIN: Duration = Duration::from_millis(20);
/// The longest in [`wait_for`]: a try that timed out took long and cost nothing.
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Polls until `condition` gives a value or the deadline passes.
///
/// # Errors
/// The deadline passed; the text says what was waited for and the last reason.
pub fn wait_for<T>(
    what: &str,
    deadline: Duration,
    condition: impl FnMut() -> Result<T>,
) -> Result<T> {
    poll(what, deadline, PAUSE_MAX, condition)
}

/// [`wait_for`] with another longest pause: [`PAUSE_MIN`] for a wait whose length is measured.
///
/// # Errors
/// The deadline passed.
pub fn poll<T>(
    what: &str,
    deadline: Duration,
    pause_max: Duration,
    mut condition: impl FnMut() -> Result<T>,
) -> Result<T> {
    let started = Instant::now();
    loop {
        let tried = Instant::now();
        let error = match condition() {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        if started.elapsed() > deadline {
            return Err(error.context(format!("waited {deadline:?} for {what}")));
        }
        // A fifth of a CPU at most.
        std::thread::sleep((tried.elapsed() * 4).clamp(PAUSE_MIN, pause_max));
    }
}
