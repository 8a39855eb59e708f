//! Size limit of the cluster's state, so that a snapshot of it can always be sent.
//!
//! Nobody counts the store's objects: its last snapshot had so many bytes, and so many were written
//! since. A write that would take the state over what a manager accepts from another is refused: a
//! manager that comes or lags could not be brought up to date any more.

use parking_lot::Mutex;
use prost::Message;
use shoal_api::{ServiceSpec, write};
use shoal_control::Store;

use crate::storage::snapshot::LARGEST;

/// Bytes of a task beside its spec: its ids, addresses and status.
const TASK_BYTES: u64 = 512;

/// The state would be too large for its managers.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the swarm's state would have {} MiB, which exceeds the limit of {} MiB: use fewer replicas or \
     a smaller spec, or remove unused objects",
    .bytes >> 20,
    LARGEST >> 20
)]
pub struct TooLarge {
    /// Bytes that it would have.
    bytes: u64,
}

/// Counts the bytes of the state.
#[derive(Default)]
pub struct Size(Mutex<Counts>);

#[derive(Clone, Copy, Default)]
struct Counts {
    /// Of all batches so far.
    written: u64,
    /// Of the last snapshot.
    snapshot: u64,
    /// `written` as it was when that snapshot was begun.
    covered: u64,
}

impl Size {
    /// A batch of so many bytes was applied.
    pub fn wrote(&self, bytes: usize) {
        self.0.lock().written += wide(bytes);
    }

    /// Bytes of all batches so far: how much a snapshot covers that begins now.
    pub fn written(&self) -> u64 {
        self.0.lock().written
    }

    /// There is a snapshot of so many bytes.
    pub fn snapshot(&self, bytes: usize, covered: u64) {
        let mut counts = self.0.lock();
        if covered >= counts.covered {
            *counts = Counts { snapshot: wide(bytes), covered, ..*counts };
        }
    }

    /// Bytes of the batches that the last snapshot does not cover.
    pub fn since_snapshot(&self) -> u64 {
        let counts = self.0.lock();
        counts.written - counts.covered
    }

    /// Whether a write leaves the state small enough, with the tasks that will follow from it. What
    /// takes away, or keeps a node in the cluster, always does.
    ///
    /// # Errors
    /// [`TooLarge`].
    pub fn check(&self, store: &Store, write: &write::Write) -> Result<(), TooLarge> {
        let grows = match write {
            write::Write::CreateService(it) => tasks(store, it.spec.as_ref()),
            write::Write::UpdateService(it) => {
                let service = store.service(&it.service_id);
                let before = service.and_then(|service| service.spec.as_ref());
                let previous = service.and_then(|service| service.previous_spec.as_ref());
                let after = if it.rollback { previous } else { it.spec.as_ref() };
                tasks(store, after).saturating_sub(tasks(store, before))
            }
            write::Write::CreateSecret(it) => wide(it.encoded_len()),
            write::Write::CreateConfig(it) => wide(it.encoded_len()),
            write::Write::Attach(it) => TASK_BYTES + wide(it.encoded_len()),
            _ => 0,
        };
        let counts = *self.0.lock();
        let now = counts.snapshot + counts.written - counts.covered;
        let bytes = now.saturating_add(grows);
        if grows > 0 && bytes > wide(LARGEST) { Err(TooLarge { bytes }) } else { Ok(()) }
    }
}

/// Bytes of a service's tasks once all of them are there.
fn tasks(store: &Store, spec: Option<&ServiceSpec>) -> u64 {
    let Some(spec) = spec else { return 0 };
    let count = if spec.mode().is_global() { wide(store.node_count()) } else { spec.replicas };
    let each = TASK_BYTES + spec.task.as_ref().map_or(0, |task| wide(task.encoded_len()));
    count.saturating_mul(each)
}

fn wide(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use shoal_api::{
        Batch, ContainerSpec, CreateServiceRequest, RemoveServiceRequest, Service, TaskSpec,
        UpdateServiceRequest,
    };

    use super::*;

    /// Tasks with a spec of 60 KiB.
    fn spec(replicas: u64) -> ServiceSpec {
        let container = ContainerSpec { env: vec!["x".repeat(60 << 10)], ..Default::default() };
        let task = TaskSpec { container: Some(container), ..TaskSpec::default() };
        ServiceSpec { replicas, task: Some(task.into()), ..ServiceSpec::default() }
    }

    fn create(replicas: u64) -> write::Write {
        write::Write::CreateService(CreateServiceRequest { spec: Some(spec(replicas)) })
    }

    #[test]
    fn a_write_that_would_make_the_state_too_large_to_be_sent_is_refused() {
        let (size, store) = (Size::default(), Store::default());
        assert_eq!(size.check(&store, &create(17_000)), Ok(()));
        let refused = size.check(&store, &create(20_000)).unwrap_err().to_string();
        let text = "the swarm's state would have 1181 MiB, which exceeds the limit of 1024 MiB: ";
        assert!(refused.starts_with(text), "{refused}");
        size.wrote(100 << 20);
        assert!(size.check(&store, &create(17_000)).is_err());
        size.snapshot(1 << 20, size.written());
        assert_eq!(size.check(&store, &create(17_000)), Ok(()), "most of it was written over");
    }

    #[test]
    fn a_state_that_is_too_large_may_still_shrink() {
        let (size, mut store) = (Size::default(), Store::default());
        size.wrote(LARGEST);
        let service = Service { id: "s".into(), spec: Some(spec(9)), ..Service::default() };
        store
            .apply(1, &Batch { changes: vec![service.put()], now_ns: 1, ..Batch::default() })
            .unwrap();
        let update = |replicas| {
            let (service_id, spec) = ("s".into(), Some(spec(replicas)));
            let request = UpdateServiceRequest { service_id, spec, ..Default::default() };
            size.check(&store, &write::Write::UpdateService(request))
        };
        assert!(update(10).is_err());
        assert_eq!((update(9), update(8)), (Ok(()), Ok(())));
        let remove = RemoveServiceRequest { service_id: "s".into() };
        assert_eq!(size.check(&store, &write::Write::RemoveService(remove)), Ok(()));
    }

    #[test]
    fn a_container_of_a_node_counts_too() {
        let size = Size::default();
        size.wrote(LARGEST);
        assert!(size.check(&Store::default(), &write::Write::Attach(<_>::default())).is_err());
    }

    #[test]
    fn what_was_written_while_a_snapshot_was_made_is_not_covered_by_it() {
        let size = Size::default();
        size.wrote(10);
        let covered = size.written();
        size.wrote(5);
        size.snapshot(7, covered);
        assert_eq!(size.since_snapshot(), 5);
        size.snapshot(99, 0);
        assert_eq!(size.since_snapshot(), 5, "an older one does not count any more");
    }
}
