//! The routes on disk, for a daemon that restarts while there is no manager.
//!
//! They are written a moment after they change, by another thread: a slow disk holds up no plan.
//! The file may therefore be old, which [`State::restore`] finds out.

use std::path::PathBuf;
use std::time::Duration;

use prost::Message as _;
use shoal_api::Assignments;
use shoal_routing::State;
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

    /// A file that is missing or damaged is no loss: the managers know better.
    pub(super) async fn read(&self) -> Option<Assignments> {
        let file = self.file.clone();
        let bytes = timeout(DISK_TIMEOUT, spawn_blocking(|| std::fs::read(file))).await;
        Assignments::decode(bytes.ok()?.ok()?.ok()?.as_slice()).ok()
    }

    pub(super) fn changed(&mut self) {
        self.due.get_or_insert_with(|| Instant::now() + self.delay);
    }

    /// When [`write`](Self::write) is due.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due
    }

    pub(super) fn write(&mut self, state: &State) {
        self.due = None;
        if self.writing.as_ref().is_some_and(|writing| !writing.is_finished()) {
            return self.changed();
        }
        let begun = Instant::now();
        let (file, routes) = (self.file.clone(), state.save());
        self.delay = DELAY.max(begun.elapsed() * SHARE);
        self.writing = Some(spawn_blocking(move || {
            if let Err(error) = task_files::replace(&file, &routes.encode_to_vec()) {
                tracing::debug!(%error, "cannot save the routes");
            }
        }));
    }

    /// Returns when nothing is written any more.
    pub(super) async fn flush(&mut self, state: &State) {
        let flushed = async {
            loop {
                if let Some(writing) = self.writing.take() {
                    let _ = writing.await;
                }
                if self.due.is_none() {
                    return;
                }
                self.write(state);
            }
        };
        let _ = timeout(DISK_TIMEOUT, flushed).await;
    }
}
