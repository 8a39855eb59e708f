//! The forms of external backends, and their checks.

use super::*;
use crate::{ContainerSpec, PublishMode, ResolvedName, Service, ServiceMode, TaskSpec, validate};

fn spec(backends: &str) -> ServiceSpec {
    let task = TaskSpec { container: Some(ContainerSpec::default()), ..TaskSpec::default() };
    let mut spec = ServiceSpec { name: "old".into(), task: Some(task.into()), ..<_>::default() };
    ports(&mut spec).push(PortConfig { published_port: 443, target_port: 8443, ..<_>::default() });
    spec.edit_balancing(|it| it.backends = list(backends).unwrap());
    spec
}

fn ports(spec: &mut ServiceSpec) -> &mut Vec<PortConfig> {
    &mut spec.endpoint.get_or_insert_default().ports
}

#[test]
fn a_list_is_read_in_any_layout_and_stored_in_one() {
    let read = list("[FD00:0::5]:80, 10.1.0.10,weight=50\r\n::ffff:10.1.0.9 [fd00::4]").unwrap();
    let written = Vec::from_iter(read.iter().map(ToString::to_string));
    assert_eq!(written, ["10.1.0.9", "10.1.0.10,weight=50", "fd00::4", "[fd00::5]:80"]);
}

#[test]
fn a_bad_backend_is_refused_with_the_cause() {
    for (text, cause) in [
        ("127.0.0.2", "loopback"),
        ("[::ffff:127.0.0.1]:80", "loopback"),
        ("169.254.7.7", "link-local"),
        ("fe80::1", "link-local"),
        ("0.0.0.0", "unicast"),
        ("ff02::1", "unicast"),
        ("fd00:ec2::254", "metadata"),
        ("10.1.5", "NAME:PORT"),
        ("0x7f000001", "NAME:PORT"),
        ("db.example.com:0", "NAME:PORT"),
        ("https://db.example.com", "NAME:PORT"),
        ("10.1.0.5,backup", "standby=N"),
        ("10.1.0.5,standby=first", "from 1 to 100"),
        ("10.1.0.5:0", "IP:PORT"),
        ("[fd00::5%2]:80", "IP:PORT"),
        ("10.1.0.5,weight=-1", "0 to 10000"),
        ("10.1.0.5,wieght=1", "unexpected"),
        ("weight=1", "unexpected"),
        ("10.1.0.5,10.1.0.6", "repeat the flag"),
        ("", "empty"),
    ] {
        let error = text.parse::<ExternalBackend>().unwrap_err();
        assert!(error.contains(cause), "{text}: {error}");
    }
}

#[test]
fn backends_that_would_have_no_effect_are_refused() {
    let check = |backends, edit: fn(&mut ServiceSpec), cause| {
        let mut spec = spec(backends);
        edit(&mut spec);
        let error = validate::service_spec(&spec).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    };
    assert_eq!(validate::service_spec(&spec("10.1.0.5 10.1.0.5:81")), Ok(()));
    check("10.1.0.5 10.1.0.5", |_| {}, "twice");
    check("10.1.0.5,weight=0", |_| {}, "weight 0");
    check("10.1.0.5", |it| it.replicas = 1, "an image");
    check("10.1.0.5", |it| it.set_mode(ServiceMode::ReplicatedJob), "a job");
    check("10.1.0.5", |it| ports(it).clear(), "--publish");
    check("10.1.0.5", |it| ports(it)[0].set_publish_mode(PublishMode::Host), "host mode");
    check(
        "10.1.0.5:81",
        |it| ports(it).push(PortConfig { target_port: 9, ..<_>::default() }),
        "several",
    );
    check("10.1.0.5", |it| it.edit_balancing(|it| it.backends[0].name = "a".into()), "the name");
    let only_reset = |it: &mut Balancing| (it.backends, it.resets_unready) = (Vec::new(), true);
    let mut without_backends = spec("10.1.0.5");
    without_backends.edit_balancing(only_reset);
    assert!(super::check(&without_backends).unwrap_err().to_string().contains("--on-unready"));
    check("10.1.0.5", |it| it.balancing = None, "image reference must be provided");
    check("10.1.0.5", |it| it.task = Some(it.forwarder(&it.backends()[0]).into()), "managers");
}

#[test]
fn a_backend_is_checked_at_its_own_port_by_default() {
    let probe = |backend, ready: &str| {
        let mut spec = spec(backend);
        spec.edit_readiness(|it| it.probe = ready.into());
        spec.forwarder(&spec.backends()[0]).readiness.unwrap().probe
    };
    assert_eq!(probe("10.1.0.5", ""), "tcp:8443");
    assert_eq!(probe("10.1.0.5:81", "tcp"), "tcp:81");
    assert_eq!(probe("10.1.0.5:81", "http:8443/up"), "http:81/up");
    assert_eq!(probe("10.1.0.5:81", "http:9000/up"), "http:9000/up");
}

#[test]
fn without_published_ports_each_backend_is_checked_at_its_own() {
    for (ready, expected) in [("tcp", "tcp:82"), ("http:81/", "http:82/"), ("tcp:9", "tcp:9")] {
        let mut spec = spec("10.1.0.5:81 10.1.0.6:82");
        ports(&mut spec).clear();
        spec.edit_readiness(|it| it.probe = ready.into());
        assert_eq!(crate::readiness::check(&spec), Ok(()));
        assert_eq!(spec.forwarder(&spec.backends()[1]).readiness.unwrap().probe, expected);
    }
}

#[test]
fn standbys_follow_their_numbers_and_then_their_addresses() {
    let spec = spec("10.1.0.9,standby 10.1.0.7,standby=2 10.1.0.10,standby=1 10.1.0.1");
    let ranks = [1, 7, 9, 10].map(|it| spec.balancing().standby_rank(&format!("10.1.0.{it}")));
    assert_eq!(ranks, [None, Some(2), Some(0), Some(1)]);
}

#[test]
fn a_name_stands_for_each_of_its_addresses() {
    let mut spec = spec("DB.example.com.:8443,weight=7 10.1.0.6:8443 gone.example.com");
    spec.edit_readiness(|it| it.probe = "https:8443/".into());
    assert_eq!(validate::service_spec(&spec), Ok(()));
    let found = ResolvedName { ips: vec!["10.1.0.5".into(), "10.1.0.6".into()], error: "".into() };
    let resolved_names = [("db.example.com".to_owned(), found)].into();
    let service = Service { spec: Some(spec), resolved_names, ..Service::default() };
    let servers = service.servers();
    let written = Vec::from_iter(servers.iter().map(ToString::to_string));
    assert_eq!(written, ["10.1.0.5:8443,weight=7", "10.1.0.6:8443"]);
    let hosts = servers.iter().map(|it| service.forwarder(it).readiness.unwrap().host);
    assert_eq!(Vec::from_iter(hosts), ["db.example.com", ""]);
    assert_eq!(Vec::from_iter(service.unresolved_names()), ["gone.example.com"]);
}
