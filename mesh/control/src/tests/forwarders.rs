//! External backends and their forwarders.

use std::time::Duration;

use shoal_api::{NodeAvailability, ServiceSpec, Task, TaskState, external};

use super::{Bed, spec};
use crate::control::Input;
use crate::service_status::service_statuses;

fn set(spec: &mut ServiceSpec, backends: &str) {
    spec.edit_balancing(|it| it.backends = external::list(backends).unwrap());
}

fn bed(nodes: u32, replicas: u64) -> Bed {
    let (mut bed, mut web) = (Bed::upgraded(nodes), spec("web", replicas, &[(8080, 80)]));
    set(&mut web, "192.0.2.5 192.0.2.6");
    web.task.as_mut().unwrap().placement.get_or_insert_default().max_replicas = 1;
    bed.create(web).unwrap();
    bed.run_all("web");
    bed
}

fn forwarders(bed: &Bed) -> Vec<Task> {
    bed.live("web").into_iter().filter(Task::is_forwarder).collect()
}

#[test]
fn forwarders_are_no_replicas_and_outlast_updates_of_the_tasks() {
    let mut bed = bed(3, 3);
    let status = &service_statuses(&bed.store, [&bed.service("web")])[0];
    assert_eq!((status.running_tasks, status.backends.unwrap().ready), (3, 2));
    let before = forwarders(&bed);
    assert_eq!(before.len(), 6);
    bed.update("web", |spec| spec.task.as_mut().unwrap().force_update = 1).unwrap();
    bed.update("web", |spec| spec.replicas = 0).unwrap();
    assert_eq!(forwarders(&bed), before);
}

#[test]
fn a_large_cluster_has_them_on_sixteen_nodes_and_replaces_a_drained_one() {
    let mut bed = bed(20, 0);
    let before = forwarders(&bed);
    assert_eq!(before.len(), 32);
    bed.update_node(&before[0].node_id, |it| it.set_availability(NodeAvailability::Drain));
    let after = forwarders(&bed);
    assert_eq!((after.len(), after.iter().filter(|it| before.contains(it)).count()), (32, 30));
}

#[test]
fn a_weight_replaces_none_and_another_check_waits_for_the_successor() {
    let mut bed = bed(1, 0);
    bed.update("web", |spec| set(spec, "192.0.2.5,weight=0 192.0.2.6,weight=7")).unwrap();
    let drained = forwarders(&bed).into_iter().filter(|it| it.traffic() == Some("drained"));
    assert_eq!(Vec::from_iter(drained.map(|it| it.name())), ["web.192.0.2.5"]);
    assert_eq!(bed.all("web").len(), 2);
    bed.update("web", |spec| spec.edit_readiness(|it| it.probe = "http:80/".into())).unwrap();
    assert_eq!(forwarders(&bed).len(), 4);
    bed.run_all("web");
    let probes = forwarders(&bed).into_iter().map(|it| it.readiness().unwrap().probe.clone());
    assert_eq!(Vec::from_iter(probes), ["http:80/"; 2]);
}

#[test]
fn a_removed_backend_drains_until_its_service_is_removed_and_leaves_nothing() {
    let mut bed = bed(1, 0);
    let graces = |bed: &Bed| {
        let ending =
            bed.all("web").into_iter().filter(|it| it.desired_state() > TaskState::Running);
        Vec::from_iter(ending.map(|it| it.spec.unwrap().stop_grace_period().as_secs()))
    };
    bed.update("web", |spec| set(spec, "192.0.2.6")).unwrap();
    assert_eq!(graces(&bed), [300]);
    bed.update("web", |spec| spec.edit_readiness(|it| it.probe = "http:80/".into())).unwrap();
    bed.run_all("web");
    assert_eq!(graces(&bed).into_iter().max(), Some(86_400), "it is only replaced");
    bed.update("web", |spec| set(spec, "192.0.2.7")).unwrap();
    assert_eq!(graces(&bed), [300; 2], "the last ready one waits for another");
    bed.run_all("web");
    assert_eq!(graces(&bed), [300; 3]);
    bed.remove("web").unwrap();
    assert_eq!(graces(&bed), [0; 4]);
    for task in bed.all("web") {
        bed.report(&task, TaskState::Shutdown);
    }
    bed.pass(Duration::from_secs(61));
    assert_eq!((bed.store.task_count(), bed.store.services().count()), (0, 0));
}

#[test]
fn a_node_that_fails_its_forwarders_gets_new_ones_only_after_a_delay() {
    let mut bed = bed(1, 0);
    let running = |bed: &Bed| forwarders(bed).iter().filter(|it| !it.state().is_terminal()).count();
    bed.report(&forwarders(&bed)[0], TaskState::Failed);
    assert_eq!(running(&bed), 1);
    bed.pass(Duration::from_secs(6));
    assert_eq!(running(&bed), 2);
}

#[test]
fn the_clusters_own_ports_are_refused_as_backends() {
    let mut bed = bed(1, 0);
    let node = bed.node("n1");
    let mut at =
        |port| bed.update("web", |spec| set(spec, &format!("{}:{port}", node.data_path_addr)));
    for (port, what) in
        [(node.manager_port().unwrap(), "manager"), (4789, "data path"), (8080, "published")]
    {
        let refusal = at(port).unwrap_err().to_string();
        assert!(refusal.contains(what), "{refusal}");
    }
    at(8081).unwrap();
}

#[test]
fn a_constraint_that_no_node_meets_stops_no_forwarder() {
    let mut bed = bed(2, 0);
    let before = forwarders(&bed);
    bed.update("web", |spec| {
        spec.task
            .as_mut()
            .unwrap()
            .placement
            .get_or_insert_default()
            .constraints
            .push("node.labels.a==b".into());
    })
    .unwrap();
    assert_eq!(forwarders(&bed), before);
}

#[test]
fn a_name_has_forwarders_for_its_usable_addresses_and_keeps_them_while_dns_fails() {
    let mut bed = bed(1, 0);
    bed.update("web", |spec| set(spec, "db.example.com")).unwrap();
    let mut resolve = |lookup: Result<&[&str], &str>| {
        let ips = |ips: &[&str]| ips.iter().map(|ip| ip.parse().unwrap()).collect();
        let (service_id, name) = (bed.service("web").id, "db.example.com".to_owned());
        let lookup = lookup.map(ips).map_err(str::to_owned);
        bed.step(vec![Input::Resolved { service_id, name, lookup }]);
        bed.run_all("web");
        let mut names = Vec::from_iter(forwarders(&bed).iter().map(Task::name));
        names.sort();
        (names.join(" "), Vec::from_iter(bed.service("web").name_problems()).concat())
    };
    // The former backends serve until another is ready.
    let (names, problem) = resolve(Err("no such name"));
    assert_eq!((&*names, problem.contains("no such name")), ("web.192.0.2.5 web.192.0.2.6", true));
    let found = resolve(Ok(&["192.0.2.8", "2001:db8::7", "192.0.2.7"]));
    assert_eq!(found, ("web.192.0.2.7 web.192.0.2.8".into(), String::new()));
    assert_eq!(resolve(Err("timeout")).0, found.0);
    for (ip, cause) in [("127.0.0.1", "loopback"), ("100.100.100.200", "metadata")] {
        let (names, problem) = resolve(Ok(&[ip, "192.0.2.8"]));
        assert_eq!((&*names, problem.contains(cause)), ("web.192.0.2.8", true), "{problem}");
    }
    assert_eq!(resolve(Ok(&["2001:db8::7"])).0, "web.2001:db8::7");
    bed.update("web", |spec| set(spec, "192.0.2.5")).unwrap();
    assert!(bed.service("web").resolved_names.is_empty());
}

#[test]
fn a_replaced_primary_serves_until_its_successor_is_checked_although_a_standby_is_ready() {
    let mut bed = bed(1, 0);
    bed.update("web", |spec| set(spec, "192.0.2.7 192.0.2.6,standby")).unwrap();
    assert_eq!(forwarders(&bed).len(), 3);
    bed.run_all("web");
    assert_eq!(forwarders(&bed).len(), 2);
}

#[test]
fn a_names_addresses_get_only_the_free_places_and_no_port_of_the_cluster() {
    let mut bed = bed(1, 0);
    bed.update("web", |spec| set(spec, "192.0.2.5 many.example.com:81")).unwrap();
    let resolve = |bed: &mut Bed, ips| {
        let (service_id, name) = (bed.service("web").id, "many.example.com".to_owned());
        bed.step(vec![Input::Resolved { service_id, name, lookup: Ok(ips) }]);
    };
    let found = |bed: &Bed| {
        let service = bed.service("web");
        (service.servers().len(), Vec::from_iter(service.name_problems()).concat())
    };
    resolve(&mut bed, (1..=70).map(|host| [192, 0, 1, host].into()).collect());
    let (count, problem) = found(&bed);
    assert_eq!((count, problem.contains("192.0.1.64 is left out")), (64, true), "{problem}");
    let node = bed.store.nodes().next().unwrap().data_path_addr.parse().unwrap();
    resolve(&mut bed, vec![node]);
    assert_eq!(found(&bed), (2, String::new()));
    bed.update("web", |spec| set(spec, "192.0.2.5 many.example.com:8080")).unwrap();
    let (count, problem) = found(&bed);
    assert_eq!((count, problem.contains("a published port")), (1, true), "{problem}");
}
