//! Network policies: what nodes are told, which addresses stay unused, and who may report calls.

use shoal_api::assignment_change::Item;
use shoal_api::{
    CallRecord, CallReport, CallsRequest, EgressRules, NodeSample, OverviewRequest, PeerKind,
    ServiceSpec, TaskState, labels,
};

use super::Bed;
use super::features::update_cluster;
use super::networks::{creation, network, on};
use crate::Samples;

fn bed() -> Bed {
    let mut bed = Bed::upgraded(3);
    bed.write(creation(network("back"))).unwrap();
    bed
}

/// One task on this node. What precedes an underscore in the name is its stack.
fn service(name: &str, node: &str, allow: &[&str]) -> ServiceSpec {
    let mut spec = on(name, 1, &["back"]);
    let placement = spec.task.as_mut().unwrap().placement.get_or_insert_default();
    placement.constraints.push(format!("node.id=={node}"));
    spec.labels.extend(name.split_once('_').map(|(stack, _)| (labels::STACK.into(), stack.into())));
    spec.edit_policy(|policy| policy.allow = allow.iter().map(|it| (*it).to_owned()).collect());
    spec
}

/// The callers in the last policy that was sent to a node.
fn callers(bed: &Bed) -> Vec<String> {
    let mut changes = bed.sent.iter().flat_map(|(_, message)| &message.changes).rev();
    let policy = changes.find_map(|it| match &it.item {
        Some(Item::Policy(policy)) => Some(policy),
        _ => None,
    });
    policy.unwrap().callers.iter().map(|it| format!("{}:{}", it.service, it.ports)).collect()
}

#[test]
fn the_names_in_a_rule_follow_the_services_that_exist() {
    let mut bed = bed();
    bed.deploy(service("shop_db", "n1", &["api:5432", "jobs/*:80"]));
    assert_eq!(callers(&bed), ["jobs/*:80"]);
    bed.deploy(service("api", "n2", &[]));
    assert_eq!(callers(&bed), ["api:5432", "jobs/*:80"]);
    bed.deploy(service("shop_api", "n2", &[]));
    assert_eq!(callers(&bed), ["shop_api:5432", "jobs/*:80"]);
}

#[test]
fn the_address_of_a_former_caller_is_kept_while_a_node_with_old_rules_is_away() {
    let is_kept = |allow: &[&str], silent: &[&str]| {
        let mut bed = bed();
        bed.deploy(service("db", "n3", allow));
        let caller = bed.deploy(service("api", "n2", &[])).remove(0);
        bed.live_through(20_000, silent, &[]);
        bed.update("api", |spec| spec.replicas = 0).unwrap();
        bed.live_through(1_000, silent, &[]);
        bed.report(&bed.all("api")[0], TaskState::Shutdown);
        bed.live_through(120_000, silent, &[]);
        let is_kept = bed.store.task(&caller).is_some_and(|it| !it.attachments.is_empty());
        bed.upgrade("n3");
        bed.live_through(120_000, &[], &[]);
        assert!(bed.store.task(&caller).is_none(), "the node has returned");
        is_kept
    };
    assert!(is_kept(&["api:5432"], &["n3"]));
    assert!(!is_kept(&["api:5432"], &[]));
    assert!(!is_kept(&["other:5432", "all:80"], &["n3"]));
}

#[test]
fn a_node_reports_only_the_calls_to_its_own_services() {
    let (mut bed, mut samples) = (bed(), Samples::default());
    bed.deploy(service("db", "n2", &[]));
    bed.deploy(service("web", "n3", &[]));
    let names = ["db", "web"].map(String::from);
    let record = |name: &String| {
        let key = (name.clone(), PeerKind::Service.into(), "api".into(), 6, 5432);
        CallRecord { accepted: 3, ..CallRecord::of_key(key) }
    };
    let calls = Some(CallReport {
        is_complete: true,
        records: names.iter().map(record).collect(),
        since_ns: names.iter().map(|name| (name.clone(), 1)).collect(),
    });
    samples.heard(&bed.store, "n3", NodeSample { calls, ..NodeSample::default() }, bed.now);
    let request = OverviewRequest { calls: Some(CallsRequest::default()), ..<_>::default() };
    let sums = samples.overview(&bed.store, &request, "n1", bed.now).calls.unwrap();
    assert_eq!(sums.records, [record(&names[1])]);
    assert_eq!(Vec::from_iter(sums.since_ns.keys()), ["web"]);
    assert_eq!(sums.late_nodes, [bed.node("n2").hostname()]);
}

#[test]
fn no_rule_is_accepted_while_a_node_would_ignore_it() {
    let mut bed = bed();
    let restrict = |bed: &mut Bed| {
        update_cluster(bed, |spec| spec.egress = Some(EgressRules { rules: vec!["none".into()] }))
    };
    bed.open_at_level("n2", 5);
    assert!(
        bed.create(service("db", "n1", &["none"])).unwrap_err().to_string().contains("--allow")
    );
    assert!(restrict(&mut bed).unwrap_err().contains("--egress"));
    bed.upgrade("n2");
    bed.create(service("db", "n1", &["none"])).unwrap();
    restrict(&mut bed).unwrap();
}

#[test]
fn a_downgraded_node_gets_no_task_whose_rules_it_would_ignore() {
    let mut bed = bed();
    bed.deploy(service("db", "n2", &["none"]));
    bed.open_at_level("n2", 5);
    bed.update("db", |spec| spec.replicas = 2).unwrap();
    let pending = |bed: &Bed| bed.live("db").iter().filter(|it| it.node_id.is_empty()).count();
    assert_eq!(pending(&bed), 1);
    bed.upgrade("n2");
    bed.live_through(1_000, &[], &[]);
    assert_eq!(pending(&bed), 0);
}
