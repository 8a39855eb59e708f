//! Tests of the compiled access lists against the meaning of their rules, and of the records.

use std::net::{IpAddr, Ipv4Addr};

use proptest::collection::vec;
use proptest::prelude::*;
use shoal_api::assignment_change::Item;
use shoal_api::policy::{CLUSTER_NUMBER, EgressRule, Ports, RECORDS_MAX, egress_in_force};
use shoal_api::time::Timestamp;
use shoal_api::{
    AssignmentChange, Assignments, Attachment, BackendNames, CallRecord, Protocol, RouteBackend,
    RouteCaller, RoutePolicy, Task,
};
use shoal_datapath::abi::{Address, CallEvent, CallKey, InterfaceKey, Port, RuleKey, TaskKey};

use super::{CallLog, Guards, Lists, Policies};
use crate::keys::{address_bytes, own_mac};

const VNI: u32 = 4_096;

fn ip(host: u8) -> IpAddr {
    Ipv4Addr::new(10, 0, 1, host).into()
}

fn overlay() -> InterfaceKey {
    InterfaceKey::overlay(TaskKey::new(VNI, &address_bytes(ip(2))))
}

fn backend(service: &str, host: u8, is_container: bool) -> RouteBackend {
    let stack = if service == "api" { "shop" } else { "" }.into();
    let names =
        BackendNames { service: vec![service.into()], stack, is_container, ..<_>::default() };
    RouteBackend { vni: VNI, address: ip(host).to_string(), names: Some(names), ..<_>::default() }
}

/// A node with one task of `db`, at 10.0.1.2.
fn node(policies: Vec<RoutePolicy>) -> Policies {
    let attachments =
        vec![Attachment { vni: VNI, address: "10.0.1.2/24".into(), ..<_>::default() }];
    let (id, service_id, service_name) = ("t1".into(), "s1".into(), "db".into());
    let task = Task { id, service_id, service_name, attachments, ..Task::default() };
    let items = policies.into_iter().map(Item::Policy).chain([Item::Task(task)]);
    let changes = items.map(|item| AssignmentChange { remove: false, item: Some(item) });
    let mut node = Policies::default();
    node.follow(&Assignments { changes: changes.collect(), ..Assignments::default() });
    node
}

fn of_db() -> RoutePolicy {
    RoutePolicy { number: 1, service_id: "s1".into(), ..RoutePolicy::default() }
}

/// Two longest-prefix matches, as the kernel makes them.
fn allows(guards: &Guards, list: u64, address: IpAddr, port: u32) -> bool {
    let matches = |key: &RuleKey, set, value: Address| {
        let shared = (u128::from_be_bytes(key.prefix) ^ u128::from_be_bytes(value)).leading_zeros();
        key.set == set && key.bits <= RuleKey::new(0, value, shared).bits
    };
    let entries = guards.lists.iter().filter(|(key, _)| matches(key, list, address_bytes(address)));
    let ports = entries.max_by_key(|(key, _)| key.bits).map_or(0, |(_, ports)| *ports);
    list == 0 || guards.port_sets.iter().any(|key| matches(key, ports, Port(port).prefix()))
}

fn ports() -> impl Strategy<Value = Ports> {
    let protocol = prop_oneof![Just(Protocol::Tcp), Just(Protocol::Udp)];
    let range = (protocol, 1..40_u16, prop_oneof![4 => 0..20_u16, 1 => Just(u16::MAX)]);
    let range =
        range.prop_map(|(it, first, more)| Ports::Range(it, first, first.saturating_add(more)));
    prop_oneof![1 => Just(Ports::All), 5 => range]
}

fn egress() -> impl Strategy<Value = Vec<String>> {
    let networks =
        ["all", "0.0.0.0/0", "10.0.0.0/8", "10.0.1.0/30", "10.0.1.3", "::/0", "fd00::/8"];
    let rule = (any::<bool>(), prop::sample::select(networks.to_vec()), ports());
    let rule = rule.prop_map(|(denies, network, ports)| {
        EgressRule { denies, network: network.parse().ok(), ports }.to_string()
    });
    vec(rule, 0..6)
}

/// Each protocol and port that the rules above can tell apart.
fn probes() -> impl Iterator<Item = Ports> {
    let single = |protocol| (1..62).chain([u16::MAX]).map(move |it| Ports::single(protocol, it));
    single(Protocol::Tcp).chain(single(Protocol::Udp)).chain([Ports::All])
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48,
        rng_seed: proptest::test_runner::RngSeed::Fixed(94),
        ..ProptestConfig::default()
    })]

    #[test]
    fn an_access_list_allows_exactly_the_callers_and_ports_of_its_rules(
        rules in vec((prop::sample::select(vec!["", "api", "web", "shop/*"]), ports()), 0..8),
    ) {
        let caller = |(name, ports): &(&str, Ports)| RouteCaller {
            service: (*name).into(),
            ports: ports.to_string(),
        };
        let callers = rules.iter().map(caller).collect();
        let tasks = [("api", 3, false), ("api", 4, false), ("web", 5, false), ("api", 6, true)];
        let backends = tasks.map(|(name, host, is_container)| backend(name, host, is_container));
        let guards = node(vec![RoutePolicy { is_closed: true, callers, ..of_db() }])
            .guards(backends.iter());
        let list = guards.interfaces[&overlay()].enforced;
        for (service, host, is_container) in tasks {
            for probe in probes() {
                let meant = rules.iter().any(|(name, ports)| {
                    let is_named = *name == service || *name == "shop/*" && service == "api";
                    (name.is_empty() || is_named && !is_container) && ports.covers(probe)
                });
                prop_assert_eq!(allows(&guards, list, ip(host), *probe.numbers().start()), meant);
            }
        }
    }

    #[test]
    fn egress_needs_the_rules_of_both_the_service_and_the_cluster(
        own in egress(),
        common in egress(),
    ) {
        let cluster = RoutePolicy { number: CLUSTER_NUMBER, egress: common.clone(), ..<_>::default() };
        let guards = node(vec![RoutePolicy { egress: own.clone(), ..of_db() }, cluster])
            .guards([].into_iter());
        let list = guards.interfaces[&InterfaceKey::egress(own_mac("t1"))].enforced;
        let lists = [egress_in_force(&own), egress_in_force(&common)];
        for address in ["10.0.1.3", "10.0.1.1", "10.9.9.9", "192.0.2.1", "fd00::1", "2001:db8::1"] {
            let address = address.parse().unwrap();
            for probe in probes() {
                let meant = lists.iter().flatten().all(|rules| {
                    EgressRule::deciding(rules, address, probe).is_some_and(|rule| !rule.denies)
                });
                prop_assert_eq!(allows(&guards, list, address, *probe.numbers().start()), meant);
            }
        }
    }
}

#[test]
fn log_only_mode_leaves_the_clusters_rules_enforced() {
    let egress = |rule: &str| vec![rule.to_owned()];
    let cluster =
        RoutePolicy { number: CLUSTER_NUMBER, egress: egress("10.0.0.0/8"), ..<_>::default() };
    let own = RoutePolicy { is_closed: true, egress: egress("none"), logs_only: true, ..of_db() };
    let guards = node(vec![own, cluster]).guards([].into_iter());
    let Lists { enforced, logged } = guards.interfaces[&InterfaceKey::egress(own_mac("t1"))];
    let verdicts = [ip(9), [192, 0, 2, 1].into()].map(|it| allows(&guards, enforced, it, 0));
    assert_eq!((verdicts, allows(&guards, logged, ip(9), 0)), ([true, false], false));
    let Lists { enforced, logged } = guards.interfaces[&overlay()];
    assert_eq!((enforced, allows(&guards, logged, ip(3), 0)), (0, false));
}

fn counted(host: u8, port: u16, event: CallEvent) -> (CallKey, u64) {
    let (remote, port) = (address_bytes(ip(host)), Port::new(6, port));
    (CallKey { interface: overlay(), remote, port, event: event as u32 }, 2)
}

#[test]
fn calls_are_summed_by_service_and_a_reader_gets_only_the_changes() {
    let (node, mut log) = (node(Vec::new()), CallLog::default());
    let backends = [backend("api", 3, false), backend("api", 4, false), backend("api", 5, true)];
    let counts = [3, 4, 5, 6].map(|host| counted(host, 5432, CallEvent::Accepted));
    assert!(log.add(&counts, (&node, backends.iter()), Timestamp(7)));
    let (first, seen) = (log.report(None), log.version());
    let callers = first.records.iter().map(|it| (it.ends()[0].clone(), it.accepted));
    let expected = [("api", 4), ("api (container)", 2), ("10.0.1.6", 2)];
    assert_eq!(Vec::from_iter(callers), expected.map(|(name, count)| (name.to_owned(), count)));
    assert_eq!(first.since_ns, [("db".to_owned(), 7)].into());

    assert!(!log.add(&counts[..1], (&node, backends.iter()), Timestamp(8)));
    let next = log.report(Some(seen));
    assert_eq!((next.is_complete, next.records.len(), next.records[0].accepted), (false, 1, 6));
    let saved = log.report(None);
    assert_eq!(CallLog::restored(saved.clone(), Timestamp(9)).report(None), saved);
}

#[test]
fn a_port_scan_loses_no_denial_and_displaces_no_accepted_call() {
    let (node, mut log) = (node(Vec::new()), CallLog::default());
    let backends = [backend("api", 3, false), backend("scanner", 4, false)];
    log.add(&[counted(3, 5432, CallEvent::Accepted)], (&node, backends.iter()), Timestamp(1));
    let seen = log.version();
    let scan = Vec::from_iter((1..=10_000).map(|port| counted(4, port, CallEvent::Denied)));
    log.add(&scan, (&node, backends.iter()), Timestamp(2));
    let report = log.report(Some(seen));
    assert!(report.is_complete && report.records.len() < RECORDS_MAX / 16);
    let of = |peer: &'static str| report.records.iter().filter(move |it| it.peer == peer);
    assert_eq!(of("scanner").map(|it| it.denied).sum::<u64>(), 20_000);
    assert_eq!(Vec::from_iter(of("api").map(CallRecord::port_name)), ["5432/tcp"]);
}
