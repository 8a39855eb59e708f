//! Fields that survive a deployment. `round_trip_tests` checks that no field is forgotten.

use shoal_api::validate;

use super::*;
use crate::stack::plan::tests::stack;
use crate::stack::round_trip_tests::{FILE, stored};

fn deployed(file: &str, old: &ServiceSpec) -> ServiceSpec {
    let mut spec = stack(file).services.remove(0).spec;
    carry_over(old, &mut spec);
    validate::service_spec(&spec).unwrap();
    spec
}

#[test]
fn a_job_keeps_its_limit_of_concurrent_tasks() {
    let file = "services:\n  web: {image: a, deploy: {mode: replicated-job, replicas: 500}}\n";
    let mut job = stack(file).services.remove(0).spec;
    job.max_concurrent = Some(2);
    assert_eq!(deployed(file, &job), job);
}

#[test]
fn allowed_clients_and_affinity_outlast_a_time_without_ports() {
    let without = deployed("services:\n  web: {image: a}\n", &stored());
    assert_eq!(without.endpoint.as_ref().unwrap().ports, []);
    assert_eq!(deployed(FILE, &without).endpoint, stored().endpoint);
}

#[test]
fn swap_goes_with_the_memory_limit_and_swappiness_stays() {
    let spec = deployed("services:\n  web: {image: a}\n", &stored());
    let resources = spec.task.unwrap().resources.clone().unwrap();
    assert_eq!((resources.swap_bytes, resources.memory_swappiness), (None, Some(10)));
}

#[test]
fn the_replicas_of_a_file_do_not_undo_the_autoscaler() {
    let plain = "services:\n  web:\n    image: a\n    ports: ['80:80']\n    deploy:\n";
    let labels = "      labels: {shoal.replicas-max: '9', shoal.scale-on: rate=5}\n";
    let (plain, labelled) =
        (format!("{plain}      replicas: 2\n"), format!("{plain}      replicas: 2\n{labels}"));
    let mut old = stack(&labelled).services.remove(0).spec;
    labels::apply(&mut old, None).unwrap();
    old.replicas = 7;
    assert_eq!(deployed(&labelled, &old), old);
    assert_eq!(deployed(&plain, &old).replicas, 2, "without the labels it is not autoscaled");
}

#[test]
fn a_load_balancing_policy_stays() {
    let file = "services:\n  web: {image: a}\n";
    let mut old = stack(file).services.remove(0).spec;
    old.edit_balancing(|policy| policy.canary = 500);
    assert_eq!(deployed(file, &old), old);
}
