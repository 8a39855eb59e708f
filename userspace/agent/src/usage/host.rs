//! Reads the host's CPU time and memory.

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
