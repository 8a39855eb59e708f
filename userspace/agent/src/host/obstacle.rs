//! Obstacles: node conditions that prevent new tasks. The disk is full or read-only, or the Docker
//! Engine is unavailable. The managers are told, and assign no tasks while that lasts.
//!
//! The disk is the daemon's own, and the one on which the engine has its data. What was full has
//! room again when there is twice as much as it lacked, and has been for a while: else a node that
//! is nearly full would come and go with each image. A task that comes before the managers know is
//! refused, which is no failure of its own.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::{StatVfs, StatVfsMountFlags, statvfs};
use shoal_api::{KernelReport, Obstacle};
use shoal_loops::{End, supervise};
use shoal_runtime::docker;
use shoal_runtime::native::is_directory;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep};

use crate::host::eviction;

/// Between two looks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Looks at the disks for one at the engine, which costs more.
const ENGINE: u32 = 5;
/// Between two looks at its settings.
const SETTINGS_INTERVAL: Duration = Duration::from_secs(30);
const NO_LIVE_RESTORE: &str = "its Docker Engine stops all tasks when it restarts: set \
    \"live-restore\": true in /etc/docker/daemon.json, and run `systemctl reload docker`";
const CANNOT_RUN: &str = "its Docker Engine cannot run a test container, so \
    its tasks will fail: the daemon's log says why";
/// How long an engine may be away: tasks wait for one that is upgraded.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long all must have been well before new tasks come.
const RECOVERY_DELAY: Duration = Duration::from_secs(5);
/// Room that a full disk must have again, compared with what made it full.
const AGAIN: u64 = 2;

/// What is wrong with an engine that responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EngineFault {
    NoLiveRestore,
    CannotRun,
}

impl EngineFault {
    pub(crate) fn add_to(self, report: &mut KernelReport) {
        match self {
            Self::NoLiveRestore => report.warnings.push(NO_LIVE_RESTORE.to_owned()),
            Self::CannotRun => report.troubles.push(CANNOT_RUN.to_owned()),
        }
    }
}

/// Looks until it is dropped.
#[derive(Debug)]
pub(crate) struct Obstacles {
    pub(crate) seen: watch::Receiver<Obstacle>,
    /// What `network doctor` should say of the engine.
    pub(crate) warning: watch::Receiver<Option<EngineFault>>,
    tell: watch::Sender<Obstacle>,
    disks: Disks,
    _looking: JoinSet<()>,
}

/// Directories on the disks that tasks need.
#[derive(Clone, Debug)]
struct Disks(Arc<Mutex<Vec<PathBuf>>>);

impl Obstacles {
    /// * `engine` - socket of the Docker Engine by which new tasks run, if they do.
    /// * `tests_engine` - as in the agent's configuration.
    pub(crate) fn watch(state_dir: PathBuf, engine: Option<PathBuf>, tests_engine: bool) -> Self {
        // Before the first session: a daemon that starts on a full disk gets no tasks.
        let (tell, seen) = watch::channel(on_disk(&state_dir, false));
        let test_in = tests_engine.then(|| state_dir.clone());
        let disks = Disks(Arc::new(Mutex::new(vec![state_dir])));
        let mut looking = JoinSet::new();
        let (warn, warning) = watch::channel(None);
        let settings = watch_settings(engine.clone(), test_in, warn);
        let obstacles = look(engine, disks.clone(), tell.clone());
        looking.spawn(supervise("obstacles", async { tokio::join!(obstacles, settings).0 }));
        Self { seen, warning, tell, disks, _looking: looking }
    }

    /// What kept a task from being made ready just now, if it was not the task.
    pub(crate) async fn to_image(&self, image: &str) -> Obstacle {
        let found = self.disks.look(false).await;
        if found != Obstacle::None {
            publish(&self.tell, found);
            return found;
        }
        let told = *self.seen.borrow();
        let needs_none = told == Obstacle::NoRuntime && is_directory(image);
        // A task's status is reported again after the boot, when the shutdown is over.
        if needs_none || told == Obstacle::ShuttingDown { Obstacle::None } else { told }
    }

    /// The host is shutting down. No other finding replaces that.
    pub(crate) fn shut_down(&self) {
        publish(&self.tell, Obstacle::ShuttingDown);
    }
}

/// Returns whether the node's obstacle has changed.
fn publish(tell: &watch::Sender<Obstacle>, found: Obstacle) -> bool {
    tell.send_if_modified(|told| {
        *told != Obstacle::ShuttingDown && std::mem::replace(told, found) != found
    })
}

/// * `test_in` - the state directory, if the engine is to run a test container until one passes.
async fn watch_settings(
    engine: Option<PathBuf>,
    mut test_in: Option<PathBuf>,
    warn: watch::Sender<Option<EngineFault>>,
) {
    let Some(socket) = engine else { return };
    loop {
        if let Some(is_on) = docker::live_restore(&socket).await {
            if let Some(dir) = &test_in {
                match docker::refusal(&socket, dir).await {
                    None => test_in = None,
                    Some(_) if *warn.borrow() == Some(EngineFault::CannotRun) => {}
                    Some(error) => tracing::warn!(error, "the Docker Engine cannot run tasks"),
                }
            }
            let other = (!is_on).then_some(EngineFault::NoLiveRestore);
            warn.send_replace(test_in.as_ref().map(|_| EngineFault::CannotRun).or(other));
        }
        sleep(SETTINGS_INTERVAL).await;
    }
}

async fn look(engine: Option<PathBuf>, disks: Disks, tell: watch::Sender<Obstacle>) -> End {
    let (mut debounce, mut away_since, mut looks) = (Debounce::default(), None, 0_u32);
    loop {
        sleep(CHECK_INTERVAL).await;
        let was_full = *tell.borrow() == Obstacle::DiskFull;
        let mut found = disks.look(was_full).await;
        looks = (looks + 1) % ENGINE;
        if let Some(socket) = engine.as_ref().filter(|_| looks == 1) {
            let answers = disks.learn(socket).await;
            away_since = (!answers).then(|| away_since.unwrap_or_else(Instant::now));
        }
        let is_away = away_since.is_some_and(|since| since.elapsed() >= ENGINE_TIMEOUT);
        if found == Obstacle::None && is_away {
            found = Obstacle::NoRuntime;
        }
        let told = *tell.borrow();
        let now = debounce.debounce(told, found, Instant::now());
        if told != now && publish(&tell, now) {
            match now.sentence() {
                "" => tracing::info!("this node is schedulable again"),
                why => tracing::warn!(why, "this node is unschedulable"),
            }
        }
    }
}

impl Disks {
    /// The first obstacle on any of them. One that does not answer must not hold anything else up.
    async fn look(&self, was_full: bool) -> Obstacle {
        let directories = self.0.lock().clone();
        let look = move || {
            let mut found = directories.iter().map(|directory| on_disk(directory, was_full));
            found.find(|found| *found != Obstacle::None).unwrap_or_default()
        };
        spawn_blocking(look).await.unwrap_or_default()
    }

    /// Asks an engine where it has its data, unless that is known. Returns whether it answers.
    async fn learn(&self, socket: &Path) -> bool {
        if self.0.lock().len() > 1 {
            return docker::release(socket).await.is_some();
        }
        let found = docker::data_root(socket).await;
        let answers = found.is_some();
        self.0.lock().extend(found);
        answers
    }
}

/// Since when there has been nothing to tell.
#[derive(Debug, Default)]
struct Debounce {
    well_since: Option<Instant>,
}

impl Debounce {
    /// What to tell, after what was told last.
    fn debounce(&mut self, told: Obstacle, found: Obstacle, now: Instant) -> Obstacle {
        if found != Obstacle::None {
            self.well_since = None;
            return found;
        }
        let is_steady = now - *self.well_since.get_or_insert(now) >= RECOVERY_DELAY;
        if is_steady { Obstacle::None } else { told }
    }
}

fn on_disk(directory: &Path, was_full: bool) -> Obstacle {
    statvfs(directory).map_or(Obstacle::None, |disk| of_disk(&disk, was_full))
}

fn of_disk(disk: &StatVfs, was_full: bool) -> Obstacle {
    if disk.f_flag.contains(StatVfsMountFlags::RDONLY) {
        Obstacle::DiskReadOnly
    } else if eviction::lacking(disk, if was_full { AGAIN } else { 1 }).is_some() {
        Obstacle::DiskFull
    } else {
        Obstacle::None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_was_full_needs_more_room_than_one_that_becomes_full() {
        let of = |free, was_full| {
            let mut disk = statvfs("/").unwrap();
            disk.f_flag = StatVfsMountFlags::empty();
            (disk.f_frsize, disk.f_bavail, disk.f_blocks) = (1, free, 1_000_000);
            (disk.f_favail, disk.f_files) = (0, 0);
            of_disk(&disk, was_full)
        };
        assert_eq!([of(19_999, false), of(20_000, false)], [Obstacle::DiskFull, Obstacle::None]);
        assert_eq!([of(39_999, true), of(40_000, true)], [Obstacle::DiskFull, Obstacle::None]);
    }

    #[test]
    fn an_obstacle_counts_at_once_and_its_end_after_a_while() {
        let (start, full) = (Instant::now(), Obstacle::DiskFull);
        let (mut debounce, mut told) = (Debounce::default(), Obstacle::None);
        let mut at = |seconds, found| {
            told = debounce.debounce(told, found, start + Duration::from_secs(seconds));
            told
        };
        assert_eq!([at(0, Obstacle::None), at(1, full)], [Obstacle::None, full]);
        assert_eq!([at(2, Obstacle::None), at(6, Obstacle::None)], [full; 2]);
        assert_eq!([at(6, full), at(7, Obstacle::None), at(11, Obstacle::None)], [full; 3]);
        assert_eq!(at(12, Obstacle::None), Obstacle::None);
    }
}
