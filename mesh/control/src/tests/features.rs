//! Options that older nodes do not know, and the health port.

use std::time::Duration;

use shoal_api::features::OLDEST_LEVEL;
use shoal_api::{
    FailureAction, NodeDescription, NodeRole, NodeState, ServiceSpec, SessionRequest, Snapshot,
    TaskState, UpdateClusterRequest, UpdateClusterWrite, UpdateServiceRequest, UpdateState,
    assignment_change::Item, write::Write,
};

use super::update::{of, status, stop_all, with_action};
use super::{Bed, node_request, spec};
use crate::{Input, Refusal, Store};

fn join(bed: &mut Bed, node: &str, role: NodeRole, feature_level: u32) -> Result<(), Refusal> {
    let mut join = node_request(node, role);
    join.description = Some(NodeDescription { feature_level, ..NodeDescription::default() });
    bed.write(Write::Join(join)).map(drop)
}

fn overlapping(replicas: u64) -> ServiceSpec {
    let labels = [("shoal.volume-overlap".into(), "allow".into())].into();
    ServiceSpec { labels, ..spec("web", replicas, &[]) }
}

fn skew(bed: &Bed) -> Vec<String> {
    bed.control.progress(&bed.store).into_iter().map(|node| node.version_skew).collect()
}

fn set_health_port(bed: &mut Bed, health_port: u32) -> Result<(), String> {
    update_cluster(bed, |spec| spec.health_port = health_port)
}

pub(super) fn update_cluster(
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
fn a_node_of_a_release_before_the_oldest_can_neither_join_nor_open_a_session() {
    let mut bed = Bed::upgraded(2);
    let old = NodeDescription { version: "0.2.0".into(), feature_level: 4, ..<_>::default() };
    let mut request = node_request("n3", NodeRole::Worker);
    request.description = Some(old.clone());
    let refusal = bed.write(Write::Join(request)).unwrap_err();
    assert_eq!(
        refusal.to_string(),
        "the node runs release 0.2.0, and a rolling upgrade starts from 0.3.0: upgrade the node to \
         0.3.0 or later"
    );
    let request = SessionRequest { node_id: "n2".into(), description: Some(old), ..<_>::default() };
    let (session_id, caller) = ("old".to_owned(), "n2".to_owned());
    let step = bed.step(vec![Input::SessionOpened { session_id, caller, request }]);
    assert_eq!(step.closed, [("old".to_owned(), refusal)]);
    join(&mut bed, "n3", NodeRole::Worker, OLDEST_LEVEL).unwrap();
}

#[test]
fn a_new_option_is_refused_until_the_last_node_is_upgraded() {
    let mut bed = Bed::upgraded(2);
    bed.open_at_level("n2", 5);
    assert_eq!(
        bed.create(overlapping(1)).unwrap_err().to_string(),
        "--volume-overlap needs a newer release on node n2: upgrade or remove that node first"
    );
    bed.upgrade("n2");
    bed.create(overlapping(1)).unwrap();
}

#[test]
fn a_downgraded_worker_keeps_its_tasks_and_is_reported() {
    let mut bed = Bed::upgraded(2);
    bed.deploy(overlapping(4));
    let refusal = Refusal::OldJoiningNode { feature: "--volume-overlap" };
    assert_eq!(join(&mut bed, "n3", NodeRole::Worker, 5), Err(refusal));
    let before = bed.live("web");
    assert_eq!(bed.open_at_level("n2", 5).closed, []);
    assert!(bed.log.iter().any(|line| line.starts_with("node n2: its release ignores")));
    bed.pass(Duration::from_secs(10));
    assert_eq!((bed.node("n2").state(), bed.live("web")), (NodeState::Ready, before));
    let ignores = "its release ignores --volume-overlap: upgrade or remove the node";
    assert_eq!(skew(&bed), ["", ignores]);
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
    bed.open_at_level("n2", 5);
    assert!(bed.store.managers_support(6));
    join(&mut bed, "n3", NodeRole::Manager, 6).unwrap();
    bed.store = Store::restore(Snapshot { required_level: 6, ..bed.store.snapshot() });
    assert_eq!(bed.set_role("n2", NodeRole::Manager).unwrap_err(), Refusal::OldManager);
    assert_eq!(join(&mut bed, "n4", NodeRole::Manager, 5), Err(Refusal::OldManager));
    join(&mut bed, "n4", NodeRole::Worker, 5).unwrap();
    assert_eq!(bed.open_at_level("n4", 5).closed, []);
    bed.open_at_level("n3", 5);
    assert_eq!(skew(&bed), ["", "", &Refusal::OldManager.to_string(), ""]);
    bed.upgrade("n2");
    bed.set_role("n2", NodeRole::Manager).unwrap();
}

#[test]
fn no_rollback_restores_an_option_that_a_node_would_ignore() {
    let mut bed = Bed::upgraded(1);
    let update = Some(with_action(FailureAction::Rollback));
    bed.create(ServiceSpec { update, ..overlapping(2) }).unwrap();
    bed.run_all("web");
    bed.update("web", |spec| {
        spec.labels.clear();
        spec.task.as_mut().unwrap().force_update += 1;
    })
    .unwrap();
    join(&mut bed, "n2", NodeRole::Worker, 5).unwrap();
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
    let mut edge = spec("edge", 1, &[(9002, 9002)]);
    let endpoint = edge.endpoint.as_mut().unwrap();
    endpoint.ports[0].set_publish_mode(shoal_api::PublishMode::Host);
    endpoint.allow_from.push("10.0.0.0/8".into());
    let host = shoal_api::NetworkAttachmentConfig { target: "host".into(), ..<_>::default() };
    edge.task.as_mut().unwrap().networks.push(host);
    bed.deploy(edge);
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
fn the_tunnel_bypass_reaches_all_nodes_and_survives_older_clients() {
    let mut bed = Bed::upgraded(2);
    let set = |bed: &mut Bed, value| update_cluster(bed, |spec| spec.tunnel_bypass = value);
    bed.sent.clear();
    set(&mut bed, Some(true)).unwrap();
    let changes = bed.sent.iter().flat_map(|(_, assignments)| &assignments.changes);
    let told = changes.filter(|it| matches!(&it.item, Some(Item::Node(it)) if it.tunnel_bypass));
    assert_eq!(told.count(), 4);
    set(&mut bed, None).unwrap();
    assert!(bed.cluster().spec.as_ref().unwrap().tunnel_bypass());
}

#[test]
fn health_options_need_a_port_and_survive_older_clients() {
    let mut bed = Bed::upgraded(2);
    let set = |bed: &mut Bed, port, seconds: Option<u64>| {
        update_cluster(bed, |spec| {
            (spec.health_port, spec.healthy_when_drained) = (port, seconds.map(|_| true));
            spec.shutdown_delay_ns = seconds.map(|it| it * 1_000_000_000);
        })
    };
    assert!(set(&mut bed, 0, Some(70)).unwrap_err().contains("without --health-port"));
    assert!(set(&mut bed, 8099, Some(601)).unwrap_err().contains("1s to 10m"));
    set(&mut bed, 8099, Some(70)).unwrap();
    set(&mut bed, 0, None).unwrap();
    let spec = bed.cluster().spec.clone().unwrap();
    assert_eq!((spec.shutdown_delay().as_secs(), spec.healthy_when_drained()), (70, true));
}
