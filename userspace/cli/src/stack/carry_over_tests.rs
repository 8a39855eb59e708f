//! Fields that survive a deployment. `round_trip_tests` checks that no field is forgotten.

use shoal_api::{ServiceSpec, labels, validate};
use shoal_client::stack::carry_over::{carry_over, keep_addresses};

use crate::stack::round_trip_tests::{FILE, stack, stored};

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
fn a_load_balancing_policy_and_a_network_policy_stay() {
    let file = "services:\n  web: {image: a}\n";
    let mut old = stack(file).services.remove(0).spec;
    old.edit_balancing(|policy| policy.canary = 500);
    old.edit_policy(|policy| policy.allow = vec!["api:80".into()]);
    assert_eq!(deployed(file, &old), old);
}

#[test]
fn only_an_explicit_address_opens_a_port() {
    let read = |rest: &str| stack(&format!("services:\n  web: {{image: a, ports: {rest}}}\n"));
    let old = read("['127.0.0.1:9000:80']").services.remove(0).spec;
    for (ports, opens, note) in [
        ("['9000:80']", false, None),
        ("['0.0.0.0:9000:80']", true, Some("IPv6, too")),
        ("['[::]:9000:80']", true, None),
        ("['9000:80'], deploy: {labels: {shoal.publish.9000: 0.0.0.0}}", true, None),
    ] {
        let mut stack = read(ports);
        let mut new = stack.services.remove(0);
        keep_addresses(&old, &mut new.spec, &new.on_all_addresses);
        carry_over(&old, &mut new.spec);
        assert_eq!(new.spec.ports()[0].host_ip.is_none(), opens, "{ports}");
        let notes: String = stack.notes.iter().map(ToString::to_string).collect();
        assert!(note.map_or(notes.is_empty(), |it| notes.contains(it)), "{ports}: {notes}");
    }
}
