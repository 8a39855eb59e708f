//! The whole cluster under a seed, with Raft in it: it keeps its promises under every fault that
//! the simulation knows, and every promise is one that a broken rule would break.
//!
//! `cargo xtask sim --seeds N` runs any number of seeds, `cargo xtask sim --seed S` one alone with
//! all that happens; `SHOAL_SEED=17 cargo nextest run -p shoal-simulation raft::` repeats one.

use std::time::Duration;

use shoal_simulation::raft::{self, Counters, Report, Rules};

/// In all parts together.
const SEEDS: u64 = 208;
const PARTS: u64 = 4;

/// A part of the seeds, so that the parts run side by side.
fn check_part(part: u64) {
    let seeds: Vec<u64> = match std::env::var("SHOAL_SEED").map(|seed| seed.parse()) {
        Ok(Ok(seed)) if part == 0 => vec![seed],
        Ok(Ok(_)) => Vec::new(),
        Ok(Err(error)) => panic!("SHOAL_SEED must be a number: {error}"),
        Err(_) => (0..SEEDS).filter(|seed| seed % PARTS == part).collect(),
    };
    for seed in seeds {
        let report = raft::run(seed, Rules::default(), false);
        assert!(report.broken.is_empty(), "{}", explain(&report));
    }
}

fn explain(report: &Report) -> String {
    let Report { seed, broken, trace, .. } = report;
    let (broken, trace) = (broken.join("\n"), trace.join("\n"));
    format!("{trace}\nseed {seed}:\n{broken}\nagain: cargo xtask sim --seed {seed}")
}

parts!(check_part: a 0, b 1, c 2, d 3);

#[test]
fn the_cluster_keeps_its_promises_with_300_ms_between_its_hosts() {
    let rules = Rules { round_trip: Duration::from_millis(300), ..Rules::default() };
    for seed in 0..8 {
        let report = raft::run(seed, rules, false);
        assert!(report.broken.is_empty(), "{}", explain(&report));
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let (first, second) =
        (raft::run(7, Rules::default(), false), raft::run(7, Rules::default(), false));
    assert_eq!(first.trace, second.trace);
    assert_eq!(first.hash, second.hash);
    assert_ne!(first.hash, raft::run(8, Rules::default(), false).hash);
}

#[test]
fn chaos_is_chaos() {
    // A simulation in which nothing goes wrong, or in which nothing works, proves nothing.
    let counters = (1_000..1_012)
        .map(|seed| raft::run(seed, Rules::default(), false).counters)
        .fold(Counters::default(), |all, counters| all.and(&counters));
    assert!(
        counters.leaders.len() > 20 && counters.crashes > 40 && counters.blackouts > 3,
        "{counters:?}"
    );
    assert!(
        counters.lost_writes > 8 && counters.torn_writes > 4 && counters.slow_disks > 10,
        "{counters:?}"
    );
    assert!(counters.dead_daemons > 8, "{counters:?}");
    assert!(
        counters.partitions > 30 && counters.one_way > 10 && counters.jumps > 15,
        "{counters:?}"
    );
    assert!(counters.dropped > 400 && counters.doubled > 30 && counters.waited > 0, "{counters:?}");
    assert!(counters.member_changes > 60 && counters.node_changes > 40, "{counters:?}");
    assert!(counters.snapshots > 5 && counters.committed > 1_000, "{counters:?}");
    assert!(counters.stored > 120 && counters.read > 400 && counters.refused > 50, "{counters:?}");
    assert!(counters.unknown > 10 && counters.not_taken > 10, "{counters:?}");
}

/// Most seeds that may be needed until a broken rule shows.
const TRIES: u64 = 40;

/// A broken rule breaks one of these promises, and a run says so.
fn check_broken(rules: Rules, promises: &[&str]) {
    let names = |line: &String| promises.iter().any(|promise| line.starts_with(promise));
    let found = (0..TRIES).any(|seed| raft::run(seed, rules, false).broken.iter().any(names));
    assert!(found, "nothing broke {promises:?} under {rules:?}");
}

#[test]
fn disks_that_lie_lose_what_was_acknowledged_and_it_is_found() {
    let promises = ["leader completeness", "state machine safety", "no acknowledged write lost"];
    check_broken(Rules { lying_disks: 0b11_1111, ..Rules::default() }, &promises);
}

#[test]
fn a_vote_that_is_forgotten_makes_two_leaders_and_it_is_found() {
    check_broken(Rules { forgets_vote: true, ..Rules::default() }, &["election safety"]);
}

#[test]
fn an_answer_before_the_commit_is_found() {
    let rules = Rules { answers_before_commit: true, ..Rules::default() };
    check_broken(rules, &["no acknowledged write lost"]);
}

#[test]
fn a_refusal_before_the_commit_is_found() {
    let rules = Rules { refuses_at_once: true, hurried: true, ..Rules::default() };
    check_broken(rules, &["linearizability"]);
}

#[test]
fn a_read_that_does_not_ask_the_leader_is_found() {
    let promises = ["linearizability", "no state goes backwards"];
    check_broken(Rules { reads_at_once: true, ..Rules::default() }, &promises);
}

#[test]
fn a_leaders_loop_that_outlives_its_term_is_found() {
    let rules = Rules { never_steps_down: true, ..Rules::default() };
    check_broken(rules, &["no write by a stale leader"]);
}

#[test]
fn a_silent_daemon_that_is_taken_for_a_dead_host_is_found() {
    let rules = Rules { probes_need_daemon: true, ..Rules::default() };
    check_broken(rules, &["no healthy task is stopped"]);
}

#[test]
fn one_disk_that_lies_costs_nothing_while_nothing_else_fails() {
    // It counted for a quorum and does not have what it said: until it has caught up, one manager
    // less may fail than the others' number says. With a second failure no promise holds.
    let mut lost = 0;
    for seed in 0..6 {
        let rules = Rules { lying_disks: 0b10, only_liars_fail: true, ..Rules::default() };
        let report = raft::run(seed, rules, false);
        assert!(report.broken.is_empty(), "{}", explain(&report));
        lost += report.counters.lost_writes;
    }
    assert!(lost > 10, "the disk lost something: {lost}");
}
