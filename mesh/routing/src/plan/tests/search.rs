//! What a plan gives the datapath's search: links between backends, and the moved slots.

use super::*;

/// Backends 7 and 9 on node 1, 8 on node 2, and 10 on node 3.
fn on_three_nodes() -> State {
    let mut state = web();
    let more = [
        node(3, "n3", "10.88.0.3"),
        backend(9, 5, 1, BackendState::Draining),
        backend(10, 5, 3, BackendState::Active),
    ];
    then(&mut state, more.map(|item| (false, item)).into());
    state
}

fn linked<T>(plan: &Plan, field: impl Fn(Links) -> T) -> Vec<T> {
    plan.backends.values().map(|backend| field(backend.links)).collect()
}

#[test]
fn links_lead_through_all_nodes_and_all_local_tasks() {
    let plan = on_three_nodes().plan("n1");
    assert_eq!(linked(&plan, |it| it.next_node), [8, 10, 8, 7]);
    assert_eq!(linked(&plan, |it| it.next_local), [9, 7, 7, 7]);
    assert_eq!(linked(&plan, |it| it.cost), [4; 4]);
}

#[test]
fn a_link_passes_by_suspected_nodes_and_says_so() {
    let mut state = on_three_nodes();
    state.set_local_view(LocalView { nodes: [(2, Reach::Silent)].into(), ..<_>::default() });
    let (plan, past) = (state.plan("n1"), 10 | Links::SKIPS);
    assert_eq!(linked(&plan, |it| it.next_node), [past, 10, past, 7]);
    assert_eq!(linked(&plan, |it| it.suspected), [0, 1, 0, 0]);
}

#[test]
fn a_backend_is_written_before_those_that_link_to_it() {
    let mut state = on_three_nodes();
    let before = state.plan("n1");
    then(&mut state, vec![(false, backend(11, 5, 1, BackendState::Active))]);
    let steps = crate::diff::diff(&before, &state.plan("n1"));
    assert!(matches!(steps[..2], [Step::PutBackend(11, _), Step::PutBackend(9, _)]), "{steps:?}");
}

#[test]
fn slots_count_as_moved_for_three_minutes_after_the_last_change() {
    let moved = |state: &mut State| {
        let ring = &state.plan("n1").rings[&5];
        let moved = ring.iter().filter(|slot| slot.has(Slot::MOVED));
        moved.map(|slot| slot.backend()).collect::<BTreeSet<u32>>()
    };
    let age = |state: &mut State, seconds| state.age(Duration::from_secs(seconds));
    let mut state = web();
    assert_eq!(moved(&mut state), [7, 8].into(), "a new node knows no slot's past");
    assert_eq!([0, 179, 180].map(|it| age(&mut state, it)), [false, false, true]);
    assert_eq!(moved(&mut state), [].into());
    then(&mut state, vec![(false, backend(9, 5, 1, BackendState::Active))]);
    assert!(moved(&mut state).contains(&9));
    assert_eq!([200, 379, 380, 900].map(|it| age(&mut state, it)), [false, false, true, false]);
    assert_eq!(moved(&mut state), [].into());
    state.services.values_mut().for_each(|it| it.set_affinity(Affinity::ClientIp));
    assert_eq!(moved(&mut state), [7, 8, 9].into(), "another hash moves any flow");
}
