//! A cluster under a seed whose consensus is in memory: a batch is committed at once, or lost.
//!
//! Agents crash, lag and are cut off. Tasks fail, get stuck and end. Users change their minds about
//! services of all modes. Nodes come, go, shrink, and change their roles and labels. Roots are
//! rotated, proposals are lost, and leaders change. At last everything heals, and updates are
//! watched in a cluster where all works.

mod calls;
mod calm;
mod counters;
mod daemon;
mod faults;
mod operator;
mod specs;
mod user;
mod volumes;
mod world;

use std::mem::take;

use shoal_api::Batch;

pub use self::counters::Counters;
pub use self::world::Scenario;
use self::world::World;

/// Names the seed of a world that panics.
struct Seed(u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("SHOAL_SEED={}", self.0);
        }
    }
}

/// Runs a cluster through chaos, heals it, and updates its services. Returns all that was
/// committed, and adds what happened to `counters`.
///
/// # Panics
/// An invariant is broken.
pub fn run(seed: u64, counters: &mut Counters) -> Vec<Batch> {
    let _named = Seed(seed);
    let mut world = World::new(seed, Scenario::Promises, take(counters));
    for _ in 0..400 {
        world.tick();
        world.check();
    }
    world.heal();
    for _ in 0..1_200 {
        world.tick();
        world.check();
        if world.quiet_ticks() > 60 {
            break;
        }
    }
    world.check_at_rest();
    calm::check(&mut world);
    *counters = world.counters;
    world.batches
}

/// Checks only the data in volumes, under more kinds of faults.
///
/// # Panics
/// A task reads older data than it may.
pub fn run_on_data(seed: u64, scenario: Scenario, counters: &mut Counters) {
    let _named = Seed(seed);
    let (mut world, mut backup) = (World::new(seed, scenario, take(counters)), None);
    for _ in 0..600 {
        world.tick();
        faults::strike(&mut world, &mut backup);
    }
    *counters = world.counters;
}

/// The names of the API's writing calls, as [`Counters::calls`] has them.
pub fn kinds_of_calls() -> impl Iterator<Item = &'static str> {
    calls::ALL.iter().map(|(name, _)| *name)
}
