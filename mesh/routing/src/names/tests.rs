//! What names mean as services and their tasks come and go.

use shoal_api::BackendNames;

use super::*;

const FRONT: u32 = 4096;
const BACK: u32 = 4097;

fn backend(number: u32, service: &str, vni: u32, ring: u32) -> RouteBackend {
    let names = BackendNames {
        service: vec![service.into(), format!("{service}-alias")],
        task: format!("{service}.{number}.task{number}id0123456789"),
        ..BackendNames::default()
    };
    RouteBackend {
        number,
        task_id: format!("task{number}id0123456789"),
        service: ring,
        address: format!("10.1.0.{number}"),
        vni,
        names: Some(names),
        ..RouteBackend::default()
    }
}

fn put(names: &mut Names, item: Item) {
    names.change(&AssignmentChange { remove: false, item: Some(item) });
}

fn remove(names: &mut Names, number: u32) {
    let item = Item::Backend(RouteBackend { number, ..RouteBackend::default() });
    names.change(&AssignmentChange { remove: true, item: Some(item) });
}

/// `web` on both networks, with an address on `front` alone.
fn names() -> Names {
    let mut names = Names::default();
    for (vni, name, internal) in [(FRONT, "Front", false), (BACK, "back", true)] {
        let network = RouteNetwork { vni, name: name.into(), internal, ..Default::default() };
        put(&mut names, Item::Network(network));
    }
    let (address, name) = ("10.1.0.200".to_owned(), "web".to_owned());
    let virtual_ip = RouteVirtualIp { number: 9, vni: FRONT, address, name, ..Default::default() };
    put(&mut names, Item::VirtualIp(virtual_ip));
    for item in [
        backend(1, "web", FRONT, 9),
        backend(2, "web", FRONT, 9),
        backend(3, "web", BACK, 0),
        backend(4, "web", BACK, 0),
    ] {
        put(&mut names, Item::Backend(item));
    }
    names
}

fn check(names: &Names, networks: &[u32], name: &str, expected: &[u8]) {
    let found = names.lookup(networks, "", name).unwrap_or_default();
    let expected: Vec<_> = expected.iter().map(|last| IpAddr::from([10, 1, 0, *last])).collect();
    assert_eq!(found, expected, "{name} on {networks:?}");
}

#[test]
fn a_task_is_found_by_its_host_name_unless_a_service_has_it() {
    let mut names = names();
    for (number, hostname) in [(5, "DB-1.example.org"), (6, "web"), (7, "db"), (8, "db")] {
        let mut task = backend(number, "db-servers", FRONT, 0);
        task.names.as_mut().unwrap().hostname = hostname.into();
        put(&mut names, Item::Backend(task));
    }
    check(&names, &[FRONT], "db-1.example.org", &[5]);
    check(&names, &[FRONT], "db", &[7, 8]);
    check(&names, &[FRONT], "web", &[200]);
    remove(&mut names, 7);
    check(&names, &[FRONT], "db", &[8]);
}

#[test]
fn a_starting_task_has_its_own_names_and_not_its_services() {
    let mut names = names();
    let mut member = |number, hostname: &str, state| {
        let mut task = backend(number, "kv", FRONT, 0);
        task.names.as_mut().unwrap().hostname = hostname.into();
        task.set_state(state);
        put(&mut names, Item::Backend(task));
    };
    member(5, "kv-1", BackendState::Starting);
    member(6, "kv-2", BackendState::Starting);
    member(7, "kv-2", BackendState::Active);
    check(&names, &[FRONT], "kv-1", &[5]);
    check(&names, &[FRONT], "kv-2", &[7]);
    check(&names, &[FRONT], "tasks.kv", &[7]);
}

#[test]
fn a_short_name_means_the_askers_own_stack_first() {
    let mut names = names();
    for (number, stack, vni) in [(5, "shop", BACK), (6, "test", FRONT), (7, "blog", FRONT)] {
        let mut task = backend(number, &format!("{stack}_api"), vni, 0);
        let own = task.names.as_mut().unwrap();
        own.stack = stack.into();
        own.service.push("api".into());
        put(&mut names, Item::Backend(task));
    }
    let check = |names: &Names, stack, name, expected: &[u8]| {
        let found = names.lookup(&[FRONT, BACK], stack, name).unwrap_or_default();
        let expected = expected.iter().map(|last| IpAddr::from([10, 1, 0, *last]));
        assert_eq!(found, expected.collect::<Vec<_>>(), "{name} in {stack}");
    };
    check(&names, "shop", "api", &[5]);
    check(&names, "test", "tasks.api", &[6]);
    check(&names, "test", "api.front", &[6]);
    check(&names, "shop", "test_api", &[6]);
    check(&names, "proxy", "api", &[6, 7]);
    let idle = RouteVirtualIp { number: 3, vni: BACK, name: "shop_api".into(), ..<_>::default() };
    put(&mut names, Item::VirtualIp(idle));
    remove(&mut names, 5);
    check(&names, "shop", "api", &[]);
}

#[test]
fn a_services_name_means_its_address_or_its_tasks() {
    let names = names();
    check(&names, &[FRONT], "web", &[200]);
    check(&names, &[FRONT], "WEB.", &[200]);
    check(&names, &[FRONT], "web-alias", &[200]);
    check(&names, &[FRONT], "tasks.web", &[1, 2]);
    check(&names, &[FRONT], "tasks.web-alias", &[1, 2]);
    check(&names, &[BACK], "web", &[3, 4]);
    check(&names, &[BACK, FRONT], "web", &[3, 4]);
    check(&names, &[BACK, FRONT], "web.front", &[200]);
    check(&names, &[FRONT], "web.back", &[]);
    check(&names, &[], "web", &[]);
}

#[test]
fn a_task_has_its_name_and_its_short_id() {
    let names = names();
    check(&names, &[FRONT], "web.1.task1id0123456789", &[1]);
    check(&names, &[FRONT], "task1id01234", &[1]);
    check(&names, &[BACK], "task3id01234.back", &[3]);
    check(&names, &[FRONT], "tasks.task1id01234", &[]);
    check(&names, &[FRONT], "task3id01234", &[]);
}

#[test]
fn names_come_and_go_with_the_tasks_that_take_new_connections() {
    let mut names = names();
    let mut leaving = backend(1, "web", FRONT, 9);
    leaving.set_state(BackendState::Draining);
    put(&mut names, Item::Backend(leaving));
    check(&names, &[FRONT], "tasks.web", &[2]);
    check(&names, &[FRONT], "web", &[200]);
    remove(&mut names, 2);
    check(&names, &[FRONT], "tasks.web", &[]);
    put(&mut names, Item::Backend(backend(2, "db", FRONT, 0)));
    check(&names, &[FRONT], "db", &[2]);
    check(&names, &[FRONT], "tasks.web", &[]);
    remove(&mut names, 3);
    remove(&mut names, 4);
    remove(&mut names, 2);
    assert!(names.by_name.is_empty() && names.backends.is_empty());
}

/// A service `STACK_api` without tasks, which has the alias `api`.
fn idle(number: u32, stack: &str) -> Item {
    Item::VirtualIp(RouteVirtualIp {
        number,
        vni: FRONT,
        address: format!("10.1.0.{number}"),
        name: format!("{stack}_api"),
        aliases: vec!["API".into()],
        stack: stack.into(),
        ..RouteVirtualIp::default()
    })
}

#[test]
fn a_service_has_its_names_for_as_long_as_it_has_a_virtual_ip() {
    let mut names = names();
    put(&mut names, idle(20, "shop"));
    for name in ["shop_api", "api", "api.front"] {
        check(&names, &[BACK, FRONT], name, &[20]);
        check(&names, &[BACK], name, &[]);
    }
    check(&names, &[FRONT], "tasks.api", &[]);
    names.change(&AssignmentChange { remove: true, item: Some(idle(20, "")) });
    check(&names, &[FRONT], "api", &[]);
    check(&names, &[FRONT], "shop_api", &[]);
}

#[test]
fn a_service_without_tasks_yields_its_name_except_in_its_own_stack() {
    let mut names = names();
    put(&mut names, idle(20, "shop"));
    put(&mut names, idle(21, "test"));
    let mut task = backend(5, "api", FRONT, 21);
    task.names.as_mut().unwrap().stack = "test".into();
    put(&mut names, Item::Backend(task));
    check(&names, &[FRONT], "api", &[21]);
    assert_eq!(names.lookup(&[FRONT], "shop", "api"), Some(vec![[10, 1, 0, 20].into()]));
    // Members that are named as their services find each other before they are healthy.
    let mut member = backend(6, "shop_api", FRONT, 20);
    member.names.as_mut().unwrap().hostname = "shop_api".into();
    member.set_state(BackendState::Starting);
    put(&mut names, Item::Backend(member));
    check(&names, &[FRONT], "shop_api", &[6]);
}

#[test]
fn an_address_leads_to_a_name_on_its_own_network() {
    let mut names = names();
    let reverse = |names: &Names, last: u8, networks: &[u32]| {
        names.reverse(networks, [10, 1, 0, last].into()).unwrap_or_default()
    };
    assert_eq!(reverse(&names, 1, &[FRONT]), "web.1.task1id0123456789.Front");
    assert_eq!(reverse(&names, 200, &[FRONT]), "web.Front");
    assert_eq!(reverse(&names, 1, &[BACK]), "");
    // Its number and address went on to others before the news of its end came.
    put(
        &mut names,
        Item::Backend(RouteBackend { address: "10.1.0.1".into(), ..backend(5, "db", FRONT, 0) }),
    );
    remove(&mut names, 1);
    assert_eq!(reverse(&names, 1, &[FRONT]), "db.5.task5id0123456789.Front");
}

#[test]
fn on_a_network_with_ipv6_each_address_has_one_that_ends_in_it() {
    let mut names = names();
    let subnet6 = "fd00:0:0:1::/64".to_owned();
    let network = RouteNetwork { vni: BACK, name: "back".into(), subnet6, ..<_>::default() };
    put(&mut names, Item::Network(network));
    for number in [3, 4] {
        let address6 = format!("fd00:0:0:1::10.1.0.{number}");
        let with = RouteBackend { address6, ..backend(number, "web", BACK, 0) };
        put(&mut names, Item::Backend(with));
    }
    let addresses = |text: &str| text.split(' ').map(|it| it.parse().unwrap()).collect();
    let all = "10.1.0.3 10.1.0.4 fd00:0:0:1::10.1.0.3 fd00:0:0:1::10.1.0.4";
    assert_eq!(names.lookup(&[BACK], "", "web"), Some(addresses(all)));
    assert_eq!(names.lookup(&[FRONT], "", "web"), Some(addresses("10.1.0.200")));
    let reverse = |text: &str| names.reverse(&[FRONT, BACK], text.parse().unwrap());
    let name = "web.3.task3id0123456789.back";
    assert_eq!(reverse("fd00:0:0:1::10.1.0.3").as_deref(), Some(name));
    assert_eq!(reverse("fd00:0:0:2::10.1.0.3"), None);
    // The other one's host has no IPv6.
    put(&mut names, Item::Backend(backend(4, "web", BACK, 0)));
    let but_one = "10.1.0.3 10.1.0.4 fd00:0:0:1::10.1.0.3";
    assert_eq!(names.lookup(&[BACK], "", "web"), Some(addresses(but_one)));
    // Of a service without a task, nobody knows yet.
    let (name, address) = ("idle".to_owned(), "10.1.0.201".to_owned());
    let idle = RouteVirtualIp { number: 77, vni: BACK, name, address, ..<_>::default() };
    put(&mut names, Item::VirtualIp(idle));
    assert_eq!(names.lookup(&[BACK], "", "idle"), Some(addresses("10.1.0.201")));
}

#[test]
fn who_is_on_internal_networks_alone_hears_nothing_of_the_outside() {
    let names = names();
    assert!(names.has_egress(&[FRONT, BACK]));
    assert!(!names.has_egress(&[BACK]));
    assert!(names.covers(&[FRONT, BACK]) && !Names::default().covers(&[FRONT]));
}
