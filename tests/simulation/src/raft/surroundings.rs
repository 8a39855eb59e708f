//! The simulated platform of a manager's own code, and its hooks for the invariant checks.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use openraft::AsyncRuntime;
use openraft_rt_sim::SimRuntime;
use parking_lot::Mutex;
use shoal_api::time::Timestamp;
use shoal_manager::parts::{Observation, Surroundings};

use super::broken::Breaker;
use super::disk::Mount;
use super::host::Host;
use super::invariants::Event;
use super::world::World;

/// No run lasts that long; virtual time cannot count to the longest duration.
const FOR_EVER: Duration = Duration::from_secs(24 * 60 * 60);
/// Timers of tokio are late by up to this.
const LATE: Duration = Duration::from_millis(1);

/// One start of a manager on a host.
pub(super) struct Seat {
    pub(super) world: Weak<World>,
    pub(super) host: Arc<Host>,
    pub(super) mount: Mount,
    pub(super) raft_id: u64,
    /// The host's counted time is added to this; only differences are ever looked at.
    pub(super) origin: Instant,
    pub(super) breaker: Mutex<Breaker>,
}

impl Surroundings for Seat {
    fn now(&self) -> Instant {
        self.origin + Duration::from_nanos(self.host.clock.counted_ns())
    }

    fn wall(&self) -> Timestamp {
        self.host.clock.wall()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        // Without power no timer fires.
        if !self.mount.is_live() {
            return Box::pin(std::future::pending());
        }
        Box::pin(SimRuntime::sleep(self.host.clock.takes(time.min(FOR_EVER)) + LATE))
    }

    fn random(&self) -> [u8; 32] {
        let mut bytes = [0; 32];
        if let Some(world) = self.world.upgrade() {
            for word in bytes.chunks_mut(8) {
                word.copy_from_slice(&world.rng.next().to_le_bytes());
            }
        }
        bytes
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        drop(SimRuntime::spawn(task));
    }

    fn witness(&self, observation: &Observation<'_>) {
        let Some(world) = self.world.upgrade().filter(|_| self.mount.is_live()) else { return };
        let (raft_id, checker) = (self.raft_id, &world.checker);
        match *observation {
            Observation::Leads(term) => {
                world.trace.note(format_args!("{raft_id} leads in term {term}"));
                world.counters.lock().led(term, raft_id);
            }
            Observation::StopsLeading => world.trace.note(format_args!("{raft_id} leads no more")),
            Observation::Proposes(term, batch) => {
                let troubled = &world.probes.troubled(self.host.number);
                checker.observe(&Event::Proposed { term, batch, troubled });
            }
            Observation::Waits => world.counters.lock().waited += 1,
            Observation::Answers { term, index } => {
                checker.observe(&Event::Acknowledged { raft_id, term, index });
            }
            Observation::ChangedMembers(what) => {
                world.trace.note(format_args!("members by {raft_id}: {what}"));
                world.counters.lock().member_changes += 1;
            }
            Observation::Applies { before, entry } => {
                checker.observe(&Event::Applied { raft_id, before, entry });
            }
            Observation::Refuses(index, conflict) => {
                checker.observe(&Event::Refused { index, conflict });
            }
            Observation::Restores { meta, store, sent } => {
                checker.observe(&Event::Restored { raft_id, meta, store });
                world.counters.lock().snapshots += u64::from(sent);
            }
        }
        if let Some(running) = world.running(self.host.number) {
            self.breaker.lock().after(&world, &running.raft, running.log.last_index(), observation);
        }
    }
}
