//! Clusters whose consensus is in memory keep their invariants under a seed.
//!
//! A failure names its seed: `SHOAL_SEED=17 cargo nextest run -p shoal-simulation in_memory::`
//! repeats it, and `SHOAL_SEEDS=500` runs that many, from `SHOAL_FIRST_SEED` on.

use shoal_api::Batch;
use shoal_simulation::in_memory::{Counters, Scenario, kinds_of_calls, run, run_on_data};

const SEEDS: u64 = 200;
/// Number of tests that share the seeds, so that they run side by side.
const PARTS: u64 = 8;

/// What happened in a share of the seeds.
fn run_all_on_data(scenario: Scenario, one_in: usize) -> Counters {
    let mut counters = Counters::default();
    let only = std::env::var("SHOAL_SEED").ok().map(|it| it.parse().expect("seeds are numbers"));
    for seed in only.map_or_else(seeds, |seed| seed..seed + 1).step_by(one_in) {
        run_on_data(seed, scenario, &mut counters);
    }
    counters
}

fn seeds() -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).ok().map(|it| it.parse().expect("seeds are numbers"));
    let first = number("SHOAL_FIRST_SEED").unwrap_or(0);
    first..first + number("SHOAL_SEEDS").unwrap_or(SEEDS)
}

fn batches(seed: u64) -> Vec<Batch> {
    run(seed, &mut Counters::default())
}

/// A part of the seeds, so that the parts run side by side.
fn run_part(part: u64) {
    match std::env::var("SHOAL_SEED").map(|seed| seed.parse()) {
        Ok(Ok(seed)) => drop(batches(seed)),
        Ok(Err(error)) => panic!("SHOAL_SEED must be a number: {error}"),
        Err(_) => seeds().filter(|seed| seed % PARTS == part).for_each(|seed| drop(batches(seed))),
    }
}

parts!(run_part: a 0, b 1, c 2, d 3, e 4, f 5, g 6, h 7);

#[test]
fn no_task_reads_older_data_than_was_acknowledged_unless_a_user_allows_it() {
    let counters =
        run_all_on_data(Scenario::Data, if std::env::var("SHOAL_SEEDS").is_ok() { 1 } else { 3 });
    let missing = kinds_of_calls().filter(|it| !counters.calls.contains(*it));
    assert_eq!(Vec::from_iter(missing), [""; 0], "each kind of call was granted");
    assert!(
        counters.restored > 20 && counters.lost_disks > 20 && counters.changed_runtimes > 20,
        "{counters:?}"
    );
    assert!(
        counters.rebound > 100 && counters.moved > 10 && counters.abandoned > 10,
        "{counters:?}"
    );
}

#[test]
fn tasks_that_the_scheduler_misplaces_wait_and_read_no_older_data() {
    let counters = run_all_on_data(Scenario::Misplaced, 11);
    assert!(counters.held_back > 1_000 && counters.rebound > 10, "{counters:?}");
}

#[test]
fn the_same_seed_gives_the_same_batches() {
    let (first, second) = (batches(1_000), batches(1_000));
    assert_eq!(first, second);
    assert!(first.len() > 50, "something happened: {}", first.len());
}

#[test]
fn chaos_is_chaos() {
    // The simulation proves nothing unless batches and nodes are lost in it.
    let mut counters = Counters::default();
    for seed in 2_000..2_030 {
        run(seed, &mut counters);
    }
    assert!(counters.lost > 12 && counters.leaders > 8 && counters.down > 12, "{counters:?}");
    assert!(counters.failed > 12 && counters.refused > 12 && counters.replaced > 0, "{counters:?}");
    assert!(counters.joined > 12 && counters.removed > 3 && counters.demoted > 8, "{counters:?}");
    assert!(counters.forced > 3 && counters.copied > 3 && counters.called_off > 2, "{counters:?}");
    assert!(
        counters.completed > 12 && counters.paused > 2 && counters.rolled_back > 0,
        "{counters:?}"
    );
    assert!(counters.edited_paused > 12, "{counters:?}");
    assert!(
        counters.asked_back > 2 && counters.misplaced > 4 && counters.doubled > 12,
        "{counters:?}"
    );
    assert!(
        counters.waited > 12 && counters.finished_jobs > 12 && counters.calm > 4,
        "{counters:?}"
    );
    assert!(
        counters.rolled_over > 8 && counters.superseded > 2 && counters.unanswered > 12,
        "{counters:?}"
    );
    assert!(counters.rebound > 30 && counters.moved > 2 && counters.abandoned > 2, "{counters:?}");
}
