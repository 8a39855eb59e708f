//! Tasks that are kept on a node that is down, and previous owners on silent nodes.

use BackendState::{Active, Draining};

use super::*;

const VIRTUAL_IP: u8 = 200;

/// The backends of a task on node N: N in ring 5 of port 8080, and 10 + N in ring 9 of the virtual
/// IP.
fn task(node: u32, state: BackendState, keeps_place: bool) -> Vec<(bool, Item)> {
    let route = |(number, ring, vni)| {
        let Item::Backend(it) = backend(number, ring, node, state) else { unreachable!() };
        (false, Item::Backend(RouteBackend { vni, keeps_place, place: node.into(), ..it }))
    };
    [(node, 5, 0), (10 + node, 9, 4096)].map(route).to_vec()
}

fn kept(node: u32) -> Vec<(bool, Item)> {
    task(node, Draining, true)
}

/// Node 1 of four, with `web` on these nodes.
fn web_on(nodes: &[u32]) -> State {
    let node = |it: u32| node(it, &format!("n{it}"), &format!("10.88.0.{it}"));
    let mut items: Vec<Item> = (1..=4).map(node).collect();
    items.push(service(5, "web", &[(Protocol::Tcp, 8080, 80)]));
    let address = format!("10.0.0.{VIRTUAL_IP}");
    items.push(Item::VirtualIp(RouteVirtualIp { number: 9, vni: 4096, address, ..<_>::default() }));
    let mut state = State::default();
    state.apply(&complete(items)).unwrap();
    then(&mut state, nodes.iter().flat_map(|node| task(*node, Active, false)).collect());
    state
}

fn suspecting(state: &mut State, nodes: &[(u16, Reach)]) -> Plan {
    state.set_local_view(LocalView { nodes: nodes.iter().copied().collect(), ..<_>::default() });
    state.plan("n1")
}

fn peer(plan: &Plan, last: u8) -> Option<Peer> {
    let address = address_bytes([10, 0, 0, last].into());
    plan.peers.get(&PeerKey { address, vni: 4096, pad: 0 }).copied()
}

fn refuses(plan: &Plan) -> bool {
    plan.frontends[&8080].flags & REFUSES_NEW != 0
}

#[test]
fn a_kept_task_gets_no_new_connections_and_stays_the_previous_owner_of_its_slots() {
    let mut state = web_on(&[1, 2, 3]);
    let before = state.plan("n1");
    then(&mut state, kept(3));
    let during = state.plan("n1");
    then(&mut state, task(3, Active, false));
    let after = state.plan("n1");
    for (ring, kept) in [(5, 3), (9, 13)] {
        let [before, during, after] = [&before, &during, &after].map(|plan| &plan.rings[&ring]);
        for ((before, during), after) in before.iter().zip(during.iter()).zip(after.iter()) {
            if before.backend() == kept {
                assert_eq!(during.previous_owners(), [kept, 0]);
                assert_eq!(*after, Slot::new(kept, [during.backend(), 0]).with(Slot::MOVED));
            } else {
                assert_eq!([during, after], [before; 2]);
            }
        }
    }
    assert!(!refuses(&during));
    assert_eq!([peer(&during, VIRTUAL_IP), peer(&during, 13)], [peer(&before, VIRTUAL_IP), None]);
    assert_eq!(after.peers, before.peers);
}

#[test]
fn a_service_whose_only_task_is_kept_refuses_new_connections_without_any_probe() {
    let mut state = web_on(&[3]);
    let before = state.plan("n1");
    then(&mut state, kept(3));
    let during = state.plan("n1");
    assert!(refuses(&during) && during.peers.is_empty(), "{:?}", during.peers);
    let mut suspected = before.backends.clone();
    for backend in suspected.values_mut() {
        backend.links.suspected = 1;
        backend.links.next_node |= Links::SKIPS;
    }
    assert_eq!((&during.rings, &during.backends), (&before.rings, &suspected));

    let mut restarted = State::restore(&state.save(), &during, "n1").unwrap();
    assert_eq!(restarted.plan("n1").peers, during.peers);
    let mut upgraded = State::default();
    upgraded.recall_addresses(&state.save());
    upgraded.apply(&state.save()).unwrap();
    assert_eq!(upgraded.plan("n1").peers, during.peers, "its task has not ended");

    then(&mut state, task(3, Active, false));
    assert_eq!(Plan { index: before.index, ..state.plan("n1") }, before);
}

#[test]
fn a_draining_task_is_a_better_last_resort_than_a_kept_one() {
    let mut state = web_on(&[2, 3]);
    then(&mut state, [task(2, Draining, false), kept(3)].concat());
    let plan = state.plan("n1");
    assert_eq!((owners(&plan, 5), owners(&plan, 9), refuses(&plan)), (vec![2], vec![12], false));
}

#[test]
fn the_last_survivor_is_not_isolated_from_tasks_that_are_down() {
    let mut state = web_on(&[3]);
    let lost = [2, 3, 4].map(|node| (node, Reach::Lost));
    suspecting(&mut state, &lost);
    assert_eq!(state.unhealthy(), Some(Unhealthy::Isolated));
    then(&mut state, kept(3));
    suspecting(&mut state, &lost);
    assert_eq!(state.unhealthy(), None);
}

#[test]
fn a_virtual_ip_refuses_new_connections_once_all_its_tasks_are_lost() {
    let mut state = web_on(&[3]);
    let with = |state| Some(Peer { backend: 0, ring: 9, state });
    assert_eq!(peer(&suspecting(&mut state, &[(3, Reach::Silent)]), VIRTUAL_IP), with(0));
    let lost = suspecting(&mut state, &[(3, Reach::Lost)]);
    assert_eq!(peer(&lost, VIRTUAL_IP), with(Peer::UNREACHABLE));
    let mut restarted = State::restore(&state.save(), &lost, "n1").unwrap();
    assert_eq!(peer(&restarted.plan("n1"), VIRTUAL_IP), with(0));

    then(&mut state, task(1, BackendState::Starting, false));
    assert_eq!(peer(&state.plan("n1"), VIRTUAL_IP), with(Peer::UNREACHABLE), "beside its own task");
}

#[test]
fn an_ended_tasks_address_refuses_new_connections_once_its_service_is_lost() {
    let mut state = web_on(&[2, 3]);
    let before = state.plan("n1");
    let (key, _) = before.peers.iter().find(|(_, peer)| peer.backend == 12).unwrap();
    then(&mut state, task(2, Active, false).into_iter().map(|(_, item)| (true, item)).collect());
    assert_eq!(state.plan("n1").peers[key].state, Peer::ENDED);
    assert_eq!(suspecting(&mut state, &[(3, Reach::Lost)]).peers[key].state, Peer::EXPIRED);
    assert_eq!(suspecting(&mut state, &[]).peers[key].state, Peer::ENDED);
}
