//! Repeats work on many threads, and counts how much of it succeeds.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::{Duration, Instant};

use super::figures::float;

/// After a failure, so that a refusal does not become a flood.
const PAUSE: Duration = Duration::from_millis(10);

/// Lets another thread watch a load, and end it.
#[derive(Debug, Default)]
pub struct Progress {
    pub done: AtomicU64,
    pub is_stopped: AtomicBool,
}

/// One thread's count.
pub struct Meter<'p> {
    end: Instant,
    progress: Option<&'p Progress>,
    done: u64,
    stopped_at: Option<Instant>,
}

/// The sum of all threads.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rate {
    pub per_second: f64,
    pub failed: u64,
}

impl Meter<'_> {
    pub fn goes_on(&self) -> bool {
        Instant::now() < self.end && !self.progress.is_some_and(|it| it.is_stopped.load(Relaxed))
    }

    pub fn add(&mut self, count: u64) {
        self.done += count;
        if let Some(progress) = self.progress {
            progress.done.fetch_add(count, Relaxed);
        }
    }

    /// Keeps what the thread does from now on out of its time.
    pub fn stop_clock(&mut self) {
        self.stopped_at = Some(Instant::now());
    }
}

/// Repeats `work` on so many threads, for `duration` or until `progress` is stopped.
pub fn repeat(
    threads: u32,
    duration: Duration,
    progress: Option<&Progress>,
    work: impl Fn(&mut Meter<'_>) -> io::Result<()> + Sync,
) -> Rate {
    let start = Instant::now();
    let one = || {
        let mut meter = Meter { end: start + duration, progress, done: 0, stopped_at: None };
        let mut failed = 0;
        loop {
            if work(&mut meter).is_err() {
                failed += 1;
                thread::sleep(PAUSE);
            }
            if !meter.goes_on() {
                // By its own time: a thread that waits for a retransmission slows no other.
                let time = meter.stopped_at.unwrap_or_else(Instant::now) - start;
                return Rate { per_second: float(meter.done) / time.as_secs_f64(), failed };
            }
        }
    };
    thread::scope(|scope| {
        let spawn = |_| thread::Builder::new().spawn_scoped(scope, one).ok();
        let all: Vec<_> = (0..threads).map(spawn).collect();
        let broken = Rate { per_second: 0.0, failed: 1 };
        let rates = all.into_iter().map(|it| it.and_then(|it| it.join().ok()).unwrap_or(broken));
        rates.fold(Rate::default(), |sum, it| Rate {
            per_second: sum.per_second + it.per_second,
            failed: sum.failed + it.failed,
        })
    })
}

/// Runs blocking work on a thread that an interrupted process does not wait for.
pub async fn apart<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> anyhow::Result<T> {
    let (sender, result) = tokio::sync::oneshot::channel();
    thread::Builder::new().spawn(move || sender.send(work()).ok())?;
    result.await.map_err(|_| anyhow::anyhow!("the load generator failed"))
}
