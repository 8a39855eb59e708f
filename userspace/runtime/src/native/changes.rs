//! Wakes those who follow a task's output when a file in a directory changes.
//!
//! The process has one inotify instance, because a user may have only 128 of them. A watch fires
//! once, so a task that writes much causes one event each time that somebody waits for it.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, WatchDescriptor};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

static WATCHER: LazyLock<io::Result<Arc<Watcher>>> = LazyLock::new(Watcher::start);

struct Watcher {
    inotify: Inotify,
    watches: Mutex<BTreeMap<WatchDescriptor, CancellationToken>>,
}

/// Returns a token that is cancelled at the next change in a directory, or when it is removed.
/// `None` if the directory does not exist, or the host has reached a limit of inotify.
pub(super) fn next_change(directory: &Path) -> Option<CancellationToken> {
    let Watcher { inotify, watches } = &**WATCHER.as_ref().ok()?;
    let events = AddWatchFlags::IN_MODIFY
        | AddWatchFlags::IN_CREATE
        | AddWatchFlags::IN_MOVED_TO
        | AddWatchFlags::IN_DELETE
        | AddWatchFlags::IN_DELETE_SELF
        | AddWatchFlags::IN_MOVE_SELF;
    // Locked first, so that an event that comes at once finds its token.
    let mut watches = watches.lock();
    let watch = inotify.add_watch(directory, events | AddWatchFlags::IN_ONESHOT).ok()?;
    Some(watches.entry(watch).or_default().clone())
}

impl Watcher {
    fn start() -> io::Result<Arc<Self>> {
        let inotify = Inotify::init(InitFlags::IN_CLOEXEC)?;
        let watcher = Arc::new(Self { inotify, watches: Mutex::default() });
        let own = Arc::clone(&watcher);
        std::thread::Builder::new().name("log-watcher".into()).spawn(move || own.run())?;
        Ok(watcher)
    }

    fn run(&self) -> ! {
        loop {
            let events = match self.inotify.read_events() {
                Err(Errno::EINTR) => continue,
                events => events.expect("the buffer holds an event with the longest name"),
            };
            let mut watches = self.watches.lock();
            for event in events {
                if event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW) {
                    std::mem::take(&mut *watches).values().for_each(CancellationToken::cancel);
                } else if let Some(token) = watches.remove(&event.wd) {
                    token.cancel();
                }
            }
        }
    }
}
