//! The owners of slots when tasks replace each other, and after a restart.

use super::*;

/// The backend, in the place of another one.
fn in_place_of(place: u64, item: Item) -> Item {
    let Item::Backend(item) = item else { unreachable!("made by backend()") };
    Item::Backend(RouteBackend { place, ..item })
}

fn previous_owners(plan: &Plan, owner: u32) -> Vec<[u32; 2]> {
    let slots = plan.rings[&5].iter().filter(|slot| slot.backend() == owner);
    let mut all: Vec<[u32; 2]> = slots.map(|slot| slot.previous_owners()).collect();
    all.sort_unstable();
    all.dedup();
    all
}

#[test]
fn a_starting_task_that_keeps_its_place_moves_no_slot_of_another() {
    let on_node = |number: u32, node: u64, state| {
        let Item::Backend(item) = backend(number, 5, 1, state) else { unreachable!() };
        let keeps_place = state == BackendState::Starting;
        (false, Item::Backend(RouteBackend { place: node << 40, keeps_place, ..item }))
    };
    let gone = |number| (true, backend(number, 5, 1, BackendState::Active));
    let mut state = web();
    then(&mut state, (1..=8).map(|it| on_node(it, it.into(), BackendState::Active)).collect());
    let before = state.plan("n1");
    then(&mut state, vec![gone(8), on_node(9, 8, BackendState::Starting)]);
    let during = state.plan("n1");
    assert_eq!(owners(&during, 5), [1, 2, 3, 4, 5, 6, 7]);
    for (before, during) in before.rings[&5].iter().zip(during.rings[&5].iter()) {
        assert!(before.backend() == 8 || before == during, "{before:?} is {during:?} now");
    }
    then(&mut state, (1..=7).map(gone).collect());
    assert!(state.plan("n1").rings.is_empty(), "nobody is there to answer");
}

#[test]
fn a_replacement_owns_what_its_predecessor_did_and_names_it_until_it_is_gone() {
    let mut state = web();
    let before = state.plan("n1");
    let replaced = [
        backend(8, 5, 2, BackendState::Draining),
        in_place_of(8, backend(9, 5, 1, BackendState::Active)),
    ];
    then(&mut state, replaced.map(|item| (false, item)).to_vec());
    let during = state.plan("n1");
    let slots = |plan: &Plan, owner: u32| -> Vec<usize> {
        let owned = |(index, slot): (usize, &Slot)| (slot.backend() == owner).then_some(index);
        plan.rings[&5].iter().enumerate().filter_map(owned).collect()
    };
    assert_eq!(slots(&during, 9), slots(&before, 8));
    assert_eq!(
        (previous_owners(&during, 9), previous_owners(&during, 7)),
        (vec![[8, 0]], vec![[0, 0]])
    );
    then(&mut state, vec![(true, backend(8, 5, 2, BackendState::Draining))]);
    let after = state.plan("n1");
    assert_eq!((slots(&after, 9), previous_owners(&after, 9)), (slots(&before, 8), vec![[0, 0]]));
}

#[test]
fn what_a_kernel_held_goes_on_after_a_restart() {
    let mut state = web();
    state.plan("n1");
    // A third one takes slots of both, which stay and are nowhere else to be seen.
    then(&mut state, vec![(false, backend(9, 5, 1, BackendState::Active))]);
    let held = state.plan("n1");
    assert_eq!(previous_owners(&held, 9), [[7, 0], [8, 0]]);
    let full = complete(vec![
        node(1, "n1", "10.88.0.1"),
        node(2, "n2", "10.88.0.2"),
        service(5, "web", &[(Protocol::Tcp, 8080, 80)]),
        backend(7, 5, 1, BackendState::Active),
        backend(8, 5, 2, BackendState::Active),
        backend(9, 5, 1, BackendState::Active),
    ]);
    let mut restarted = State::default();
    restarted.recall(&held);
    restarted.apply(&full).unwrap();
    let plan = restarted.plan("n1");
    assert_eq!(plan.rings, held.rings);
    let mut without = State::default();
    without.apply(&full).unwrap();
    let plan = without.plan("n1");
    assert_eq!((owners(&plan, 5), previous_owners(&plan, 9)), (vec![7, 8, 9], vec![[0, 0]]));
}

#[test]
fn a_number_that_another_task_has_now_was_no_owner() {
    let mut state = web();
    state.plan("n1");
    then(&mut state, vec![(false, backend(9, 5, 1, BackendState::Active))]);
    assert_eq!(previous_owners(&state.plan("n1"), 9), [[7, 0], [8, 0]]);
    let Item::Backend(item) = backend(8, 5, 2, BackendState::Active) else {
        unreachable!("made by backend()");
    };
    let another = RouteBackend { address: "10.0.0.88".into(), task_id: "other".into(), ..item };
    then(&mut state, vec![(false, Item::Backend(another))]);
    assert_eq!(previous_owners(&state.plan("n1"), 9), [[0, 0], [7, 0]]);
}
