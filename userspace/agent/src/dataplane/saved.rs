//! A file for the next daemon: the routes, in case it starts without a manager, or the records of
//! calls.
//!
//! It is written a moment after a change, by another thread: a slow disk holds up no plan. The file
//! may therefore be old, which [`State::restore`](shoal_routing::State::restore) finds out.

use std::path::PathBuf;
use std::time::Duration;

use prost::Message;
use shoal_runtime::task_files;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, timeout};

/// Changes within this time are written together.
const DELAY: Duration = Duration::from_millis(200);
/// Copying large routes may take one part in so many of the owner's time.
const SHARE: u32 = 50;
/// How long a start or a stop waits for the disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(1);

/// The file, and whether it is behind.
pub(super) struct Saved {
    file: PathBuf,
    due: Option<Instant>,
    delay: Duration,
    writing: Option<JoinHandle<()>>,
}

impl Saved {
    pub(super) fn at(file: PathBuf) -> Self {
        Self { file, due: None, delay: DELAY, writing: None }
    }

    /// A file that is missing or damaged counts as none.
    pub(super) async fn read<M: Message + Default>(&self) -> Option<M> {
        let file = self.file.clone();
        let bytes = timeout(DISK_TIMEOUT, spawn_blocking(|| std::fs::read(file))).await;
        M::decode(bytes.ok()?.ok()?.ok()?.as_slice()).ok()
    }

    pub(super) fn changed(&mut self) {
        self.due.get_or_insert_with(|| Instant::now() + self.delay);
    }

    /// When [`write`](Self::write) is due.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due
    }

    pub(super) fn write<M: Message + 'static>(&mut self, content: impl Fn() -> M) {
        self.due = None;
        if self.writing.as_ref().is_some_and(|writing| !writing.is_finished()) {
            return self.changed();
        }
        let begun = Instant::now();
        let (file, content) = (self.file.clone(), content());
        self.delay = DELAY.max(begun.elapsed() * SHARE);
        self.writing = Some(spawn_blocking(move || {
            if let Err(error) = task_files::replace(&file, &content.encode_to_vec()) {
                tracing::debug!(%error, file = %file.display(), "cannot save the file");
            }
        }));
    }

    /// Returns when nothing is written any more.
    pub(super) async fn flush<M: Message + 'static>(&mut self, content: impl Fn() -> M) {
        let flushed = async {
            loop {
                if let Some(writing) = self.writing.take() {
                    let _ = writing.await;
                }
                if self.due.is_none() {
                    return;
                }
                self.write(&content);
            }
        };
        let _ = timeout(DISK_TIMEOUT, flushed).await;
    }
}
