//! Threads that keep time on a busy machine. Daemons outrank ordinary threads, and would delay them
//! by seconds.
#![allow(unsafe_code, reason = "sched_setscheduler has no safe wrapper")]

/// Runs `work` on a detached thread with the lowest real-time priority.
pub fn spawn(work: impl FnOnce() + Send + 'static) {
    std::thread::spawn(|| {
        let lowest = libc::sched_param { sched_priority: 1 };
        // SAFETY: the kernel reads one `sched_param`. If it refuses, the thread stays ordinary.
        unsafe { libc::sched_setscheduler(0, libc::SCHED_FIFO, &raw const lowest) };
        work();
    });
}
