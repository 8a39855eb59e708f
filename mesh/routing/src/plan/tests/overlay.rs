//! The addresses of tasks and services on overlay networks.

use super::*;

/// `db` on network 4096 at 10.1.0.2, with a task on each of two nodes.
fn db() -> Vec<Item> {
    let task = |number: u32, node: u32| {
        let Item::Backend(backend) = backend(number, 9, node, BackendState::Active) else {
            unreachable!("it is a backend");
        };
        Item::Backend(RouteBackend { vni: 4096, address: format!("10.1.0.{number}"), ..backend })
    };
    let virtual_ip = RouteVirtualIp {
        balancing: None,
        number: 9,
        service_id: "db-id".into(),
        vni: 4096,
        places: 0,
        address: "10.1.0.2".into(),
        name: "db".into(),
        ..RouteVirtualIp::default()
    };
    vec![
        node(1, "n1", "10.88.0.1"),
        node(2, "n2", "10.88.0.2"),
        Item::VirtualIp(virtual_ip),
        task(7, 1),
        task(8, 2),
    ]
}

fn peer(last: u8) -> PeerKey {
    PeerKey { address: address_bytes([10, 1, 0, last].into()), vni: 4096, pad: 0 }
}

#[test]
fn addresses_of_an_overlay_stand_for_tasks_and_services() {
    let mut state = State::default();
    state.apply(&complete(db())).unwrap();
    let plan = state.plan("n1");
    let expected = [
        (peer(2), Peer { ring: 9, ..Peer::default() }),
        (peer(7), Peer { backend: 7, ring: 9, ..Peer::default() }),
        (peer(8), Peer { backend: 8, ring: 9, ..Peer::default() }),
    ];
    assert_eq!(plan.peers, expected.into());
    let both = db().into_iter().map(|item| match item {
        Item::Backend(_) => by_both_families(item),
        item => item,
    });
    let mut with_ipv6 = State::default();
    with_ipv6.apply(&complete(both.collect())).unwrap();
    assert_eq!(with_ipv6.plan("n1").peers, plan.peers);
    assert_eq!(owners(&plan, 9), [7, 8]);
    assert_eq!(plan.frontends, BTreeMap::new());
    assert_eq!(state.plan("stranger").peers, BTreeMap::new());
}

#[test]
fn a_services_address_goes_with_its_last_task() {
    let mut state = State::default();
    state.apply(&complete(db())).unwrap();
    let gone = |number| (true, Item::Backend(RouteBackend { number, ..Default::default() }));
    then(&mut state, vec![gone(7), gone(8)]);
    let plan = state.plan("n1");
    let ended = Peer { state: Peer::ENDED, ..Peer::default() };
    assert_eq!((plan.peers, plan.rings.len()), ([(peer(7), ended), (peer(8), ended)].into(), 0));
    assert_eq!(state.problems(), []);
}

#[test]
fn a_former_tasks_address_leads_to_its_service_for_a_minute_also_after_a_restart() {
    let mut items = db();
    let Item::Backend(first) = &mut items[3] else { unreachable!("it is a task") };
    first.names = Some(shoal_api::BackendNames { service: vec!["db".into()], ..<_>::default() });
    let mut first = first.clone();
    let mut state = State::default();
    state.apply(&complete(items.clone())).unwrap();
    let with = |backend, state| Some(Peer { backend, ring: 9, state });
    let planned = |state: &mut State| state.plan("n1").peers.get(&peer(7)).copied();

    first.set_state(BackendState::Draining);
    then(&mut state, vec![(false, Item::Backend(first.clone()))]);
    let draining = state.plan("n1");
    assert_eq!(planned(&mut state), with(7, Peer::DRAINING));
    then(&mut state, vec![(true, Item::Backend(first))]);
    assert!(!state.age(Duration::from_secs(100)) && !state.age(Duration::from_secs(159)));
    let ended = state.plan("n1");
    assert_eq!(planned(&mut state), with(0, Peer::ENDED));
    let steps = crate::diff::diff(&draining, &ended);
    assert!(!steps.contains(&Step::DropPeer(peer(7))), "it never has a gap");

    let mut upgraded = State::default();
    upgraded.recall_addresses(&state.save());
    upgraded.recall(&Plan::default());
    upgraded.apply(&state.save()).unwrap();
    assert_eq!(upgraded.plan("n1").peers, ended.peers, "an upgrade begins with empty maps");

    let mut restarted = State::restore(&state.save(), &ended, "n1").unwrap();
    assert_eq!(planned(&mut restarted), with(0, Peer::ENDED));
    let Item::VirtualIp(other) = items[2].clone() else { unreachable!("it is the address") };
    then(
        &mut restarted,
        vec![(false, Item::VirtualIp(RouteVirtualIp { name: "web".into(), ..other }))],
    );
    assert_eq!(planned(&mut restarted).map(|it| it.ring), Some(0), "the ring is another service's");

    assert!(state.age(Duration::from_secs(160)));
    assert_eq!(planned(&mut state), with(0, Peer::EXPIRED));
    assert!(state.age(Duration::from_hours(25)));
    assert_eq!(planned(&mut state), None);
}

#[test]
fn a_members_address_never_leads_to_another_task() {
    let mut items = db();
    let Item::Backend(first) = &mut items[3] else { unreachable!("it is a task") };
    first.names = Some(shoal_api::BackendNames { service: vec!["db".into()], ..<_>::default() });
    first.has_identity = true;
    let mut first = first.clone();
    let mut state = State::default();
    state.apply(&complete(items.clone())).unwrap();
    let with = |backend, state| Some(Peer { backend, ring: 0, state });
    let planned = |state: &mut State| state.plan("n1").peers.get(&peer(7)).copied();
    let running = state.plan("n1");

    first.set_state(BackendState::Draining);
    then(&mut state, vec![(false, Item::Backend(first.clone()))]);
    assert_eq!(planned(&mut state), with(7, 0));
    then(&mut state, vec![(true, Item::Backend(first))]);
    assert_eq!(planned(&mut state), with(0, Peer::ENDED));

    let mut restarted = State::default();
    restarted.recall(&running);
    items.remove(3);
    restarted.apply(&complete(items)).unwrap();
    assert_eq!(planned(&mut restarted), with(0, Peer::ENDED), "it ended while the daemon was down");
}

#[test]
fn an_address_that_cannot_be_used_is_left_out_and_told() {
    let mut state = State::default();
    let mut items = db();
    let Item::VirtualIp(virtual_ip) = &mut items[2] else { unreachable!("it is the address") };
    virtual_ip.vni = 0xf0_0001;
    state.apply(&complete(items)).unwrap();
    assert_eq!(state.plan("n1").peers.len(), 2);
    let text = "service \"db\": address \"10.1.0.2\" on network 15728641 (number 9) is invalid";
    assert_eq!(state.problems()[0].to_string(), text);
}
