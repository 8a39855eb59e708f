//! Raft's log on disk: one redb file, one writer thread that groups what waits into one commit.
//!
//! The log since the last snapshot is also kept in memory, so reads never touch the disk and an
//! entry is readable as soon as it is appended; Raft hears that it is durable after the flush. The
//! committed index rides on the next flush: losing it costs a restarted manager only a replay.
//!
//! A disk that refuses a write (full, most often) does not end Raft: the writer re-opens the file
//! and tries the same group again until it is stored, and nothing is acknowledged meanwhile. After
//! a flush that failed it writes the file anew from memory, and so it does after an unclean end.
//! `reserve.rs` sees to it that a disk that others fill takes some thousand writes more.
//!
//! Every record is sealed by the vault, with its table and index in the associated data. Only the
//! version of the format stands open, so that another one is named. The log says whose it is: a
//! file of another manager is refused, and a missing one is not made anew, for its votes are gone.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc;
use std::thread;

use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use redb::Database;
use shoal_loops::supervise_thread;
use tokio::sync::{oneshot, watch};

use self::place::{OsPlace, Place};
use self::writer::Writer;
use crate::consensus::types::Identity;
use crate::consensus::types::{Entry, LogId, TypeConfig, Vote, encode, encode_entry};
use crate::storage::files::{Disk, Os};
use crate::storage::vault::Vault;

mod place;
mod reserve;
mod schema;
mod writer;

pub use self::schema::{Beginning, Contents, OpenError};
use self::schema::{Command, LOOP, Memory, PURGED, VOTE, Waiter, Write, size, stopped};

/// Bytes of entries that go to a follower in one message: a small part of what a message may hold,
/// and stored well within the time that a follower has.
const PAYLOAD: usize = 4 << 20;

/// The log of one manager. Clones share it.
#[derive(Clone)]
pub struct LogStore {
    memory: Arc<Mutex<Memory>>,
    writer: mpsc::Sender<Command>,
    trouble: watch::Receiver<Option<String>>,
}

/// Returns when the writer has ended and the file is closed, after the last clone was dropped.
pub async fn closed(mut trouble: watch::Receiver<Option<String>>) {
    while trouble.changed().await.is_ok() {}
}

impl LogStore {
    /// Makes a new log at `path`, in the place of what is there.
    ///
    /// # Errors
    /// The disk refused.
    pub fn create(path: &Path, vault: &Vault, beginning: &Beginning) -> Result<(), OpenError> {
        let database = place::create(path)?;
        let writes = [Write::Restart(Box::new(beginning.clone()))];
        writer::commit(&database, vault, None, &writes)?;
        drop(database);
        let directory = path.parent().expect("a log lies in a directory");
        Ok(Os.sync_directory(directory)?)
    }

    /// Opens the log at `path`, which must be that manager's.
    ///
    /// # Errors
    /// The file cannot be opened, is in use by another process, or holds what this release cannot
    /// read.
    pub fn open(path: &Path, vault: &Vault, owner: &Identity) -> Result<Self, OpenError> {
        Self::open_with(Box::new(OsPlace::new(path)), vault, owner)
    }

    /// Reads all of the log at `path`, and leaves it as it is but for a repair after a crash.
    ///
    /// # Errors
    /// As [`LogStore::open`].
    pub fn read(path: &Path, vault: &Vault, owner: &Identity) -> Result<Contents, OpenError> {
        let database = Database::open(path).map_err(redb::Error::from)?;
        let Memory { entries, vote, purged, .. } = writer::load(&database, vault, owner)?;
        Ok(Contents { entries: entries.into_values().collect(), vote, purged })
    }

    /// Opens the log that lies there.
    ///
    /// # Errors
    /// As [`LogStore::open`].
    fn open_with(
        place: Box<dyn Place>,
        vault: &Vault,
        owner: &Identity,
    ) -> Result<Self, OpenError> {
        let database = place.open()?;
        let memory = Arc::new(Mutex::new(writer::load(&database, vault, owner)?));
        let (writer, commands) = mpsc::channel();
        let (trouble, trouble_seen) = watch::channel(None);
        let mut thread = Writer {
            place,
            database: Some(database),
            memory: memory.clone(),
            vault: vault.clone(),
            owner: owner.clone(),
            trouble,
        };
        thread.renew_left_open();
        let write = move || supervise_thread(LOOP, || thread.run(&commands));
        thread::Builder::new().name(LOOP.into()).spawn(write)?;
        Ok(Self { memory, writer, trouble: trouble_seen })
    }

    /// Seals everything under the vault's newest key.
    ///
    /// # Errors
    /// The writer has ended.
    pub async fn reseal(&self) -> io::Result<()> {
        self.call(vec![Write::Reseal]).await
    }

    /// Index of the last entry that the log does not hold any more, `None` if it holds all.
    pub fn purged(&self) -> Option<u64> {
        self.memory.lock().purged.map(|purged| purged.index)
    }

    /// How many of the newest entries up to an index have so many bytes together, at most.
    pub fn fitting(&self, upto: u64, bytes: usize) -> u64 {
        let memory = self.memory.lock();
        let mut left = bytes;
        let fits = |(_, entry): &(&u64, &Entry)| match left.checked_sub(size(entry)) {
            Some(less) => {
                left = less;
                true
            }
            None => false,
        };
        let count = memory.entries.range(..=upto).rev().take_while(fits).count();
        u64::try_from(count).unwrap_or(u64::MAX)
    }

    /// Why the disk refuses writes, `None` while all is well; ends with the writer.
    pub fn trouble(&self) -> watch::Receiver<Option<String>> {
        self.trouble.clone()
    }

    fn send(&self, writes: Vec<Write>, waiter: Waiter) -> io::Result<()> {
        self.writer.send((writes, waiter)).map_err(|_closed| stopped())
    }

    async fn call(&self, writes: Vec<Write>) -> io::Result<()> {
        let (done, result) = oneshot::channel();
        self.send(writes, Waiter::Call(done))?;
        result.await.map_err(|_closed| stopped())?
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        if is_empty(&range) {
            return Ok(Vec::new());
        }
        Ok(self.memory.lock().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    /// At most [`PAYLOAD`] bytes of entries, one at least: a follower that lacks many large ones
    /// gets them in messages that fit.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        if start < end {
            for (_, entry) in self.memory.lock().entries.range(start..end) {
                bytes += size(entry);
                if bytes > PAYLOAD && !entries.is_empty() {
                    break;
                }
                entries.push(entry.clone());
            }
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.memory.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let memory = self.memory.lock();
        let last = memory.entries.last_key_value().map(|(_, entry)| entry.log_id);
        Ok(LogState { last_purged_log_id: memory.purged, last_log_id: last.or(memory.purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        // First, so that a file that is written anew from memory never forgets one that was kept.
        self.memory.lock().vote = Some(*vote);
        self.call(vec![Write::Meta(VOTE, encode(vote)?)]).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.memory.lock().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.memory.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut encoded = Vec::new();
        {
            let mut memory = self.memory.lock();
            for entry in entries {
                encoded.push((entry.log_id.index, encode_entry(&entry)?));
                memory.entries.insert(entry.log_id.index, entry);
            }
        }
        self.send(vec![Write::Entries(encoded)], Waiter::Append(callback))
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let first_gone = last.map_or(0, |last| last.index + 1);
        self.memory.lock().entries.split_off(&first_gone);
        self.call(vec![Write::Truncate(first_gone)]).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        {
            let mut memory = self.memory.lock();
            memory.entries = memory.entries.split_off(&(upto.index + 1));
            memory.purged = Some(upto);
        }
        self.call(vec![Write::Meta(PURGED, encode(&upto)?), Write::Purge(upto.index)]).await
    }
}

/// `BTreeMap::range` panics on a range that ends before it starts.
fn is_empty(range: &impl RangeBounds<u64>) -> bool {
    let start = match range.start_bound() {
        Bound::Included(&start) => start,
        Bound::Excluded(&start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    match range.end_bound() {
        Bound::Included(&end) => end < start,
        Bound::Excluded(&end) => end <= start,
        Bound::Unbounded => false,
    }
}

#[cfg(test)]
mod power_loss_tests;
#[cfg(test)]
mod tests;
