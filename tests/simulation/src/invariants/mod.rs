//! The invariants: what must hold for every commit, at every instant, and once all is healed. Each
//! has a file of its own, and panics when it is broken.

pub mod agents_know;
pub mod bounded;
mod commit;
pub mod converged;
pub mod data;
pub mod floors;
mod forward;
mod jobs;
mod members;
pub mod not_misled;
pub mod ownership;
mod paused;
mod placement;
mod restarts;
mod slots;
pub mod trusted;
mod unique;
mod updates;

use shoal_api::UpdateServiceRequest;
use shoal_api::time::Timestamp;
use shoal_control::Store;

pub use self::commit::Commit;
use self::commit::Told;
use crate::agent::Agent;
use crate::oracle;

/// What earlier checks remember.
#[derive(Debug, Default)]
pub struct Memory {
    /// The updates of services that the last step was given.
    pub edits: Vec<UpdateServiceRequest>,
    pub floors: floors::Floors,
    forward: forward::Memory,
    members: members::Memory,
    told: Told,
    restarts: restarts::Memory,
    updates: updates::Memory,
    pub data: data::Memory,
}

/// Checks all that the store alone shows.
pub fn committed(commit: &Commit<'_>, memory: &mut Memory) {
    for (before, task) in &commit.tasks {
        let was = before.is_none_or(|before| oracle::is_wanted(before));
        if was && !oracle::is_wanted(task) {
            memory.told.insert(task.id.clone(), commit.now);
        }
    }
    unique::check(commit.after);
    forward::check(&mut memory.forward, commit.after);
    members::check(&mut memory.members, commit.after);
    jobs::check(commit.after);
    floors::check(commit.after, &memory.floors);
    slots::check(commit, &memory.told);
    paused::check(commit, &memory.edits);
    placement::check(commit);
    restarts::check(commit, &memory.told, &mut memory.restarts);
    updates::check(commit, &memory.told, &memory.edits, &mut memory.updates);
}

/// Checks a healed cluster that has come to rest.
pub fn at_rest(store: &Store, agents: &[&Agent], now: Timestamp) {
    converged::check(store, agents);
    bounded::check(store, now);
    agents_know::check(store, agents, now);
    not_misled::check(store, agents);
}
