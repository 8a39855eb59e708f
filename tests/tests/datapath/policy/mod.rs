//! What the cases of network policies cannot state.

mod draws;

use std::collections::BTreeMap;

use shoal_datapath::abi::Stage;
use shoal_tests::testbed::{Case, cases, host};

use self::draws::draws;
use crate::model::number;

/// The first case whose name begins like this.
fn named<'c>(cases: &'c [Case], name: &str) -> &'c Case {
    cases.iter().find(|case| case.name.starts_with(name)).expect(name)
}

/// `SHOAL_FIRST_SEED` and `SHOAL_SEEDS` choose the policies.
#[test]
fn the_datapath_does_what_random_policies_mean_for_random_packets() {
    let (first, count) = (number("SHOAL_FIRST_SEED", 0), number("SHOAL_SEEDS", 300));
    let mut seen = BTreeMap::<_, usize>::new();
    for draw in (first..first + count).flat_map(draws) {
        draw.check(&draw.case.expected);
        *seen.entry((draw.class, draw.meant)).or_default() += 1;
    }
    println!("{} packets", seen.values().sum::<usize>());
    // In each family, twelve sorts of packets have all three rulings, and responses have one.
    assert!(count < 300 || seen.len() == 2 * (12 * 3 + 1), "{seen:?}");
}

#[test]
fn a_new_udp_flow_replaces_the_entry_that_has_been_idle_for_longest() {
    let cases = cases::all();
    let case = named(&cases, "a new UDP flow finds room in a full set");
    let (before, after) = (&case.world.policy.caches.exchanges, host::caches(case).exchanges);
    let replaced = before.iter().filter(|(index, entry)| after[index] != **entry);
    assert_eq!(
        Vec::from_iter(replaced),
        [before.iter().min_by_key(|(_, second)| **second).unwrap()]
    );
}

#[test]
fn a_policy_costs_a_stage_only_where_a_packet_must_be_judged() {
    let cases = cases::all();
    for (name, stage) in [
        ("a cleared segment is not judged", Some(Stage::Guard)),
        ("nor is the task's data", None),
        ("the task's data is reviewed each second", Some(Stage::Review)),
        ("without a policy, a UDP flow counts too", None),
        ("an allowed egress connection goes on", Some(Stage::Permit)),
        ("a forbidden one goes on until the second ends", None),
    ] {
        assert_eq!(host::stage(named(&cases, name)), stage, "{name}");
    }
}
