//! Simulates whole clusters under a seed.
//!
//! Agents crash, lag and are cut off. Tasks fail, get stuck and end. Users change their minds about
//! services of all modes. Nodes come, go, shrink, and change their roles and labels. Roots are
//! rotated, proposals are lost, and leaders change. At last everything heals, and updates are
//! watched in a cluster where all works.
//!
//! Some invariants hold at every instant, others once all is healed. Each has a file of its own. A
//! failure names its seed: `SHOAL_SEED=17 cargo nextest run -p shoal-control simulation` repeats
//! it, and `SHOAL_SEEDS=500` runs that many, from `SHOAL_FIRST_SEED` on.

mod agent;
mod calls;
mod calm;
mod conduct;
mod dice;
mod disk;
mod faults;
mod invariants;
mod operator;
mod oracle;
mod seen;
mod specs;
mod user;
mod volumes;
mod world;

use seen::Seen;
use world::{Trial, World};

const SEEDS: u64 = 200;
/// Number of tests that share the seeds, so that they run side by side.
const PARTS: u64 = 8;

/// Names the seed of a world that panics.
struct Seed(u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("SHOAL_SEED={}", self.0);
        }
    }
}

fn run(seed: u64) -> World {
    let _named = Seed(seed);
    let mut world = World::new(seed, Trial::Promises);
    for _ in 0..400 {
        world.tick();
        invariants::always(&mut world);
    }
    world.heal();
    for _ in 0..1_200 {
        world.tick();
        invariants::always(&mut world);
        if world.quiet_ticks() > 60 {
            break;
        }
    }
    invariants::healed(&world);
    calm::check(&mut world);
    world
}

/// Judges only the data, under more kinds of faults.
fn run_on_data(seed: u64, trial: Trial) -> Seen {
    let _named = Seed(seed);
    let (mut world, mut backup) = (World::new(seed, trial), None);
    for _ in 0..600 {
        world.tick();
        faults::strike(&mut world, &mut backup);
    }
    world.seen
}

/// What happened in a share of the seeds.
fn run_all_on_data(trial: Trial, one_in: usize) -> Seen {
    let mut seen = Seen::default();
    let only = std::env::var("SHOAL_SEED").ok().map(|it| it.parse().expect("seeds are numbers"));
    for seed in only.map_or_else(seeds, |seed| seed..seed + 1).step_by(one_in) {
        seen.add(&run_on_data(seed, trial));
    }
    seen
}

fn seeds() -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).ok().map(|it| it.parse().expect("seeds are numbers"));
    let first = number("SHOAL_FIRST_SEED").unwrap_or(0);
    first..first + number("SHOAL_SEEDS").unwrap_or(SEEDS)
}

/// A part of the seeds, so that the parts run side by side.
fn run_part(part: u64) {
    match std::env::var("SHOAL_SEED").map(|seed| seed.parse()) {
        Ok(Ok(seed)) => drop(run(seed)),
        Ok(Err(error)) => panic!("SHOAL_SEED must be a number: {error}"),
        Err(_) => seeds().filter(|seed| seed % PARTS == part).for_each(|seed| drop(run(seed))),
    }
}

#[test]
fn the_cluster_keeps_its_promises_under_chaos_a() {
    run_part(0);
}

#[test]
fn the_cluster_keeps_its_promises_under_chaos_b() {
    run_part(1);
}

#[test]
fn the_cluster_keeps_its_promises_under_chaos_c() {
    run_part(2);
}

#[test]
fn the_cluster_keeps_its_promises_under_chaos_d() {
    run_part(3);
}

#[test]
fn the_cluster_keeps_its_promises_under_chaos_e() {
    run_part(4);
}

#[test]
fn the_cluster_keeps_its_promises_under_chaos_f() {
    run_part(5);
}

#[test]
fn the_cluster_keeps_its_promises_under_chaos_g() {
    run_part(6);
}

#[test]
fn the_cluster_keeps_its_promises_under_chaos_h() {
    run_part(7);
}

#[test]
fn no_task_reads_older_data_than_was_acknowledged_unless_a_user_allows_it() {
    let seen =
        run_all_on_data(Trial::Data, if std::env::var("SHOAL_SEEDS").is_ok() { 1 } else { 3 });
    let missing = calls::ALL.iter().map(|(name, _)| name).filter(|it| !seen.calls.contains(*it));
    assert_eq!(Vec::from_iter(missing), [&""; 0], "each kind of call was granted");
    assert!(seen.restored > 20 && seen.lost_disks > 20 && seen.changed_runtimes > 20, "{seen:?}");
    assert!(seen.rebound > 100 && seen.moved > 10 && seen.abandoned > 10, "{seen:?}");
}

#[test]
fn tasks_that_the_scheduler_misplaces_wait_and_read_no_older_data() {
    let seen = run_all_on_data(Trial::Misplaced, 11);
    assert!(seen.held_back > 1_000 && seen.rebound > 10, "{seen:?}");
}

#[test]
fn the_same_seed_gives_the_same_batches() {
    let (first, second) = (run(1_000), run(1_000));
    assert_eq!(first.batches, second.batches);
    assert!(first.batches.len() > 50, "something happened: {}", first.batches.len());
}

#[test]
fn chaos_is_chaos() {
    // The simulation proves nothing unless batches and nodes are lost in it.
    let mut seen = Seen::default();
    for seed in 2_000..2_030 {
        seen.add(&run(seed).seen);
    }
    assert!(seen.lost > 12 && seen.leaders > 8 && seen.down > 12, "{seen:?}");
    assert!(seen.failed > 12 && seen.refused > 12 && seen.replaced > 0, "{seen:?}");
    assert!(seen.joined > 12 && seen.removed > 3 && seen.demoted > 8, "{seen:?}");
    assert!(seen.forced > 3 && seen.copied > 3 && seen.called_off > 2, "{seen:?}");
    assert!(seen.completed > 12 && seen.paused > 2 && seen.rolled_back > 0, "{seen:?}");
    assert!(seen.edited_paused > 12, "{seen:?}");
    assert!(seen.asked_back > 2 && seen.misplaced > 4 && seen.doubled > 12, "{seen:?}");
    assert!(seen.waited > 12 && seen.finished_jobs > 12 && seen.calm > 4, "{seen:?}");
    assert!(seen.rolled_over > 8 && seen.superseded > 2 && seen.unanswered > 12, "{seen:?}");
    assert!(seen.rebound > 30 && seen.moved > 2 && seen.abandoned > 2, "{seen:?}");
}
