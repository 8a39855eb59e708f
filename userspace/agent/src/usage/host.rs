//! Reads the host's CPU time and memory, and the CPU time of a thread.

use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;

use super::source::{field, read};

/// Seconds that all CPUs have been busy, in interrupts too: that is where packets are forwarded.
pub(super) fn busy_seconds() -> Option<f64> {
    /// `USER_HZ`, which is the same on every architecture that Shoal runs on.
    const TICKS: f64 = 100.0;
    let stat = read("/proc/stat")?;
    let ticks = stat.lines().next()?.split_ascii_whitespace().filter_map(|it| it.parse().ok());
    let [user, nice, system, _idle, _iowait, irq, softirq, ..] = ticks.collect::<Vec<f64>>()[..]
    else {
        return None;
    };
    Some((user + nice + system + irq + softirq) / TICKS)
}

/// Bytes that are not available to new programs.
pub(super) fn used_memory() -> Option<u64> {
    let memory = read("/proc/meminfo")?;
    Some(field(&memory, "MemTotal:")?.saturating_sub(field(&memory, "MemAvailable:")?) << 10)
}

/// The CPU time that `work` takes on this thread, without its waits for a CPU.
pub(super) fn cpu_time_of(work: impl FnOnce()) -> Duration {
    let used = || {
        let usage = getrusage(UsageWho::RUSAGE_THREAD).ok()?;
        u64::try_from((usage.user_time() + usage.system_time()).num_microseconds()).ok()
    };
    let before = used();
    work();
    Duration::from_micros(used().zip(before).map_or(0, |(now, before)| now.saturating_sub(before)))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn work_counts_as_cpu_time_and_waiting_does_not() {
        let time = Duration::from_millis(200);
        assert!(cpu_time_of(|| std::thread::park_timeout(time)) < time / 4);
        let end = Instant::now() + time;
        assert!(cpu_time_of(|| while Instant::now() < end {}) > Duration::ZERO);
    }
}
