//! Ports on one address, deny lists, rate limits and floating IPs in plans.

use shoal_api::{AddressSpec, RouteAddresses, deny_list};
use shoal_datapath::abi::{DENIES, HAS_BOUND, LIMITED};

use super::*;
use crate::diff::{apply, diff};

const IP: &str = "192.0.2.80";

/// Service 6, on port 8080 of [`IP`].
fn bound(edit: impl FnOnce(&mut RouteService)) -> Item {
    let Item::Service(mut service) = service(6, "shop", &[(Protocol::Tcp, 8080, 81)]) else {
        unreachable!("made as one")
    };
    service.bound_ports = take(&mut service.ports);
    service.bound_ports[0].host_ip = Some(IP.parse::<IpAddr>().unwrap().into());
    edit(&mut service);
    Item::Service(service)
}

/// The service that gets the clients of port 8080, on [`IP`] and elsewhere.
fn services(plan: &Plan) -> [u16; 2] {
    let port = plan.frontends.get(&8080).copied().unwrap_or_default();
    let all = if port.is_only_bound() { 0 } else { port.service };
    let bound = plan.bound.values().next().filter(|_| port.flags & HAS_BOUND != 0);
    [bound.map_or(all, |it| it.service), all]
}

#[test]
fn a_port_on_one_address_is_unaffected_by_the_service_on_all_and_never_falls_to_it() {
    let mut state = web();
    let task = || backend(9, 6, 2, BackendState::Active);
    then(&mut state, vec![(false, bound(|_| {})), (false, task())]);
    let mut held = state.plan("n1");
    assert_eq!(services(&held), [6, 5]);
    let web = || service(5, "web", &[(Protocol::Tcp, 8080, 80)]);
    for (change, wanted) in [
        ((true, web()), [6, 0]),
        ((false, web()), [6, 5]),
        ((true, task()), [6, 5]),
        ((false, task()), [6, 5]),
    ] {
        then(&mut state, vec![change]);
        let before = services(&held);
        for step in diff(&held, &state.plan("n1")) {
            apply(&mut held, [&step]);
            let now = services(&held);
            assert!((0..2).all(|at| [before[at], wanted[at]].contains(&now[at])), "{step:?}");
        }
        assert_eq!(services(&held), wanted);
    }
}

#[test]
fn only_services_with_a_list_or_a_limit_ask_those_tables() {
    let mut state = web();
    let screened = bound(|it| (it.deny_from, it.rate_limit) = (vec!["10.0.0.0/8".into()], 100));
    then(&mut state, vec![(false, screened), (false, backend(9, 6, 2, BackendState::Active))]);
    let flags =
        |plan: &Plan| (plan.frontends[&8080].flags, plan.bound.values().next().unwrap().flags);
    let before = state.plan("n1");
    assert_eq!(flags(&before), (HAS_BOUND, DENIES | LIMITED));
    assert_eq!(before.limits, [(6, Limit::per_second(100, 0))].into());

    let network = deny_list::network("203.0.113.7").unwrap();
    let list = DenyList::of(deny_list::shard(network), &[network].into());
    then(&mut state, vec![(false, Item::DenyList(list.clone()))]);
    let after = state.plan("n1");
    assert_eq!(flags(&after), (HAS_BOUND | DENIES, DENIES | LIMITED));
    let steps = diff(&before, &after);
    assert!(matches!(steps[..], [Step::Deny(..), Step::PutFrontend(..)]), "{steps:?}");
    let mut held = before.clone();
    apply(&mut held, &steps);
    assert_eq!(held.denied, after.denied, "an entry from the kernel is in its shard's group");

    then(&mut state, vec![(true, Item::DenyList(list.without_networks()))]);
    assert_eq!(diff(&before, &state.plan("n1")), []);
}

#[test]
fn nodes_agree_on_their_ranks_for_an_ip_and_a_drained_one_comes_last() {
    let mut state = web();
    let spec = AddressSpec { name: "front".into(), ips: vec![IP.into()], ..Default::default() };
    let all = vec![RouteAddress { spec: Some(spec), nodes: Vec::new() }];
    then(&mut state, vec![(false, Item::Addresses(RouteAddresses { all }))]);
    let candidacies = |state: &mut State| {
        ["n1", "n2"].map(|node| {
            let it = state.plan(node).floating.ips[&IP.parse().unwrap()].candidacy.unwrap();
            (it.rank, it.is_fit)
        })
    };
    let mut both = candidacies(&mut state);
    both.sort_unstable();
    assert_eq!(both, [(0, true), (1, true)]);
    let drained = |number, id| {
        let Item::Node(node) = node(number, id, &format!("10.88.0.{number}")) else {
            unreachable!("made as one")
        };
        vec![(false, Item::Node(RouteNode { drained: true, ..node }))]
    };
    then(&mut state, drained(1, "n1"));
    assert_eq!(candidacies(&mut state), [(1, false), (0, true)]);
    then(&mut state, drained(2, "n2"));
    assert!(candidacies(&mut state).iter().all(|(_, is_fit)| *is_fit), "all may be drained");
}

#[test]
fn a_port_on_the_host_network_is_screened_while_it_has_filters_and_a_task() {
    use shoal_api::{NetworkAttachmentConfig, TaskSpec, TaskState, TaskStatus};

    let Item::Service(mut edge) = service(6, "edge", &[(Protocol::Tcp, 81, 81)]) else {
        unreachable!("made as one")
    };
    let networks = vec![NetworkAttachmentConfig { target: "host".into(), ..<_>::default() }];
    let mut task = Task {
        service_id: edge.service_id.clone(),
        ports: take(&mut edge.ports),
        spec: Some(TaskSpec { networks, ..TaskSpec::default() }.into()),
        ..Task::default()
    };
    let mut state = web();
    let mut flags_after = |item| {
        then(&mut state, vec![(false, item)]);
        let plan = state.plan("n1");
        assert!(State::restore(&state.save(), &plan, "n1").is_some());
        plan.frontends.get(&81).map(|frontend| frontend.flags)
    };
    assert_eq!(flags_after(Item::Service(edge.clone())), None);
    assert_eq!(flags_after(Item::Task(task.clone())), None);
    assert_eq!(flags_after(Item::Service(RouteService { rate_limit: 5, ..edge })), Some(LIMITED));
    task.status = Some(TaskStatus { state: TaskState::Failed.into(), ..TaskStatus::default() });
    assert_eq!(flags_after(Item::Task(task)), None);
}
