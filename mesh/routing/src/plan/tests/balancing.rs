//! Local rings and session affinity in a plan.

use shoal_api::Balancing;
use shoal_datapath::abi::{HAS_LOCAL_RING, ring_key};

use super::*;

const LOCAL: u32 = ring_key(5, true);

fn set(state: &mut State, edit: impl FnOnce(&mut RouteService)) {
    let mut web = state.services[&5].clone();
    edit(&mut web);
    then(state, vec![(false, Item::Service(web))]);
}

fn prefer(state: &mut State, prefer: &str) {
    set(state, |web| web.balancing = Some(Balancing { prefer: prefer.into(), ..<_>::default() }));
}

#[test]
fn a_local_ring_begins_with_the_common_owners_as_hints_and_moves_all_flows_when_it_goes() {
    let mut state = web();
    let common = state.plan("n1").rings[&5].clone();
    prefer(&mut state, "node");
    let plan = state.plan("n1");
    assert_eq!((owners(&plan, LOCAL), &plan.rings[&5]), (vec![7], &common));
    assert_eq!(plan.frontends[&8080].flags, HAS_LOCAL_RING);
    let moved = |plan: &Plan, to: Slot| {
        let mut slots = common.iter().zip(&*plan.rings[&LOCAL]);
        slots.all(|(common, local)| common.backend() == 7 || *local == to)
    };
    assert!(moved(&plan, Slot::new(7, [8, 0]).with(Slot::MOVED)));

    let mut state = State::restore(&state.save(), &plan, "n1").expect("the kernel holds it");
    assert_eq!(state.plan("n1").rings, plan.rings);
    assert!(!state.age(Duration::ZERO) && state.age(SEARCHED_FOR));
    prefer(&mut state, "");
    let plan = state.plan("n1");
    assert!(plan.rings[&5].iter().all(|slot| slot.has(Slot::MOVED)));
    assert_eq!((plan.rings.len(), plan.frontends[&8080].flags), (1, 0));
}

#[test]
fn a_zone_is_the_nodes_with_one_value_of_the_label() {
    let local_owners = |zones: [Option<&str>; 2], budget: Option<u32>| {
        let mut state = web();
        prefer(&mut state, "node.labels.zone");
        for (node, zone) in state.nodes.values_mut().zip(zones) {
            node.labels.extend(zone.map(|zone| ("zone".to_owned(), zone.to_owned())));
        }
        state.set_local_budgets(budget.map(|it| ("web-id".to_owned(), it)).into_iter().collect());
        owners(&state.plan("n2"), LOCAL)
    };
    assert_eq!(local_owners([Some("a"), Some("b")], None), [8]);
    assert_eq!(local_owners([Some("a"), Some("b")], Some(1_000)), [7, 8]);
    assert_eq!(local_owners([Some("a"), Some("a")], None), [7, 8]);
    assert_eq!(local_owners([Some("a"), None], None), [7, 8]);
}

#[test]
fn only_tasks_that_get_new_flows_keep_their_clients() {
    let mut state = web();
    set(&mut state, |web| web.set_affinity(Affinity::ClientIp));
    let minutes = |plan: &Plan| [7, 8].map(|number| plan.backends[&number].affinity);
    let before = state.plan("n1");
    assert_eq!(minutes(&before), [180, 180]);
    state.set_local_view(LocalView { nodes: [(2, Reach::Silent)].into(), ..LocalView::default() });
    let held = state.plan("n1");
    assert_eq!(minutes(&held), [180, Backend::PASSES_CLIENTS]);
    let steps = crate::diff::diff(&before, &held);
    // The search's link from backend 7 now skips the suspected node, so that backend changes too.
    let both =
        matches!(steps[..], [Step::PutBackend(7, _), Step::PutBackend(8, _), Step::PutRing(5, _)]);
    assert!(both, "{}", steps.len());
    assert!(State::restore(&state.save(), &held, "n1").is_some());
    state.backends.get_mut(&7).unwrap().canary = true;
    assert_eq!(
        minutes(&state.plan("n1")),
        [180, Backend::PASSES_CLIENTS],
        "a suspected task is stable"
    );
    state.backends.get_mut(&8).unwrap().set_state(BackendState::Draining);
    assert_eq!(minutes(&state.plan("n1")), [Backend::PASSES_CLIENTS; 2], "without a stable task");
}
