//! A node's local view in its plan, and saved routes.

use super::*;

/// Node 1 of three with a health port; `web` runs on nodes 2 and 3.
fn three() -> State {
    let node = |number: u32| {
        Item::Node(RouteNode {
            number,
            node_id: format!("n{number}"),
            data_path_addr: format!("10.88.0.{number}"),
            health_port: 8099,
            ..RouteNode::default()
        })
    };
    let mut items: Vec<Item> = (1..=3).map(node).collect();
    items.push(service(5, "web", &[(Protocol::Tcp, 8080, 80)]));
    items.extend([2, 3].map(|node| backend(node, 5, node, BackendState::Active)));
    let mut state = State::default();
    state.apply(&complete(items)).unwrap();
    state
}

fn suspecting(state: &mut State, nodes: &[(u16, Reach)]) -> Plan {
    state.set_local_view(LocalView {
        nodes: nodes.iter().copied().collect(),
        ..LocalView::default()
    });
    state.plan("n1")
}

#[test]
fn a_false_alarm_moves_only_the_suspects_slots_and_forgets_no_owner() {
    let mut state = three();
    let [before, alarm, after] = [&[][..], &[(3, Reach::Silent)], &[]]
        .map(|nodes| suspecting(&mut state, nodes).rings[&5].clone());
    for ((before, alarm), after) in before.iter().zip(&*alarm).zip(&*after) {
        match before.backend() {
            2 => assert_eq!([alarm, after], [before; 2]),
            _ => assert_eq!(
                [alarm, after].map(|it| it.without(Slot::MOVED | Slot::FALLBACK)),
                [Slot::new(2, [3, 0]), Slot::new(3, [2, 0])]
            ),
        }
    }
}

#[test]
fn a_node_that_reaches_no_task_is_unhealthy_at_once_and_refuses_a_moment_later() {
    let mut state = three();
    let mut look = |nodes: &[(u16, Reach)]| {
        let plan = suspecting(&mut state, nodes);
        let is_healthy = plan.frontends[&8099] == Frontend::HEALTH;
        assert_eq!(is_healthy, state.unhealthy().is_none());
        (state.unhealthy(), plan.frontends[&8080].flags & REFUSES_NEW != 0)
    };
    assert_eq!(look(&[(2, Reach::Lost)]), (None, false));
    assert_eq!(look(&[(2, Reach::Lost), (3, Reach::Silent)]), (Some(Unhealthy::Isolated), false));
    assert_eq!(look(&[(2, Reach::Lost), (3, Reach::Lost)]), (Some(Unhealthy::Isolated), true));
    assert_eq!(look(&[(2, Reach::Lost), (3, Reach::Recovering)]), (None, false));
}

#[test]
fn the_last_survivor_stays_healthy_while_it_has_a_task_of_each_service() {
    let mut state = three();
    then(&mut state, vec![(false, backend(1, 5, 1, BackendState::Active))]);
    let plan = suspecting(&mut state, &[(2, Reach::Lost), (3, Reach::Lost)]);
    assert_eq!(plan.frontends[&8099], Frontend::HEALTH);
}

#[test]
fn saved_routes_are_used_only_if_the_kernel_holds_them() {
    let mut state = three();
    let saved = state.save();
    let held = suspecting(&mut state, &[(3, Reach::Lost)]);
    let mut restored = State::restore(&saved, &held, "n1").unwrap();
    assert_eq!(restored.plan("n1"), suspecting(&mut state, &[]), "with its previous owners");
    assert!(State::restore(&saved, &Plan::default(), "n1").is_none(), "after a reboot");
    then(&mut state, vec![(true, backend(3, 5, 3, BackendState::Active))]);
    assert!(State::restore(&saved, &state.plan("n1"), "n1").is_none(), "they are older");
}

#[test]
fn the_index_of_the_routes_moves_only_when_they_do() {
    let mut state = three();
    then(&mut state, vec![(false, Item::Task(Task::default()))]);
    state.apply(&Assignments { results_in: 99, ..state.save() }).unwrap();
    assert_eq!((state.index(), state.routes_index()), (99, 10));
    then(&mut state, vec![(true, backend(3, 5, 3, BackendState::Active))]);
    assert_eq!(state.routes_index(), state.index());
}

#[test]
fn saved_routes_restore_the_tunnel_bypass_though_the_kernel_does_not_hold_it() {
    let mut state = three();
    let held = state.plan("n1");
    assert!(!held.tunnel_bypass);
    state.nodes.values_mut().for_each(|node| node.tunnel_bypass = true);
    assert!(State::restore(&state.save(), &held, "n1").unwrap().plan("n1").tunnel_bypass);
}

#[test]
fn a_recovering_task_gets_its_slots_back_in_steps() {
    use crate::Condition::{Ejected, Recovering};
    let mut state = three();
    let steps = [Some(Ejected), Some(Recovering(7)), Some(Recovering(4)), None];
    let sixteenths = steps.map(|condition| {
        let backends = condition.map(|it| (3, it)).into_iter().collect();
        state.set_local_view(LocalView { backends, ..LocalView::default() });
        let ring = state.plan("n1").rings[&5].clone();
        (ring.iter().filter(|slot| slot.backend() == 3).count() * 16 + ring.len() / 2) / ring.len()
    });
    assert_eq!(sixteenths, [0, 1, 4, 8]);
}
