//! Eviction of tasks under disk pressure, on a manager.
//!
//! A task's ephemeral data may share a disk with the Raft log: its root, its anonymous volumes, and
//! an engine's record of its output. When free bytes or inodes run low, the task that uses the most
//! is stopped with that reason, and its data is deleted. No task is evicted unless that frees
//! enough. An ended task counts with its anonymous volumes. Named volumes outlive their tasks, so
//! they do not count; nor does a disk without a Raft log.
//!
//! An anonymous volume may hold a database, and the largest task need not be the cause of the
//! pressure. So a task with such a volume counts only if it has filled the disk by itself: the
//! files that it has recently written take more than half of it.

use std::collections::HashMap;
use std::fmt;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use rustix::fs::{StatVfs, statvfs};
use shoal_loops::supervise;
use shoal_runtime::disk_usage::{THRESHOLD_DIVISOR, THRESHOLD_MAX, Usage, below};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Where a manager has its log, in the daemon's directory.
const LOG: &str = "raft";
/// Between two looks at the disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A file that has not been written for so long is not what fills the disk.
const RECENT: Duration = Duration::from_hours(1);

/// Why a task is evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskPressure {
    /// It has written so many bytes.
    Bytes(u64),
    /// It has made so many files.
    Files(u64),
}

impl fmt::Display for DiskPressure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let disk = "the disk of this manager";
        match self {
            Self::Bytes(bytes) => {
                let mib = bytes >> 20;
                write!(
                    f,
                    "{disk} was nearly full, and the task had the highest disk usage: {mib} MiB"
                )
            }
            Self::Files(files) => {
                write!(
                    f,
                    "{disk} was nearly out of inodes, and the task had created the most \
                     files: {files}"
                )
            }
        }
    }
}

/// What the eviction of a task would delete.
#[derive(Clone, Debug, Default)]
pub(crate) struct TaskData {
    /// Where its files are.
    pub(crate) directories: Vec<PathBuf>,
    /// It has anonymous volumes, on whichever disk.
    pub(crate) has_volumes: bool,
}

impl TaskData {
    /// The usage that is held against the task.
    fn blame(self, disk: &StatVfs, device: u64) -> Usage {
        if !self.has_volumes {
            return below(self.directories, device, |_| true);
        }
        let since = SystemTime::now() - RECENT;
        let is_recent = |file: &Metadata| file.modified().is_ok_and(|time| time > since);
        let recent = below(self.directories, device, is_recent);
        let if_most = |taken: u64, size: u64| if taken > size / 2 { taken } else { 0 };
        Usage {
            bytes: if_most(recent.bytes, disk.f_blocks.saturating_mul(disk.f_frsize)),
            files: if_most(recent.files, disk.f_files),
        }
    }
}

/// The tasks' ephemeral data, by the tasks' ids.
type Writers = Arc<Mutex<HashMap<String, TaskData>>>;

/// Monitors the disk until it is dropped.
#[derive(Debug)]
pub(crate) struct DiskMonitor {
    writers: Writers,
    /// The task that has to end.
    most: watch::Receiver<Option<(String, DiskPressure)>>,
    _watching: JoinSet<()>,
}

impl DiskMonitor {
    pub(crate) fn watch(state_dir: PathBuf) -> Self {
        let (tell, most) = watch::channel(None);
        let writers = Writers::default();
        let mut watching = JoinSet::new();
        let watched = Arc::clone(&writers);
        watching.spawn(supervise("room", async move {
            let mut pause = CHECK_INTERVAL;
            loop {
                sleep(pause).await;
                let begun = Instant::now();
                let (state_dir, writers) = (state_dir.clone(), Arc::clone(&watched));
                let look = tokio::task::spawn_blocking(move || {
                    look(&state_dir, &statvfs(&state_dir).ok()?, &writers)
                });
                tell.send_replace(look.await.unwrap_or_default());
                // Where nobody can be blamed, walking through all files must not keep a CPU
                // busy.
                pause = CHECK_INTERVAL.max(begun.elapsed() * 10);
            }
        }));
        Self { writers, most, _watching: watching }
    }

    /// Waits until a task has to end. It counts until the writer goes, which is for when its files
    /// are gone: else the next one would have to end for them.
    pub(crate) async fn evicted(&self, task_id: &str, data: TaskData) -> (DiskPressure, Writer) {
        self.writers.lock().insert(task_id.to_owned(), data);
        let writer = Writer { writers: Arc::clone(&self.writers), task_id: task_id.to_owned() };
        let mut most = self.most.clone();
        let is_it = |most: &Option<(String, DiskPressure)>| {
            most.as_ref().is_some_and(|(most, _)| most == task_id)
        };
        match most.wait_for(is_it).await.map(|most| most.clone()) {
            Ok(Some((_, pressure))) => (pressure, writer),
            // Nobody looks any more.
            _ => std::future::pending().await,
        }
    }
}

/// A task that counts as long as this is there.
#[derive(Debug)]
pub(crate) struct Writer {
    writers: Writers,
    task_id: String,
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.writers.lock().remove(&self.task_id);
    }
}

/// The task that has to end, if one has to.
fn look(state_dir: &Path, disk: &StatVfs, writers: &Writers) -> Option<(String, DiskPressure)> {
    let lacking = lacking(disk, 1)?;
    if !state_dir.join(LOG).exists() {
        return None;
    }
    let device = fs::metadata(state_dir).ok()?.dev();
    // Walking takes a while; tasks come and go meanwhile.
    let writers = writers.lock().clone();
    let taken = writers.into_iter().map(|(id, data)| (id, data.blame(disk, device)));
    choose(taken, lacking)
}

/// What a disk lacks to what has to be free; `None` while there is room.
///
/// * `times` - how many times as much has to be free as usual.
pub(crate) fn lacking(disk: &StatVfs, times: u64) -> Option<DiskPressure> {
    let short = |free: u64, size: u64, little: u64| {
        ((size / THRESHOLD_DIVISOR).min(little) * times)
            .checked_sub(free)
            .filter(|lacking| *lacking > 0)
    };
    let [free, size] = [disk.f_bavail, disk.f_blocks].map(|it| it.saturating_mul(disk.f_frsize));
    let bytes = short(free, size, THRESHOLD_MAX.bytes).map(DiskPressure::Bytes);
    // A file system without a limit for its files says 0 to both.
    bytes.or_else(|| {
        short(disk.f_favail, disk.f_files, THRESHOLD_MAX.files).map(DiskPressure::Files)
    })
}

/// The task that has taken most of what is lacking, if that is half of it at least.
fn choose(
    tasks: impl Iterator<Item = (String, Usage)>,
    lacking: DiskPressure,
) -> Option<(String, DiskPressure)> {
    let (part, enough): (fn(&Usage) -> u64, _) = match lacking {
        DiskPressure::Bytes(bytes) => (|taken| taken.bytes, bytes.div_ceil(2)),
        DiskPressure::Files(files) => (|taken| taken.files, files.div_ceil(2)),
    };
    let (id, taken) = tasks.max_by_key(|(_, taken)| part(taken))?;
    let pressure = match lacking {
        DiskPressure::Bytes(_) => DiskPressure::Bytes(taken.bytes),
        DiskPressure::Files(_) => DiskPressure::Files(taken.files),
    };
    (part(&taken) >= enough).then_some((id, pressure))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_lacks_room_below_a_part_of_it_or_a_fixed_size() {
        const GIB: u64 = 1 << 30;
        let of = |[free, size]: [u64; 2], [files_free, files]: [u64; 2]| {
            let mut disk = statvfs("/").unwrap();
            (disk.f_frsize, disk.f_bavail, disk.f_blocks) = (1, free, size);
            (disk.f_favail, disk.f_files) = (files_free, files);
            lacking(&disk, 1)
        };
        assert_eq!(of([GIB, 50 * GIB], [0, 0]), None);
        assert_eq!(of([0, 5 * GIB], [0, 0]), Some(DiskPressure::Bytes(GIB / 10)));
        assert_eq!(of([GIB / 4, 1_000 * GIB], [0, 0]), Some(DiskPressure::Bytes(GIB / 4 * 3)));
        assert_eq!(of([GIB, GIB], [200, 10_000]), None);
        assert_eq!(of([GIB, GIB], [50, 10_000]), Some(DiskPressure::Files(150)));
        assert_eq!(of([GIB, GIB], [0, 1 << 40]), Some(DiskPressure::Files(500_000)));
    }

    #[test]
    fn the_task_that_has_taken_most_ends_if_that_helps() {
        let check = |lacking, expected: Option<(&str, DiskPressure)>| {
            let taken = |(id, bytes, files): (&str, u64, u64)| (id.into(), Usage { bytes, files });
            let tasks = [("a", 10, 70), ("b", 90, 3), ("c", 20, 1)].map(taken).into_iter();
            let expected = expected.map(|(id, pressure)| (id.to_owned(), pressure));
            assert_eq!(choose(tasks, lacking), expected);
        };
        check(DiskPressure::Bytes(180), Some(("b", DiskPressure::Bytes(90))));
        check(DiskPressure::Bytes(190), None);
        check(DiskPressure::Files(140), Some(("a", DiskPressure::Files(70))));
        check(DiskPressure::Files(150), None);
    }

    #[test]
    fn a_task_with_anonymous_volumes_is_evicted_only_if_it_has_filled_the_disk() {
        const MIB: u64 = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join(LOG)).unwrap();
        let writers = Writers::default();
        let add = |id: &str, bytes: usize, has_volumes| {
            let own = dir.path().join(id);
            fs::create_dir(&own).unwrap();
            fs::write(own.join("file"), vec![7; bytes]).unwrap();
            writers.lock().insert(id.to_owned(), TaskData { directories: vec![own], has_volumes });
        };
        // The disk is one byte, or one inode, beyond its threshold.
        let evicted = |bytes: u64, files: u64| {
            let mut disk = statvfs("/").unwrap();
            let free = |size: u64| (size / THRESHOLD_DIVISOR).saturating_sub(1);
            (disk.f_frsize, disk.f_bavail, disk.f_blocks) = (1, free(bytes), bytes);
            (disk.f_favail, disk.f_files) = (free(files), files);
            look(dir.path(), &disk, &writers).map(|(id, _)| id)
        };
        add("database", 4 << 20, true);
        assert_eq!(evicted(10 * MIB, 0), None);
        assert_eq!(evicted(6 * MIB, 0).as_deref(), Some("database"));
        assert_eq!(evicted(0, 100), None);
        for number in 0..50 {
            fs::write(dir.path().join(format!("database/{number}")), "").unwrap();
        }
        assert_eq!(evicted(0, 100).as_deref(), Some("database"));

        let file = fs::File::open(dir.path().join("database/file")).unwrap();
        file.set_modified(SystemTime::now() - 2 * RECENT).unwrap();
        assert_eq!(evicted(6 * MIB, 0), None, "old data is not what fills the disk");
        add("web", 1 << 20, false);
        assert_eq!(evicted(6 * MIB, 0).as_deref(), Some("web"));
    }
}
