//! Deployment plans, from Compose files and what the cluster has.

use std::io;
use std::path::Path;

use shoal_api::Network;
use shoal_stack::{HostContext, Project, Text};

use super::*;

const FILE: &str = "
services:
  web:
    image: web:1
    secrets: [key]
    depends_on: [db]
  db:
    image: db:1
secrets:
  key:
    content: one
";

pub fn stack(text: &str) -> Stack {
    let outside = HostContext {
        directory: Path::new("/srv"),
        profiles: &[],
        variable: &|_| None,
        read: &|_, _| Err(io::ErrorKind::NotFound.into()),
    };
    let text = Text { name: "f.yml".into(), bytes: text.into() };
    Project::read(&[text], &outside).unwrap().stack("s", &outside).unwrap()
}

fn planned(text: &str, present: &Present, prune: bool) -> Result<Plan, String> {
    let (stack, mut present) = (stack(text), present.clone());
    // As the managers answer: here the stored ones keep their data.
    for stored in &mut present.secrets {
        stored.has_same_data = stack.secrets.iter().any(|it| it.spec.data == stored.spec.data);
    }
    let plan = Plan::new("s", stack, &present, prune, || present.secrets.len() as u64);
    plan.map_err(|error| error.to_string())
}

/// The cluster after a deployment.
fn deployed(text: &str, mut present: Present) -> Present {
    let plan = planned(text, &present, true).unwrap();
    for spec in plan.networks {
        let id = format!("id-{}", spec.name);
        present.networks.push(Network { id, spec: Some(spec), ..Network::default() });
    }
    for step in plan.files {
        let (id, spec) = (format!("id-{}", step.spec.name), step.spec);
        let stored = Stored { id, version: 1, spec, has_same_data: false };
        match step.kind {
            FileKind::Secret => present.secrets.push(stored),
            FileKind::Config => present.configs.push(stored),
        }
    }
    for step in plan.services {
        let mut spec = step.spec;
        let task = spec.task.as_mut().unwrap();
        let overlays = task.networks.iter_mut().filter(|it| !it.is_bridge());
        overlays.for_each(|it| it.target = format!("id-{}", it.target));
        let container = task.container.as_mut().unwrap();
        container.secrets.iter_mut().for_each(|it| it.id = format!("id-{}", it.name));
        let previous_spec = step.present.and_then(|old| old.spec);
        present.services.retain(|old| old.name() != spec.name);
        present.services.push(Service { spec: Some(spec), previous_spec, ..Service::default() });
    }
    present.services.retain(|old| !plan.gone.iter().any(|gone| gone.name() == old.name()));
    present
}

/// The changes of a plan, without the table's head.
fn changes(text: &str, present: &Present) -> Vec<String> {
    let shown = planned(text, present, true).unwrap().show();
    let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    shown.lines().filter(|line| !line.starts_with("KIND")).map(words).collect()
}

#[test]
fn what_is_missing_is_created_and_what_is_there_is_left_alone() {
    let first = changes(FILE, &Present::default());
    let expected = [
        "network s_default create",
        "secret s_key create",
        "service s_db create",
        "service s_web create",
    ];
    assert_eq!(first, expected);
    let present = deployed(FILE, Present::default());
    assert_eq!(changes(FILE, &present), ["unchanged services: 2"]);
}

#[test]
fn only_what_differs_is_updated() {
    let present = deployed(FILE, Present::default());
    let other = FILE.replace("db:1", "db:2").replace("    depends_on: [db]\n", "    hostname: x\n");
    let expected = ["service s_db update: image, labels", "service s_web update: other settings"];
    assert_eq!(changes(&other, &present), expected);
}

#[test]
fn an_unchanged_file_leaves_a_restricted_port_alone() {
    let file = "services:\n  web: {image: a, ports: ['8080:80']}\n";
    let mut present = deployed(file, Present::default());
    let endpoint = present.services[0].spec.as_mut().unwrap().endpoint.as_mut().unwrap();
    endpoint.allow_from = vec!["10.0.0.0/8".to_owned()];
    assert_eq!(changes(file, &present), ["unchanged services: 1"]);
}

#[test]
fn services_are_shown_by_their_numbers() {
    let file = "services:\n  s10: {image: a}\n  s2: {image: a}\n";
    let expected = ["network s_default create", "service s_s2 create", "service s_s10 create"];
    assert_eq!(changes(file, &Present::default()), expected);
}

#[test]
fn a_job_runs_again() {
    let job = FILE.replace("image: db:1", "image: db:1\n    deploy: {mode: replicated-job}");
    let present = deployed(&job, Present::default());
    let expected = ["service s_db update: new run", "unchanged services: 1"];
    assert_eq!(changes(&job, &present), expected);
}

#[test]
fn a_scheduled_job_is_left_alone() {
    let file = "services:\n  db: {image: a, deploy: {mode: global-job}}\n";
    let mut present = deployed(file, Present::default());
    let schedule = shoal_api::Schedule { cron: "@daily".into(), ..<_>::default() };
    present.services[0].spec.as_mut().unwrap().schedule = Some(schedule);
    assert_eq!(changes(file, &present), ["unchanged services: 1"]);
}

#[test]
fn other_data_of_a_secret_rolls_its_services_and_the_old_goes_when_no_rollback_needs_it() {
    let mut present = deployed(FILE, Present::default());
    let version = |data: &str| FILE.replace("one", data);
    let changed = changes(&version("two"), &present);
    assert_eq!(changed[1..], ["service s_web update: secrets", "unchanged services: 1"]);
    let stale = |text: &str, present: &Present, prune| {
        let names = planned(text, present, false).unwrap().names;
        let names = names.get(&FileKind::Secret).cloned().unwrap_or_default();
        present.stale("s", FileKind::Secret, &names, prune).len()
    };
    present = deployed(&version("two"), present);
    assert_eq!((present.secrets.len(), stale(&version("two"), &present, false)), (2, 0));
    present = deployed(&version("three"), present);
    assert_eq!((present.secrets.len(), stale(&version("three"), &present, false)), (3, 1));
    let without = "services:\n  db:\n    image: db:1\n";
    present = deployed(without, present);
    assert_eq!((stale(without, &present, false), stale(without, &present, true)), (0, 3));
}

#[test]
fn the_digests_of_an_older_release_are_removed_and_no_task_is_replaced() {
    let second = FILE.replace("one", "two");
    let mut present = deployed(&second, deployed(FILE, Present::default()));
    for stored in &mut present.secrets {
        stored.spec.labels.insert(DATA_LABEL.to_owned(), "salt.0123456789".to_owned());
    }
    let expected = ["secret s_key update: labels", "secret s_key update: labels"];
    assert_eq!(changes(&second, &present), [&expected[..], &["unchanged services: 2"]].concat());
    let steps = planned(&second, &present, false).unwrap().files;
    assert!(steps.iter().all(|step| !step.spec.labels.contains_key(DATA_LABEL)));
}

#[test]
fn services_that_the_files_have_no_more_are_removed_when_asked_for() {
    let present = deployed(FILE, Present::default());
    let without = "services:\n  db:\n    image: db:1\n";
    assert_eq!(changes(without, &present), ["service s_web remove", "unchanged services: 1"]);
    assert!(planned(without, &present, false).unwrap().gone.is_empty());
}

#[test]
fn what_cannot_be_done_is_told_before_anything_is() {
    let refused = |text: &str, present: &Present, expected: &str| {
        let error = planned(text, present, false).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    };
    let none = Present::default();
    let external = "services:\n  a: {image: a, networks: [n]}\nnetworks:\n  n: {external: true}\n";
    refused(external, &none, "f.yml:4: network n is external but does not exist: create it with");
    let external = "services:\n  a: {image: a, secrets: [k]}\nsecrets:\n  k: {external: true}\n";
    refused(external, &none, "f.yml:4: secret k is external but does not exist: create it with");
    let present = deployed(FILE, Present::default());
    let global = FILE.replace("image: db:1", "image: db:1\n    deploy: {mode: global}");
    refused(&global, &present, "f.yml:7: service s_db is replicated and its mode is immutable");
    let mut foreign = present.clone();
    foreign.services[0].spec.as_mut().unwrap().labels.clear();
    refused(FILE, &foreign, "f.yml:7: service s_db exists and does not belong to this stack");
    let named = FILE.replace("content: one", "content: one\n    name: own");
    let present = deployed(&named, Present::default());
    assert_eq!(changes(&named, &present), ["unchanged services: 2"]);
    refused(&named.replace("one", "two"), &present, "f.yml:10: secret own exists with other data");
}

#[test]
fn a_network_that_is_there_keeps_its_settings() {
    let present = deployed(FILE, Present::default());
    let attachable = format!("{FILE}networks:\n  default: {{attachable: true}}\n");
    let plan = planned(&attachable, &present, false).unwrap();
    assert!(plan.stays[0].starts_with("network s_default keeps its settings"), "{:?}", plan.stays);
    assert!(plan.networks.is_empty());
}

#[test]
fn an_external_secret_or_config_that_no_service_uses_need_not_exist() {
    let file = "services: {a: {image: a}}\nsecrets: {k: {external: true}}\n\
                configs: {c: {external: true}}";
    assert!(planned(file, &Present::default(), false).unwrap().files.is_empty());
}

#[test]
fn the_network_bridge_is_always_there() {
    let file =
        "services: {web: {image: a, networks: [bridge]}}\nnetworks: {bridge: {external: true}}";
    let plan = planned(file, &deployed(file, Present::default()), false).unwrap();
    assert!(plan.networks.is_empty() && !plan.services[0].is_due(), "{plan:?}");
}

#[test]
fn a_wrong_option_label_stops_the_plan_with_file_and_line() {
    let file = "services:\n  web: {image: a, deploy: {labels: {shoal.api: readonly}}}";
    let error = planned(file, &Present::default(), false).unwrap_err();
    assert_eq!(error, "f.yml:2: service s_web: invalid label shoal.api: use read-only or full");
}

#[test]
fn a_restriction_that_would_not_hold_stops_the_plan() {
    let file = |service: &str, network: &str| {
        format!(
            "services: {{web: {{image: a, ports: ['80:80'], {service}}}}}\n\
             networks: {{default: {{{network}}}}}"
        )
    };
    let restricted = file("deploy: {labels: {shoal.allow-from: 10.0.0.0/8}}", "");
    let mut present = deployed(&restricted, Present::default());
    labels::apply(present.services[0].spec.as_mut().unwrap(), None).unwrap();
    for (file, present, why) in [
        (file("labels: {shoal.allow-from: 10.0.0.0/8}", ""), <_>::default(), "container label"),
        (file("", "driver_opts: {secure: 1}"), <_>::default(), "does not encrypt"),
        (file("", "internal: true"), present.clone(), "exists and is not internal"),
        (file("", ""), present, "open to all clients"),
    ] {
        let error = planned(&file, &present, false).unwrap_err();
        assert!(error.starts_with("f.yml:") && error.contains(why), "{error}");
    }
}
