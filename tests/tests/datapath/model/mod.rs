//! A seeded model of a cluster: the real plans and the real datapath of up to six nodes, each with
//! its own rings and its own suspicions, under random sequences of events.
//!
//! After each event, every flow sends a packet, which must reach the flow's task and no other.
//! `SHOAL_FIRST_SEED` and `SHOAL_SEEDS` choose the sequences.

mod cluster;
mod runs;
mod tags;
mod traffic;

use cluster::{Cluster, Event};
use traffic::Traffic;

use crate::dice::Dice;

const EVENTS: usize = 12;

/// Returns the number of packets that were checked, or what went wrong.
///
/// * `searches` - false removes the links between backends, so that no search begins.
fn run(seed: u64, searches: bool) -> Result<usize, String> {
    run_events(seed, (searches, EVENTS), |_, cluster, dice| Event::draw(cluster, dice))
}

/// * `next` - gives the event with this index.
fn run_events(
    seed: u64,
    (searches, count): (bool, usize),
    next: impl Fn(usize, &Cluster, &mut Dice) -> Event,
) -> Result<usize, String> {
    let mut dice = Dice(seed);
    let (mut cluster, mut traffic) = (Cluster::new(&mut dice, searches), Traffic::default());
    let (mut events, mut checked) = (Vec::new(), 0);
    for index in 0..=count {
        checked += traffic
            .round(&mut cluster, &mut dice)
            .map_err(|error| format!("seed {seed}: {error}, after {events:?}"))?;
        let event = next(index, &cluster, &mut dice);
        cluster.apply(event, &mut dice);
        events.push(event);
    }
    Ok(checked)
}

pub fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().expect(variable))
}

#[test]
fn no_sequence_of_events_moves_a_connection_a_session_or_a_sticky_client() {
    let (first, count) = (number("SHOAL_FIRST_SEED", 0), number("SHOAL_SEEDS", 60));
    let results: Vec<_> = (first..first + count).map(|seed| run(seed, true)).collect();
    let failures: Vec<_> = results.iter().filter_map(|it| it.clone().err()).collect();
    assert!(failures.is_empty(), "{} of {count} failed:\n{}", failures.len(), failures.join("\n"));
    let checked: usize = results.into_iter().flatten().sum();
    println!("{count} sequences, {checked} packets of older flows");
    assert!(checked as u64 > 100 * count, "only {checked} packets");
}

/// The canary's node suspects the nodes of all stable tasks, and the ingress node does not.
#[test]
fn a_canary_that_is_cut_off_neither_takes_nor_loses_sticky_clients() {
    for seed in [1_795, 6_411, 6_714, 7_409, 8_555] {
        run(seed, true).unwrap();
    }
}

/// The drain gives the ring slot to the task that has just stood in, and still has the session.
#[test]
fn a_session_that_has_returned_stays_with_its_task_when_that_drains() {
    let next = |index, cluster: &Cluster, _: &mut Dice| {
        let (task, node) = cluster.tasks.first_key_value().map(|(n, it)| (*n, it.node)).unwrap();
        match index {
            0 => Event::FalseAlarm(if node == 1 { 2 } else { 1 }, node),
            1 => Event::Heal,
            _ => Event::Replace(task, false),
        }
    };
    // The last has session affinity.
    for seed in (0..number("SHOAL_SEEDS", 100)).chain([419]) {
        run_events(seed, (true, 3), next).unwrap();
    }
}

#[test]
fn the_model_loses_connections_without_the_search() {
    let is_lost = |seed| run(seed, false).is_err_and(|error| error.contains("Connection"));
    // A sequence ends at its first fault, which is a connection's in one of 25.
    assert!((0..400).any(is_lost));
}
