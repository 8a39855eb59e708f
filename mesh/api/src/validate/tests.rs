//! A service's spec as a whole: its name, size, mode and number of tasks.

use super::*;
use crate::{
    ContainerSpec, EndpointSpec, Placement, PlacementPreference, PortConfig, RestartPolicy,
    TaskSpec, UpdateConfig,
};

fn spec(name: &str) -> ServiceSpec {
    let container = ContainerSpec { image: "rootfs:/".into(), ..ContainerSpec::default() };
    ServiceSpec {
        name: name.into(),
        task: Some(TaskSpec { container: Some(container), ..TaskSpec::default() }.into()),
        replicas: 1,
        ..ServiceSpec::default()
    }
}

fn check(spec: &ServiceSpec, expected: &str) {
    let got = service_spec(spec).err().map(|invalid| invalid.to_string());
    assert_eq!(got.unwrap_or_default(), expected, "{spec:?}");
}

fn check_edit(edit: impl FnOnce(&mut ServiceSpec), expected: &str) {
    let mut spec = spec("web");
    edit(&mut spec);
    check(&spec, expected);
}

fn publishing(target_port: u32) -> Option<EndpointSpec> {
    let ports = vec![PortConfig { target_port, ..PortConfig::default() }];
    Some(EndpointSpec { ports, ..EndpointSpec::default() })
}

#[test]
fn a_plain_service_is_accepted() {
    check_edit(|spec| spec.endpoint = publishing(80), "");
}

#[test]
fn a_name_is_a_dns_label() {
    for bad in ["", "-web", "web-", "we b", "wéb", "a.b"] {
        check(&spec(bad), "name must be valid as a DNS name component");
    }
    check(&spec(&"a".repeat(63)), "");
    check(&spec(&"a".repeat(64)), "name must be 63 characters or fewer");
}

#[test]
fn a_spec_is_not_larger_than_a_batch_can_bear() {
    let mut large = spec("web");
    large.labels.insert("note".into(), "x".repeat(MAX_SPEC_BYTES - 100));
    check(&large, "");
    large.labels.insert("note".into(), "x".repeat(MAX_SPEC_BYTES));
    let bytes = large.encoded_len();
    check(&large, &format!("service spec is {bytes} bytes long, which exceeds the limit of 65536"));
}

#[test]
fn faults_of_the_parts_are_faults_of_the_spec() {
    check_edit(|spec| spec.task = None, "TaskSpec: missing container spec");
    let text = "EndpointSpec: target port 0 is not in the range 1-65535";
    check_edit(|spec| spec.endpoint = publishing(0), text);
    let dir =
        "ContainerSpec: the working directory 'srv' is invalid, it needs to be an absolute path";
    let relative = |spec: &mut ServiceSpec| {
        spec.task.as_mut().unwrap().container.as_mut().unwrap().dir = "srv".into();
    };
    check_edit(relative, dir);
    let ratio = UpdateConfig { max_failure_ratio: 2.0, ..UpdateConfig::default() };
    let text = "TaskSpec: update-maxfailureratio cannot be less than 0 or bigger than 1";
    check_edit(|spec| spec.update = Some(ratio), text);
    check_edit(|spec| spec.rollback = Some(ratio), text);
    check_edit(
        |spec| drop(spec.labels.insert(String::new(), "x".into())),
        "labels must have a name",
    );
}

#[test]
fn placeholders_are_those_that_there_are() {
    let named = |hostname: &str| {
        let hostname = hostname.to_owned();
        move |spec: &mut ServiceSpec| {
            spec.labels.insert("rack".into(), "r1".into());
            spec.task.as_mut().unwrap().container.as_mut().unwrap().hostname = hostname;
        }
    };
    check_edit(named("{{.Service.Name}}-{{index .Service.Labels \"rack\"}}"), "");
    let text = "expanding hostname failed: {{.Node.Password}}: unknown placeholder";
    check_edit(named("{{.Node.Password}}"), text);
}

#[test]
fn a_million_tasks_are_a_service_without_published_ports() {
    check_edit(|spec| spec.replicas = 1_000_000, "");
    let text = "Number of replicas must be at most 16773120, not 18446744073709551615";
    check_edit(|spec| spec.replicas = u64::MAX, text);
    let published = |spec: &mut ServiceSpec| {
        spec.endpoint = publishing(80);
        spec.replicas = 524_288;
    };
    check_edit(published, "Number of replicas must be at most 524287, not 524288");
}

#[test]
fn a_job_is_not_updated() {
    for mode in [ServiceMode::ReplicatedJob, ServiceMode::GlobalJob] {
        let job = |edit: fn(&mut ServiceSpec)| {
            move |spec: &mut ServiceSpec| {
                spec.set_mode(mode);
                edit(spec);
            }
        };
        check_edit(job(|_| ()), "");
        let update = job(|spec| spec.update = Some(UpdateConfig::default()));
        check_edit(update, "Jobs may not have an update config");
        let rollback = job(|spec| spec.rollback = Some(UpdateConfig::default()));
        check_edit(rollback, "");
        let restart = job(|spec| {
            spec.task.as_mut().unwrap().restart = Some(RestartPolicy::default());
        });
        check_edit(restart, "");
    }
}

#[test]
fn each_mode_has_its_own_numbers() {
    let text = "max-concurrent can only be used with replicated-job mode";
    check_edit(|spec| spec.max_concurrent = Some(1), text);
    let job = |spec: &mut ServiceSpec| {
        spec.set_mode(ServiceMode::ReplicatedJob);
        spec.max_concurrent = Some(1);
    };
    check_edit(job, "");
    let limited = |mode| {
        move |spec: &mut ServiceSpec| {
            spec.set_mode(mode);
            let placement = Placement { max_replicas: 1, ..Placement::default() };
            spec.task.as_mut().unwrap().placement = Some(placement);
        }
    };
    check_edit(limited(ServiceMode::Replicated), "");
    check_edit(limited(ServiceMode::Global), "");
    check_edit(|spec| spec.mode = 4, "Unrecognized service mode");
}

#[test]
fn what_has_no_effect_in_swarm_either_is_accepted_with_a_warning() {
    let warned = |edit: fn(&mut TaskSpec), expected: &[&str]| {
        let mut spec = spec("web");
        edit(spec.task.as_deref_mut().unwrap());
        check(&spec, "");
        let warnings: Vec<_> = service_warnings(&spec).into_iter().map(|it| it.text).collect();
        assert_eq!(warnings, expected);
    };
    warned(|_| (), &[]);
    warned(
        |task| {
            let spreads = ["node.labels.rack", "ENGINE.labels.rack", "node.id"];
            let preferences = spreads.map(|it| PlacementPreference { spread: it.into() }).into();
            task.placement = Some(Placement { preferences, ..Placement::default() });
        },
        &["the spread over \"node.id\" has no effect: use node.labels.NAME or engine.labels.NAME"],
    );
    warned(
        |task| {
            let check = task.container.as_mut().unwrap().healthcheck.get_or_insert_default();
            check.test = vec!["curl".into(), "localhost".into()];
        },
        &["the health check is off: put CMD or CMD-SHELL before its command"],
    );
}
