//! Threads that keep time on a busy machine. Daemons outrank ordinary threads, and would delay them
//! by seconds.
#![allow(unsafe_code, reason = "sched_setscheduler has no safe wrapper")]

/// Runs `work` on a detached thread with the lowest real-time priority.
pub fn spawn(work: impl FnOnce() + Send + 'static) {
    std::thread::spawn(|| {
        raise_priority();
        work();
    });
}

/// The same, but waits for the result. Threads and processes that `work` starts inherit the
/// priority.
pub fn run<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            raise_priority();
            work()
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn raise_priority() {
    let lowest = libc::sched_param { sched_priority: 1 };
    // SAFETY: the kernel reads one `sched_param`. If it refuses, the thread stays ordinary.
    unsafe { libc::sched_setscheduler(0, libc::SCHED_FIFO, &raw const lowest) };
}
