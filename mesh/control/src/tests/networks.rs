//! Overlay networks: subnets and numbers, which tasks are on them, and what every node is told.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_api::assignment_change::Item;
use shoal_api::{
    AttachRequest, AttachWrite, BackendState, CreateNetworkRequest, CreateServiceRequest,
    EndpointMode, FailureAction, NetworkAttachmentConfig, NetworkSpec, NodeDescription,
    RemoveNetworkRequest, ServiceSpec, SessionRequest, Task, TaskSpec, TaskState, UpdateConfig,
    write,
};

use super::{Bed, session, spec};
use crate::writes::networks::local_subnet6;
use crate::{Input, Refusal, RefusalKind, WriteAnswer};

pub(super) fn network(name: &str) -> NetworkSpec {
    NetworkSpec { name: name.into(), ..NetworkSpec::default() }
}

pub(super) fn creation(spec: NetworkSpec) -> write::Write {
    write::Write::CreateNetwork(CreateNetworkRequest { spec: Some(spec) })
}

fn removal(name: &str) -> write::Write {
    write::Write::RemoveNetwork(RemoveNetworkRequest { network_id: name.into() })
}

/// A service of so many tasks on these networks.
pub(super) fn on(name: &str, replicas: u64, networks: &[&str]) -> ServiceSpec {
    let mut spec = spec(name, replicas, &[]);
    spec.task.as_mut().unwrap().networks = networks
        .iter()
        .map(|target| NetworkAttachmentConfig { target: (*target).into(), ..Default::default() })
        .collect();
    spec
}

fn with(networks: &[&str]) -> Bed {
    let mut bed = Bed::new(2);
    for name in networks {
        bed.write(creation(network(name))).unwrap();
    }
    bed
}

fn subnets(bed: &Bed) -> Vec<String> {
    let mut networks: Vec<_> = bed.store.networks().collect();
    networks.sort_by_key(|network| network.vni);
    networks.iter().map(|network| network.subnet.clone()).collect()
}

#[test]
fn a_network_gets_the_next_free_subnet_and_a_number() {
    let mut bed = with(&["a", "b", "c"]);
    assert_eq!(subnets(&bed), ["10.0.0.0/24", "10.0.1.0/24", "10.0.2.0/24", "10.0.3.0/24"]);
    bed.write(removal("b")).unwrap();
    let wide = NetworkSpec { subnet: "10.0.4.0/22".into(), ..network("wide") };
    bed.write(creation(wide)).unwrap();
    bed.write(creation(network("d"))).unwrap();
    bed.write(creation(network("e"))).unwrap();
    let vni = |name: &str| bed.store.network_named(name).unwrap().vni;
    assert_eq!([vni("a"), vni("c"), vni("wide"), vni("d")], [4096, 4098, 4099, 4100]);
    let subnet = |name: &str| bed.store.network_named(name).unwrap().subnet.clone();
    assert_eq!((subnet("d").as_str(), subnet("e").as_str()), ("10.0.2.0/24", "10.0.8.0/24"));
}

#[test]
fn a_network_keeps_clear_of_every_hosts_own_subnets() {
    let mut bed = with(&[]);
    let subnets_there = vec!["10.0.1.0/24".to_owned()];
    let description = Some(NodeDescription { subnets: subnets_there, ..<_>::default() });
    let request = SessionRequest { node_id: "n2".into(), description, ..<_>::default() };
    bed.step(vec![Input::SessionOpened { session_id: "s".into(), caller: "n2".into(), request }]);
    bed.write(creation(network("a"))).unwrap();
    assert_eq!(subnets(&bed), ["10.0.0.0/24", "10.16.0.0/24"]);
}

#[test]
fn with_ipv6_everyone_has_an_address_that_ends_in_the_ipv4_one() {
    let mut bed = with(&["plain"]);
    let subnet6 = "fd00:1::/64".to_owned();
    let given = NetworkSpec { ipv6: true, subnet6, ..network("given") };
    bed.write(creation(given)).unwrap();
    for name in ["a", "b"] {
        bed.write(creation(NetworkSpec { ipv6: true, ..network(name) })).unwrap();
    }
    let of = |name: &str| bed.store.network_named(name).unwrap().cidr6();
    assert_eq!((of("plain"), of("given")), (None, "fd00:1::/64".parse().ok()));
    let own: BTreeSet<_> = ["a", "b", "ingress"].into_iter().filter_map(of).collect();
    assert_eq!(own.len(), 3, "each has its own: {own:?}");
    for subnet in own {
        assert_eq!((subnet.prefix(), subnet.ip().octets()[0]), (64, 0xfd), "{subnet}");
    }
    bed.create(on("db", 1, &["given", "plain"])).unwrap();
    let attachments = bed.live("db").remove(0).attachments;
    let [given, plain] = attachments.as_slice() else { panic!("{attachments:?}") };
    assert_eq!(given.address, "10.0.2.3/24");
    assert_eq!((given.address6.as_str(), plain.address6.as_str()), ("fd00:1::a00:203/64", ""));
}

#[test]
fn an_ingress_network_has_ipv6_whoever_makes_it() {
    let mut bed = with(&[]);
    bed.write(removal("ingress")).unwrap();
    bed.write(creation(NetworkSpec { ingress: true, ..network("mesh") })).unwrap();
    assert!(bed.store.ingress_network().unwrap().cidr6().is_some());
    bed.create(spec("web", 1, &[(8080, 80)])).unwrap();
    bed.run_all("web");
    let own = bed.live("web").remove(0).attachments.remove(0).address6;
    let told = bed.sent.iter().flat_map(|(_, message)| &message.changes);
    let mut told = told.filter_map(|change| match &change.item {
        Some(Item::Backend(backend)) => Some(&backend.address6),
        _ => None,
    });
    let told = told.next_back().expect("the task runs");
    assert!(told.contains(':') && own.starts_with(&format!("{told}/")), "{told} of {own}");
}

#[test]
fn nobody_is_led_by_ipv6_to_a_task_whose_host_has_none() {
    let mut bed = with(&[]);
    bed.create(spec("web", 1, &[(8080, 80)])).unwrap();
    bed.run_all("web");
    let node_id = bed.live("web").remove(0).node_id;
    let mut told = |no_ipv6| {
        bed.sent.clear();
        let description = Some(NodeDescription { no_ipv6, ..NodeDescription::default() });
        let request = SessionRequest { node_id: node_id.clone(), description, ..<_>::default() };
        let (session_id, caller) = (session(&node_id), node_id.as_str().into());
        bed.step(vec![Input::SessionOpened { session_id, caller, request }]);
        let told = bed.sent.iter().flat_map(|(_, message)| &message.changes);
        let mut told = told.filter_map(|change| match &change.item {
            Some(Item::Backend(backend)) => Some(!backend.address6.is_empty()),
            _ => None,
        });
        told.next_back()
    };
    assert_eq!(told(true), Some(false));
    assert_eq!(told(false), Some(true));
}

#[test]
fn no_two_networks_choose_the_same_ipv6_subnet() {
    let mut bed = with(&[]);
    let first = local_subnet6(&bed.store, "id");
    let subnet6 = first.to_string();
    bed.write(creation(NetworkSpec { ipv6: true, subnet6, ..network("a") })).unwrap();
    let second = local_subnet6(&bed.store, "id");
    assert_ne!(second, first);
}

#[test]
fn the_ipv6_gateway_goes_with_the_ipv4_one() {
    let mut bed = with(&[]);
    let spec = |gateway6: &str| NetworkSpec {
        gateway: "10.1.0.9".into(),
        subnet: "10.1.0.0/24".into(),
        ipv6: true,
        subnet6: "fd00:1::/64".into(),
        gateway6: gateway6.into(),
        ..network("back")
    };
    let text = "ipam configuration: invalid gateway fd00:1::1: on this network it is derived from \
                10.1.0.9 and must be fd00:1::a01:9";
    bed.check_refused(creation(spec("fd00:1::1")), RefusalKind::InvalidArgument, text);
    bed.write(creation(spec("fd00:1::10.1.0.9"))).unwrap();
    let network = bed.store.network_named("back").unwrap();
    assert_eq!(network.gateway6(), "fd00:1::a01:9".parse().ok());
}

#[test]
fn what_cannot_be_a_network_is_refused_in_dockers_words() {
    let mut bed = with(&["back"]);
    let exists = RefusalKind::AlreadyExists;
    bed.check_refused(creation(network("back")), exists, "network with name back already exists");
    let id = bed.store.ingress_network().unwrap().id.clone();
    let second = NetworkSpec { ingress: true, ..network("mesh") };
    let text = format!("ingress network ({id}) is already present");
    bed.check_refused(creation(second), exists, &text);
    let text = "network nosuch not found";
    bed.check_refused(removal("nosuch"), RefusalKind::NotFound, text);
}

#[test]
fn a_network_in_use_stays() {
    let mut bed = with(&["back"]);
    bed.create(on("db", 1, &["back"])).unwrap();
    bed.run_all("db");
    let invalid = RefusalKind::InvalidArgument;
    bed.check_refused(removal("back"), invalid, "network back is in use by service db");
    bed.remove("db").unwrap();
    let task = bed.all("db").remove(0);
    let text = format!("network back is in use by task {}", task.id);
    bed.check_refused(removal("back"), invalid, &text);
    bed.report(&task, TaskState::Shutdown);
    assert_eq!(bed.write(removal("back")), Ok(WriteAnswer::Removed));
    bed.create(spec("web", 1, &[(8080, 80)])).unwrap();
    let text = "ingress network cannot be removed because service web depends on it";
    bed.check_refused(removal("ingress"), invalid, text);
}

#[test]
fn tasks_and_services_have_an_address_on_each_of_their_networks() {
    let mut bed = with(&["front", "back"]);
    let mut web = on("web", 2, &["front", "back"]);
    web.endpoint = spec("web", 2, &[(8080, 80)]).endpoint;
    bed.create(web).unwrap();
    let service = bed.service("web");
    let own = service.virtual_ips.iter().map(|it| (it.address.as_str(), it.number));
    assert_eq!(own.collect::<Vec<_>>(), [("10.0.1.2/24", 1), ("10.0.2.2/24", 2)]);
    let tasks = bed.live("web");
    let addresses = |at: usize| {
        let attachments = tasks[at].attachments.iter();
        attachments.map(|it| (it.address.clone(), it.vni)).collect::<Vec<_>>()
    };
    let expected = |addresses: [&str; 3]| {
        let vnis = [0, 4096, 4097];
        addresses.iter().map(|&it| it.to_owned()).zip(vnis).collect::<Vec<_>>()
    };
    assert_eq!(addresses(0), expected(["10.0.0.2/24", "10.0.1.3/24", "10.0.2.3/24"]));
    assert_eq!(addresses(1), expected(["10.0.0.3/24", "10.0.1.4/24", "10.0.2.4/24"]));
    assert_eq!(tasks[0].attachments[1].mac, "06:00:10:00:00:02");
}

#[test]
fn a_service_keeps_its_addresses_and_its_tasks_are_replaced_for_another_network() {
    let mut bed = with(&["front", "back"]);
    bed.create(on("db", 1, &["front"])).unwrap();
    bed.run_all("db");
    let before = bed.service("db");
    bed.update("db", |spec| spec.task = on("db", 1, &["front", "back"]).task).unwrap();
    let after = bed.service("db");
    assert_eq!(after.virtual_ips[0], before.virtual_ips[0]);
    assert_eq!((after.virtual_ips.len(), after.spec_version), (2, before.spec_version + 1));
    bed.update("db", |spec| spec.endpoint.as_mut().unwrap().set_mode(EndpointMode::Dnsrr)).unwrap();
    assert_eq!(bed.service("db").virtual_ips, []);
}

#[test]
fn a_rollback_by_itself_brings_the_networks_back() {
    let mut bed = with(&["front", "back"]);
    let config = UpdateConfig {
        failure_action: FailureAction::Rollback.into(),
        parallelism: Some(0),
        ..UpdateConfig::default()
    };
    bed.create(ServiceSpec { update: Some(config), ..on("db", 1, &["front"]) }).unwrap();
    bed.run_all("db");
    let own = |bed: &Bed| {
        let name = |id: &String| bed.store.network(id).unwrap().name().to_owned();
        bed.service("db").virtual_ips.iter().map(|it| name(&it.network_id)).collect::<Vec<_>>()
    };
    let fail = |bed: &mut Bed| {
        let old = bed.all("db").into_iter().find(|task| task.desired_state() > TaskState::Complete);
        bed.report(&old.unwrap(), TaskState::Shutdown);
        let new = bed.live("db").remove(0);
        bed.report(&new, TaskState::Failed);
    };
    bed.update("db", |spec| spec.task = on("db", 1, &["back"]).task).unwrap();
    assert_eq!(own(&bed), ["back"]);
    fail(&mut bed);
    assert_eq!(own(&bed), ["front"]);
    assert_eq!(bed.service("db").spec.unwrap().networks()[0].target, "front");
}

#[test]
fn ended_tasks_leave_room_for_new_services() {
    let mut bed = with(&[]);
    let small = NetworkSpec { subnet: "10.9.0.0/28".into(), ..network("small") };
    bed.write(creation(small)).unwrap();
    bed.create(on("db", 2, &["small"])).unwrap();
    for _ in 0..12 {
        bed.run_all("db");
        let task = bed.live("db").remove(0);
        bed.report(&task, TaskState::Failed);
        bed.pass(Duration::from_secs(6));
    }
    bed.create(on("web", 1, &["small"])).expect("most addresses are those of ended tasks");
}

#[test]
fn a_task_has_an_address_that_all_know_before_it_starts() {
    let mut bed = with(&["back"]);
    bed.create(on("db", 1, &["back"])).unwrap();
    let changes = bed.sent.iter().flat_map(|(_, message)| &message.changes);
    let states: Vec<_> = changes
        .filter_map(|change| match &change.item {
            Some(Item::Backend(backend)) => Some(backend.state()),
            _ => None,
        })
        .collect();
    assert!(!states.is_empty() && states.iter().all(|it| *it == BackendState::Starting));
}

#[test]
fn a_service_is_on_networks_that_are_there_and_can_be_told_apart() {
    let mut bed = with(&["back"]);
    let check = |bed: &mut Bed, networks: &[&str], kind, text: &str| {
        let request = CreateServiceRequest { spec: Some(on("web", 1, networks)) };
        bed.check_refused(write::Write::CreateService(request), kind, text);
    };
    check(&mut bed, &["nosuch"], RefusalKind::NotFound, "network nosuch not found");
    let text = "Service cannot be explicitly attached to the ingress network \"ingress\"";
    check(&mut bed, &["ingress"], RefusalKind::InvalidArgument, text);
    let id = bed.store.network_named("back").unwrap().id.clone();
    let text = format!("network {id} is specified more than once");
    check(&mut bed, &["back", &id], RefusalKind::InvalidArgument, &text);
    let same = NetworkSpec { subnet: "10.0.1.0/24".into(), ..network("same") };
    bed.write(creation(same)).expect("another network may have the subnet");
    let text = "networks same and back have overlapping subnets: a service can be on only one of \
         them";
    check(&mut bed, &["back", "same"], RefusalKind::InvalidArgument, text);
}

#[test]
fn a_full_network_holds_up_its_own_tasks_only() {
    let mut bed = with(&["back"]);
    // Six addresses. The gateway has one, the spec reserves one for a NAS, and the service has one.
    let aux_addresses = [("nas".to_owned(), "10.9.0.5".to_owned())].into();
    let small = NetworkSpec { subnet: "10.9.0.0/29".into(), aux_addresses, ..network("small") };
    bed.write(creation(small)).unwrap();
    bed.create(on("db", 4, &["small"])).unwrap();
    bed.create(on("web", 9, &["back"])).unwrap();
    let waiting: Vec<_> =
        bed.live("db").into_iter().filter(|task| task.state() == TaskState::New).collect();
    assert_eq!(waiting.len(), 1);
    let err = "no address is free in network small (10.9.0.0/29): 4 of 4 in use";
    assert_eq!(waiting[0].status.as_ref().unwrap().err, err);
    assert!(bed.live("web").iter().all(|task| task.state() == TaskState::Assigned));
    let refused = bed.create(on("late", 0, &["small"])).unwrap_err();
    assert_eq!(
        refused,
        Refusal::NoAddressFree { name: "small".into(), subnet: "10.9.0.0/29".into() }
    );
    let index = bed.store.index();
    bed.step(Vec::new());
    assert_eq!(bed.store.index(), index, "a task that waits costs no batch");
}

#[test]
fn every_node_is_told_of_networks_addresses_and_names() {
    let mut bed = with(&["back"]);
    let mut db = on("db", 1, &["back"]);
    db.task.as_mut().unwrap().networks[0].aliases = vec!["postgres".into()];
    bed.create(db).unwrap();
    bed.sent.clear();
    bed.run_all("db");
    let items = |bed: &Bed| -> Vec<Item> {
        let ours = bed.sent.iter().filter(|(session, _)| session.ends_with("n2"));
        let changes = ours.flat_map(|(_, message)| message.changes.clone());
        changes.filter_map(|change| change.item).collect()
    };
    let backends = items(&bed).into_iter().filter_map(|item| match item {
        Item::Backend(backend) => Some(backend),
        _ => None,
    });
    let backend = backends.last().expect("the task runs");
    let virtual_ip = bed.service("db").virtual_ips[0].clone();
    assert_eq!((backend.vni, backend.service), (4096, virtual_ip.number));
    let names = backend.names.unwrap();
    assert_eq!(names.service, ["db", "postgres"]);
    assert_eq!(names.task, format!("db.1.{}", backend.task_id));

    bed.sent.clear();
    bed.open("n2");
    let all = items(&bed);
    let has = |wanted: fn(&Item) -> bool| all.iter().any(wanted);
    assert!(has(|item| matches!(item, Item::Network(it) if it.name == "back" && it.vni == 4096)));
    assert!(has(|item| matches!(item, Item::VirtualIp(it) if it.address == "10.0.1.2")));
    bed.remove("db").unwrap();
    let task = bed.all("db").remove(0);
    bed.report(&task, TaskState::Shutdown);
    bed.pass(Duration::from_secs(1));
    bed.sent.clear();
    bed.open("n2");
    assert!(!items(&bed).iter().any(|it| matches!(it, Item::VirtualIp(_) | Item::Backend(_))));
}

#[test]
fn every_node_knows_the_names_of_a_service_without_a_virtual_ip_or_tasks() {
    let mut bed = with(&["back", "other"]);
    let mut db = on("DB", 0, &["back"]);
    db.task.as_mut().unwrap().networks[0].aliases = vec!["postgres".into()];
    db.endpoint.get_or_insert_default().set_mode(EndpointMode::Dnsrr);
    let changed = |bed: &mut Bed| {
        let sent = std::mem::take(&mut bed.sent).into_iter().filter(|(to, _)| to.ends_with("n2"));
        let items = sent.flat_map(|(_, message)| message.changes).filter_map(|it| it.item);
        Vec::from_iter(items.filter_map(|item| match item {
            Item::Network(it) => Some(format!("{}: {}", it.name, it.dnsrr_names.join(" "))),
            _ => None,
        }))
    };
    bed.sent.clear();
    bed.create(db).unwrap();
    assert_eq!(changed(&mut bed), ["back: db postgres"]);
    bed.remove("DB").unwrap();
    assert_eq!(changed(&mut bed), ["back: "]);
}

/// A node wants a container on networks.
fn attach(bed: &mut Bed, node: &str, networks: &[&str]) -> Result<String, Refusal> {
    connect(bed, node, "", networks)
}

/// The same for a container that has a task.
fn connect(bed: &mut Bed, node: &str, task: &str, networks: &[&str]) -> Result<String, Refusal> {
    let spec = TaskSpec {
        attached_container: "c0ffee".into(),
        networks: on("x", 1, networks).networks().to_vec(),
        ..TaskSpec::default()
    };
    let request =
        Some(AttachRequest { name: "shell".into(), spec: Some(spec.into()), task_id: task.into() });
    match bed.write(write::Write::Attach(AttachWrite { node_id: node.into(), request }))? {
        WriteAnswer::Task(id) => Ok(id),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_container_of_a_user_has_a_task_while_it_runs() {
    let mut bed = with(&["closed"]);
    bed.write(creation(NetworkSpec { attachable: true, ..network("open") })).unwrap();
    let id = attach(&mut bed, "n2", &["open"]).unwrap();
    let task = Task::clone(bed.store.task(&id).unwrap());
    assert_eq!((task.state(), task.node_id.as_str()), (TaskState::Assigned, "n2"));
    assert_eq!((task.attachments.len(), task.name().as_str()), (1, "shell"));

    bed.report(&task, TaskState::Running);
    let told = bed.sent.iter().flat_map(|(_, message)| &message.changes);
    let mut told = told.filter_map(|change| match &change.item {
        Some(Item::Backend(backend)) if backend.task_id == id => Some(backend),
        _ => None,
    });
    let backend = told.next_back().expect("all nodes know the way");
    assert_eq!(backend.state(), BackendState::Active);
    assert_eq!(backend.names.as_ref().unwrap().service, ["shell"]);

    let refused = bed.write(removal("open")).unwrap_err().to_string();
    assert_eq!(refused, format!("network open is in use by task {id}"));
    bed.report(&task, TaskState::Complete);
    bed.pass(Duration::from_secs(2));
    assert!(bed.store.task(&id).is_none(), "nothing is left of it");
    bed.write(removal("open")).unwrap();

    let refused = attach(&mut bed, "n2", &["closed"]).unwrap_err();
    assert_eq!(refused.to_string(), "network closed not manually attachable");
    assert!(attach(&mut bed, "n2", &["ingress"]).is_err());
    assert!(attach(&mut bed, "n2", &["host"]).is_err());
    assert!(attach(&mut bed, "n9", &["closed"]).is_err());
}

#[test]
fn a_container_is_refused_by_a_full_network_until_a_task_there_ends() {
    let mut bed = with(&[]);
    bed.write(creation(NetworkSpec { attachable: true, ..network("open") })).unwrap();
    let small = NetworkSpec { attachable: true, subnet: "10.9.0.0/29".into(), ..network("small") };
    bed.write(creation(small)).unwrap();
    let ids: Vec<_> = (0..5).map(|_| attach(&mut bed, "n2", &["small"]).unwrap()).collect();
    let other = attach(&mut bed, "n2", &["open"]).unwrap();
    let full = "no address is free in network small (10.9.0.0/29) for the container";
    for task in ["", &other] {
        let refused = connect(&mut bed, "n2", task, &["open", "small"]).unwrap_err();
        assert_eq!(refused.to_string(), full);
    }
    connect(&mut bed, "n2", &ids[0], &["small", "open"]).expect("it keeps its address");
    let task = Task::clone(bed.store.task(&ids[1]).unwrap());
    bed.report(&task, TaskState::Complete);
    let next = attach(&mut bed, "n2", &["small"]).expect("an address is about to be free");
    let refused = attach(&mut bed, "n2", &["small"]).expect_err("another container waits for it");
    assert_eq!(refused.to_string(), full);
    bed.pass(Duration::from_secs(2));
    assert_eq!(bed.store.task(&next).unwrap().attachments[0].address, task.attachments[0].address);
}

#[test]
fn a_running_container_changes_its_networks_and_keeps_its_other_addresses() {
    let mut bed = with(&[]);
    for name in ["one", "two", "three"] {
        bed.write(creation(NetworkSpec { attachable: true, ..network(name) })).unwrap();
    }
    let id = attach(&mut bed, "n2", &["one"]).unwrap();
    let task = Task::clone(bed.store.task(&id).unwrap());
    bed.report(&task, TaskState::Running);
    let mut check = |networks: &[&str], expected: &[(&str, u32)]| {
        bed.sent.clear();
        connect(&mut bed, "n2", &id, networks).unwrap();
        let changes = bed.sent.iter().flat_map(|(_, message)| &message.changes);
        let mut told = changes.filter_map(|change| match &change.item {
            Some(Item::Task(task)) => Some(&task.attachments),
            _ => None,
        });
        let told = told.next_back().expect("its node is told");
        let held: Vec<_> = told.iter().map(|it| (it.address.as_str(), it.ordinal)).collect();
        assert_eq!(held, expected, "{networks:?}");
    };
    check(&["one", "two"], &[("10.0.1.2/24", 0), ("10.0.2.2/24", 1)]);
    check(&["two"], &[("10.0.2.2/24", 1)]);
    check(&["two", "three"], &[("10.0.2.2/24", 1), ("10.0.3.2/24", 0)]);
    bed.write(removal("one")).unwrap();
    assert!(bed.write(removal("three")).is_err());

    let two = bed.store.network_named("two").unwrap().cidr().unwrap().to_string();
    bed.write(creation(NetworkSpec { attachable: true, subnet: two, ..network("same") })).unwrap();
    let refused = connect(&mut bed, "n2", &id, &["two", "same"]).unwrap_err();
    assert!(matches!(refused, Refusal::SubnetsOverlap { .. }), "{refused}");

    let missing = Refusal::NotFound { what: "task", id: id.clone() };
    assert_eq!(connect(&mut bed, "n1", &id, &["two"]).unwrap_err(), missing, "another node's");
    bed.report(&task, TaskState::Complete);
    assert_eq!(connect(&mut bed, "n2", &id, &["two"]).unwrap_err(), missing, "it has ended");
}

#[test]
fn the_network_bridge_needs_no_address_and_goes_with_others() {
    let mut bed = Bed::upgraded(2);
    bed.write(creation(network("back"))).unwrap();
    for (name, networks) in [("alone", &["bridge"][..]), ("both", &["bridge", "back"])] {
        bed.create(on(name, 1, networks)).unwrap();
        let task = bed.live(name).remove(0);
        assert_eq!(
            (task.state(), task.attachments.len()),
            (TaskState::Assigned, networks.len() - 1)
        );
        assert_eq!(bed.service(name).virtual_ips.len(), networks.len() - 1);
    }
}
