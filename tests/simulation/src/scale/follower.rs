//! A follower: on a core of its own, it decodes each batch that the leader commits and applies it.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use prost::Message as _;
use shoal_api::Batch;
use shoal_control::Store;

/// Batches that may wait: one that cannot keep up holds the leader up, as Raft's would.
const BEHIND: usize = 64;

/// A follower at work.
pub(super) struct Follower {
    batches: SyncSender<(u64, Vec<u8>)>,
    work: JoinHandle<Result<(Store, Duration)>>,
}

impl Follower {
    pub(super) fn start() -> Self {
        let (batches, committed) = sync_channel(BEHIND);
        Self { batches, work: std::thread::spawn(move || work(&committed)) }
    }

    /// The batch is committed at that index.
    pub(super) fn commit(&self, index: u64, bytes: Vec<u8>) -> Result<()> {
        self.batches.send((index, bytes)).context("the follower has ended")
    }

    /// The store with all that was committed, and the time that it took.
    pub(super) fn end(self) -> Result<(Store, Duration)> {
        drop(self.batches);
        self.work.join().ok().context("the follower broke")?
    }
}

fn work(committed: &Receiver<(u64, Vec<u8>)>) -> Result<(Store, Duration)> {
    let (mut store, mut took) = (Store::default(), Duration::ZERO);
    for (index, bytes) in committed {
        let at = Instant::now();
        store.take_in(index, Batch::decode(&*bytes)?)?;
        took += at.elapsed();
    }
    Ok((store, took))
}
