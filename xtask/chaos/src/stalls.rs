//! Measures how long a CPU of the test machine runs no thread, as when a hypervisor deschedules it.
//!
//! The hosts share these CPUs, and with them `wireguard-go`, so a stall can look like a cut link.

use std::fmt;
use std::sync::mpsc::{self, Receiver};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use shoal_tests::real_time;

/// Between two wakeups on a CPU.
const INTERVAL: Duration = Duration::from_millis(20);
const THIS_THREAD: Pid = Pid::from_raw(0);

/// A thread on each CPU that reports its late wakeups, until this is dropped.
pub struct Stalls(Receiver<Stall>);

#[derive(Default)]
pub struct Stall {
    cpu: usize,
    /// When it began, since the watch did.
    after: Duration,
    duration: Duration,
}

impl Stalls {
    pub fn watch() -> Result<Self> {
        let (allowed, started) = (sched_getaffinity(THIS_THREAD)?, Instant::now());
        let (sender, receiver) = mpsc::channel();
        for cpu in (0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu) == Ok(true)) {
            let (sender, mut only) = (sender.clone(), CpuSet::new());
            only.set(cpu)?;
            real_time::spawn(move || {
                // A CPU that has gone offline runs no host either.
                if sched_setaffinity(THIS_THREAD, &only).is_err() {
                    return;
                }
                let mut woke = started.elapsed();
                loop {
                    sleep(INTERVAL);
                    let after = woke + INTERVAL;
                    woke = started.elapsed();
                    let stall = Stall { cpu, after, duration: woke.saturating_sub(after) };
                    if sender.send(stall).is_err() {
                        return;
                    }
                }
            });
        }
        Ok(Self(receiver))
    }

    pub fn longest(self) -> Stall {
        self.0.try_iter().max_by_key(|stall| stall.duration).unwrap_or_default()
    }
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cpu, after, duration } = self;
        write!(f, "longest stall of this machine: {duration:.0?} on CPU {cpu}, after {after:.1?}")
    }
}
