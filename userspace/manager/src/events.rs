//! The newest committed events, so that a watch can go on where it broke off.
//!
//! A bounded ring: a watcher that asks for what has left it must read everything anew. Watchers
//! read at their own speed and never hold back the state machine: it shares what it wrote, and
//! messages are made of that when somebody reads.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use shoal_control::Written;
use tokio::sync::watch;

/// Events that are kept: some tens of megabytes, and minutes of a busy cluster. Of a batch with
/// more, that batch.
const KEPT: usize = 32_768;
/// Bytes of the batches that are kept: several times what as many events usually have. Where specs
/// are long it is these that count.
const KEPT_BYTES: usize = 128 << 20;

/// One committed batch.
#[derive(Clone, Debug)]
pub struct Committed {
    /// Its Raft index.
    pub index: u64,
    /// When it was proposed, and for whom.
    pub origin: Origin,
    /// What it changed.
    pub events: Arc<Vec<Written>>,
    /// How long the batch was: about what its events hold.
    bytes: usize,
}

/// What events take from their batch.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// The leader's clock when it proposed the batch.
    pub at_ns: u64,
    /// Who asked for each change, by object id.
    pub users: BTreeMap<String, String>,
}

/// The watcher's index has left the ring.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("events after index {after} are no longer retained; history starts after {floor}: resync")]
pub struct TooOld {
    /// What was asked for.
    pub after: u64,
    /// Index that every kept event follows.
    pub floor: u64,
}

/// The ring.
pub struct Events {
    ring: Mutex<Ring>,
    /// Index of the newest entry that was applied, with or without events.
    applied: watch::Sender<u64>,
}

struct Ring {
    batches: VecDeque<Committed>,
    floor: u64,
    /// Events in all batches.
    events: usize,
    kept: usize,
    /// Of all batches.
    bytes: usize,
}

impl Default for Events {
    fn default() -> Self {
        Self::keeping(KEPT)
    }
}

impl Events {
    fn keeping(kept: usize) -> Self {
        let ring = Ring { batches: VecDeque::new(), floor: 0, events: 0, kept, bytes: 0 };
        Self { ring: Mutex::new(ring), applied: watch::Sender::new(0) }
    }

    /// Takes in what the entry at `index` changed, a batch of so many bytes.
    pub fn publish(&self, index: u64, origin: Origin, bytes: usize, events: Arc<Vec<Written>>) {
        if !events.is_empty() {
            let mut ring = self.ring.lock();
            ring.events += events.len();
            ring.bytes += bytes;
            ring.batches.push_back(Committed { index, origin, events, bytes });
            while (ring.events > ring.kept || ring.bytes > KEPT_BYTES)
                && ring.batches.len() > 1
                && let Some(gone) = ring.batches.pop_front()
            {
                ring.floor = gone.index;
                ring.events -= gone.events.len();
                ring.bytes -= gone.bytes;
            }
        }
        self.applied.send_replace(index);
    }

    /// Starts anew at a snapshot: what led to it is unknown here.
    pub fn restart(&self, index: u64) {
        {
            let mut ring = self.ring.lock();
            ring.batches.clear();
            (ring.events, ring.bytes) = (0, 0);
            ring.floor = index;
        }
        self.applied.send_replace(index);
    }

    /// Batches after an index.
    ///
    /// # Errors
    /// [`TooOld`]: some of them are gone.
    pub fn after(&self, after: u64) -> Result<Vec<Committed>, TooOld> {
        let ring = self.ring.lock();
        if after < ring.floor {
            return Err(TooOld { after, floor: ring.floor });
        }
        let first = ring.batches.partition_point(|batch| batch.index <= after);
        Ok(ring.batches.range(first..).cloned().collect())
    }

    /// Index that every kept event follows.
    pub fn floor(&self) -> u64 {
        self.ring.lock().floor
    }

    /// Follows the index of the newest applied entry.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written() -> Written {
        Written { old: None, new: Some(shoal_api::Node::default().into()) }
    }

    fn publish(events: &Events, index: u64) {
        events.publish(index, Origin::default(), 0, Arc::new(vec![written()]));
    }

    fn indexes(events: &Events, after: u64) -> Result<Vec<u64>, TooOld> {
        Ok(events.after(after)?.into_iter().map(|batch| batch.index).collect())
    }

    #[test]
    fn a_watch_goes_on_after_its_index() {
        let events = Events::default();
        for index in [3, 5, 9] {
            publish(&events, index);
        }
        assert_eq!(indexes(&events, 0), Ok(vec![3, 5, 9]));
        assert_eq!(indexes(&events, 4), Ok(vec![5, 9]));
        assert_eq!(indexes(&events, 9), Ok(vec![]));
        assert_eq!(indexes(&events, 70), Ok(vec![]), "an index that is not here yet");
    }

    #[test]
    fn what_has_left_the_ring_is_not_silently_skipped() {
        let events = Events::keeping(2);
        for index in [3, 5, 9] {
            publish(&events, index);
        }
        assert_eq!(indexes(&events, 3), Ok(vec![5, 9]));
        assert_eq!(indexes(&events, 2), Err(TooOld { after: 2, floor: 3 }));
        events.restart(20);
        assert_eq!(indexes(&events, 19), Err(TooOld { after: 19, floor: 20 }));
        assert_eq!(indexes(&events, 20), Ok(vec![]));
    }

    #[test]
    fn large_batches_push_out_more_than_small_ones() {
        let events = Events::keeping(4);
        for index in [3, 5, 9] {
            publish(&events, index);
        }
        events.publish(11, Origin::default(), 0, Arc::new(vec![written(); 3]));
        assert_eq!(indexes(&events, 5), Ok(vec![9, 11]));
        events.publish(12, Origin::default(), 0, Arc::new(vec![written(); 9]));
        assert_eq!(indexes(&events, 11), Ok(vec![12]), "the newest stays, however large");
        assert!(indexes(&events, 9).is_err());
    }

    #[test]
    fn heavy_batches_push_out_others_too() {
        let events = Events::default();
        for index in 1..=5 {
            events.publish(index, Origin::default(), KEPT_BYTES / 3, Arc::new(vec![written()]));
        }
        assert_eq!(indexes(&events, 2), Ok(vec![3, 4, 5]));
        assert!(indexes(&events, 1).is_err());
        events.publish(6, Origin::default(), 2 * KEPT_BYTES, Arc::new(vec![written()]));
        assert_eq!(indexes(&events, 5), Ok(vec![6]), "the newest stays, however heavy");
        publish(&events, 7);
        assert_eq!(indexes(&events, 6), Ok(vec![7]));
    }

    #[test]
    fn an_entry_without_events_still_moves_the_applied_index() {
        let events = Events::default();
        events.publish(4, Origin::default(), 0, Arc::default());
        assert_eq!((*events.applied().borrow(), indexes(&events, 0)), (4, Ok(vec![])));
    }
}
