//! Options that older nodes do not know, and the health port.

use std::time::Duration;

use shoal_api::{
    FailureAction, NodeDescription, NodeRole, NodeState, ServiceSpec, Snapshot, TaskState,
    UpdateClusterRequest, UpdateClusterWrite, UpdateDenyListRequest, UpdateServiceRequest,
    UpdateState, assignment_change::Item, write::Write,
};

use super::update::{of, status, stop_all, with_action};
use super::{Bed, node_request, spec};
use crate::{Refusal, Store};

fn join(bed: &mut Bed, node: &str, role: NodeRole, feature_level: u32) -> Result<(), Refusal> {
    let mut join = node_request(node, role);
    join.description = Some(NodeDescription { feature_level, ..NodeDescription::default() });
    bed.write(Write::Join(join)).map(drop)
}

fn read_only(replicas: u64) -> ServiceSpec {
    let labels = [("shoal.api".into(), "read-only".into())].into();
    ServiceSpec { labels, ..spec("web", replicas, &[]) }
}

fn skew(bed: &Bed) -> Vec<String> {
    bed.control.progress(&bed.store).into_iter().map(|node| node.version_skew).collect()
}

fn set_health_port(bed: &mut Bed, health_port: u32) -> Result<(), String> {
    update_cluster(bed, |spec| spec.health_port = health_port)
}

fn update_cluster(
    bed: &mut Bed,
    edit: impl FnOnce(&mut shoal_api::ClusterSpec),
) -> Result<(), String> {
    let cluster = bed.cluster();
    let mut spec = cluster.spec.clone().unwrap();
    edit(&mut spec);
    let request =
        UpdateClusterRequest { version: cluster.version(), spec: Some(spec), ..Default::default() };
    let write = UpdateClusterWrite { request: Some(request), ..Default::default() };
    bed.write(Write::UpdateCluster(write)).map(drop).map_err(|refusal| refusal.to_string())
}

#[test]
fn new_options_are_refused_until_the_last_node_is_upgraded() {
    let mut bed = Bed::new(2);
    bed.upgrade("n1");
    let mut flagged = spec("a", 1, &[]);
    flagged.set_reschedule_after_ns(Some(0));
    let mut labelled = spec("b", 1, &[]);
    labelled.labels.insert("shoal.reschedule-after".into(), "1m".into());
    let text =
        "--reschedule-after needs a newer release on node n2: upgrade or remove that node first";
    for spec in [&flagged, &labelled] {
        assert_eq!(bed.create(spec.clone()).unwrap_err().to_string(), text);
    }
    assert!(set_health_port(&mut bed, 8099).unwrap_err().starts_with("--health-port needs"));
    bed.upgrade("n2");
    bed.create(flagged).unwrap();
    bed.create(labelled).unwrap();
    assert_eq!(bed.service("b").spec.unwrap().reschedule_after_ns(), Some(60_000_000_000));
}

#[test]
fn an_option_that_an_older_node_would_drop_is_refused_but_an_empty_one_is_not() {
    let mut bed = Bed::new(1);
    let mut create = |edit: fn(&mut shoal_api::ContainerSpec)| {
        let mut spec = spec("", 1, &[]);
        edit(spec.task.as_mut().unwrap().container.as_mut().unwrap());
        bed.create(spec).err().map(|refusal| refusal.to_string()).unwrap_or_default()
    };
    assert!(
        create(|it| it.devices.push("/dev/fuse".parse().unwrap())).starts_with("--device needs")
    );
    let said = create(|it| it.privileges.get_or_insert_default().no_new_privileges = true);
    assert!(said.starts_with("--security-opt needs"), "{said}");
    let said = create(|it| drop(it.labels.insert("shoal.api".into(), "read-only".into())));
    assert!(said.starts_with("the label shoal.api=read-only needs"), "{said}");
    assert_eq!(create(|it| it.privileges = Some(<_>::default())), "");
}

#[test]
fn the_health_port_reaches_all_nodes_and_is_shared_with_nothing() {
    let mut bed = Bed::upgraded(2);
    bed.create(spec("web", 1, &[(8080, 80)])).unwrap();
    let text = "port 8080/tcp is published by service 'web': choose another health port";
    assert_eq!(set_health_port(&mut bed, 8080).unwrap_err(), text);
    assert!(set_health_port(&mut bed, 2377).unwrap_err().contains("manager port of node n1"));
    bed.sent.clear();
    set_health_port(&mut bed, 8099).unwrap();
    let changes = bed.sent.iter().flat_map(|(_, assignments)| &assignments.changes);
    let told =
        changes.filter(|it| matches!(&it.item, Some(Item::Node(it)) if it.health_port == 8099));
    assert_eq!(told.count(), 4);
    let refusal = bed.create(spec("other", 1, &[(8099, 80)])).unwrap_err().to_string();
    assert!(refusal.starts_with("port 8099/tcp is the cluster's own health port"), "{refusal}");
}

#[test]
fn the_level_of_the_store_binds_managers_and_no_worker() {
    let mut bed = Bed::upgraded(2);
    bed.open_at_level("n2", 4);
    assert!(bed.store.managers_support(5));
    join(&mut bed, "n3", NodeRole::Manager, 5).unwrap();
    bed.store = Store::restore(Snapshot { required_level: 5, ..bed.store.snapshot() });
    assert_eq!(bed.set_role("n2", NodeRole::Manager).unwrap_err(), Refusal::OldManager);
    assert_eq!(join(&mut bed, "n4", NodeRole::Manager, 4), Err(Refusal::OldManager));
    join(&mut bed, "n4", NodeRole::Worker, 0).unwrap();
    assert_eq!(bed.open_at_level("n4", 0).closed, []);
    bed.open_at_level("n3", 4);
    assert_eq!(skew(&bed), ["", "", &Refusal::OldManager.to_string(), ""]);
    bed.upgrade("n2");
    bed.set_role("n2", NodeRole::Manager).unwrap();
}

#[test]
fn an_old_worker_blocks_no_ban_and_is_reported_while_it_ignores_one() {
    let mut bed = Bed::new(2);
    bed.upgrade("n1");
    let banned = || vec!["203.0.113.7".to_owned()];
    bed.write(Write::UpdateDenyList(UpdateDenyListRequest {
        list: String::new(),
        add: banned(),
        remove: vec![],
    }))
    .unwrap();
    assert_eq!(skew(&bed), ["", "its release ignores --deny-from: upgrade or remove the node"]);
    bed.write(Write::UpdateDenyList(UpdateDenyListRequest {
        list: String::new(),
        add: vec![],
        remove: banned(),
    }))
    .unwrap();
    assert_eq!(skew(&bed), ["", ""]);
    assert!(bed.set_role("n2", NodeRole::Manager).is_err(), "the log still has the ban");

    let mut web = read_only(1);
    web.labels.insert("shoal.deny-from".into(), banned().concat());
    web.endpoint = spec("web", 1, &[(8080, 80)]).endpoint;
    assert!(bed.create(web.clone()).is_err(), "a ban lets no other option through");
    web.labels.remove("shoal.api");
    bed.create(web).unwrap();
}

#[test]
fn a_downgraded_worker_keeps_its_running_tasks_and_starts_no_restricted_one() {
    let mut bed = Bed::upgraded(2);
    bed.create(read_only(4)).unwrap();
    assert!(join(&mut bed, "n3", NodeRole::Worker, 0).is_err());
    let on_n2 = |bed: &Bed| -> Vec<_> {
        bed.live("web").into_iter().filter(|task| task.node_id == "n2").collect()
    };
    bed.report(&on_n2(&bed)[0], TaskState::Running);
    let running = on_n2(&bed).remove(0);
    assert_eq!(bed.open_at_level("n2", 0).closed, []);
    assert!(bed.log.iter().any(|line| line.starts_with("node n2: its release ignores")));
    bed.update("web", |spec| spec.replicas = 8).unwrap();
    bed.pass(Duration::from_secs(10));
    assert_eq!((bed.node("n2").state(), on_n2(&bed)), (NodeState::Ready, vec![running]));

    bed.update_node("n1", |spec| spec.set_availability(shoal_api::NodeAvailability::Pause));
    bed.update("web", |spec| spec.replicas = 9).unwrap();
    let why = bed.live("web")[8].unschedulable().unwrap().to_string();
    assert!(why.contains("release too old for the task's options on 1 node"), "{why}");
    bed.upgrade("n2");
    bed.pass(Duration::from_secs(2));
    assert_eq!(on_n2(&bed).len(), 2);
}

#[test]
fn no_rollback_restores_an_option_that_a_node_would_ignore() {
    let mut bed = Bed::upgraded(1);
    let update = Some(with_action(FailureAction::Rollback));
    bed.create(ServiceSpec { update, ..read_only(2) }).unwrap();
    bed.run_all("web");
    bed.update("web", |spec| spec.labels.clear()).unwrap();
    join(&mut bed, "n2", NodeRole::Worker, 0).unwrap();
    stop_all(&mut bed);
    bed.report(&of(&bed, 2)[0], TaskState::Failed);
    assert_eq!(status(&bed).state(), UpdateState::Paused);
    let (service_id, version) = ("web".into(), bed.service("web").version());
    let request = UpdateServiceRequest { service_id, version, rollback: true, ..<_>::default() };
    assert!(matches!(bed.write(Write::UpdateService(request)), Err(Refusal::OldNode { .. })));
}

#[test]
fn a_task_on_the_host_network_is_never_without_its_filters() {
    let mut bed = Bed::upgraded(2);
    bed.open_at_level("n1", 4);
    let mut edge = spec("edge", 1, &[(9002, 9002)]);
    let endpoint = edge.endpoint.as_mut().unwrap();
    endpoint.ports[0].set_publish_mode(shoal_api::PublishMode::Host);
    endpoint.allow_from.push("10.0.0.0/8".into());
    let host = shoal_api::NetworkAttachmentConfig { target: "host".into(), ..<_>::default() };
    edge.task.as_mut().unwrap().networks.push(host);
    bed.deploy(edge);
    assert_eq!(bed.nodes_of("edge"), ["n2"], "0.2.0 would ignore the list");
    let unpublish = |spec: &mut ServiceSpec| spec.endpoint.as_mut().unwrap().ports.clear();
    assert!(bed.update("edge", unpublish).unwrap_err().to_string().contains("mode=host"));
    bed.update("edge", |spec| {
        unpublish(spec);
        spec.task.as_mut().unwrap().networks.clear();
    })
    .unwrap();
    let mut changes = bed.sent.iter().flat_map(|(_, sent)| &sent.changes);
    assert!(!changes.any(|it| it.remove && matches!(it.item, Some(Item::Service(_)))));
}

#[test]
fn the_tunnel_bypass_reaches_all_nodes_survives_older_clients_and_keeps_no_node_out() {
    let mut bed = Bed::upgraded(2);
    bed.open_at_level("n2", 4);
    let level = bed.store.required_level();
    let set = |bed: &mut Bed, value| update_cluster(bed, |spec| spec.tunnel_bypass = value);
    bed.sent.clear();
    set(&mut bed, Some(true)).unwrap();
    let changes = bed.sent.iter().flat_map(|(_, assignments)| &assignments.changes);
    let told = changes.filter(|it| matches!(&it.item, Some(Item::Node(it)) if it.tunnel_bypass));
    assert_eq!(told.count(), 4);
    set(&mut bed, None).unwrap();
    assert!(bed.cluster().spec.as_ref().unwrap().tunnel_bypass());
    assert_eq!(bed.store.required_level(), level);

    join(&mut bed, "n3", NodeRole::Manager, 4).unwrap();
    set(&mut bed, Some(true)).unwrap();
    set(&mut bed, Some(false)).unwrap();
    assert!(set(&mut bed, Some(true)).unwrap_err().starts_with("--tunnel-bypass auto needs"));
}

#[test]
fn health_options_need_a_port_and_new_nodes_and_survive_older_clients() {
    let mut bed = Bed::upgraded(2);
    let set = |bed: &mut Bed, port, seconds: Option<u64>| {
        update_cluster(bed, |spec| {
            (spec.health_port, spec.healthy_when_drained) = (port, seconds.map(|_| true));
            spec.shutdown_delay_ns = seconds.map(|it| it * 1_000_000_000);
        })
    };
    assert!(set(&mut bed, 0, Some(70)).unwrap_err().contains("without --health-port"));
    assert!(set(&mut bed, 8099, Some(601)).unwrap_err().contains("1s to 10m"));
    bed.open_at_level("n2", 4);
    assert!(set(&mut bed, 8099, Some(70)).unwrap_err().contains("--shutdown-delay"));
    bed.upgrade("n2");
    set(&mut bed, 8099, Some(70)).unwrap();
    assert!(join(&mut bed, "n3", NodeRole::Worker, 4).is_err());
    set(&mut bed, 0, None).unwrap();
    let spec = bed.cluster().spec.clone().unwrap();
    assert_eq!((spec.shutdown_delay().as_secs(), spec.healthy_when_drained()), (70, true));
}
