//! The column NOTE of `service ls`: what needs attention.

use shoal_api::{UpdateStatus, failures};

/// A paused or waiting update, a crash loop or a canary.
pub fn note(update: Option<&UpdateStatus>, crash_loop_at_ns: u64, now_ns: u64) -> String {
    let notes = [
        ("update paused", update.is_some_and(|it| it.state().is_paused())),
        ("update waits for members", update.is_some_and(|it| it.member_wait().is_some())),
        ("crash loop", failures::is_crash_looping(crash_loop_at_ns, now_ns)),
        ("canary", update.is_some_and(|it| it.stable_version != 0)),
    ];
    Vec::from_iter(notes.into_iter().filter(|it| it.1).map(|it| it.0)).join(", ")
}
