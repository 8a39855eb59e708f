//! The details of a dry run: old and new values, and how many tasks are replaced.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use shoal_api::{ServiceMode, ServiceSpec, dirty, escape, labels};

use crate::inspect::spec;

/// The fields whose texts are known to hold no credentials, by their paths without indices. Numbers
/// and booleans are shown too. Any other value is hidden, since dry runs end up in CI logs.
const SHOWN: [(&str, &str); 17] = [
    ("", "Image Hostname Dir User Groups Hosts StopSignal CapabilityAdd CapabilityDrop"),
    ("", "Ulimits.Name LogDriver.Name RestartPolicy.Condition VolumeOverlap Autoscale.ScaleOn"),
    ("Mounts.", "Type Source Target BindOptions.Propagation"),
    ("Mounts.VolumeOptions.", "Subpath DriverConfig.Name"),
    ("Devices.", "PathOnHost PathInContainer CgroupPermissions"),
    ("Secrets.", "SecretName File.Name File.UID File.GID"),
    ("Configs.", "ConfigName File.Name File.UID File.GID"),
    ("DNSConfig.", "Nameservers Search"),
    ("Networks.", "Target Aliases"),
    ("Placement.", "Constraints Preferences.Spread.SpreadDescriptor RescheduleAfter"),
    ("Placement.Platforms.", "Architecture OS"),
    ("UpdateConfig.", "FailureAction Order"),
    ("RollbackConfig.", "FailureAction Order"),
    ("EndpointSpec.", "Mode Affinity AllowFrom DenyFrom"),
    ("EndpointSpec.Ports.", "Name Protocol PublishMode HostIP"),
    ("Schedule.", "Cron TimeZone Overlap"),
    ("Balancing.", "Prefer Backends.Address"),
];

/// * `running` - how many tasks the service runs now.
pub(super) fn show(old: &ServiceSpec, new: &ServiceSpec, running: u64) -> String {
    let mut new = new.clone();
    // The plan has refused a wrong label.
    let _ = labels::apply(&mut new, Some(old));
    let staying =
        if new.mode() == ServiceMode::Replicated { running.min(new.replicas) } else { running };
    let effect = match (dirty::stands_for(old, &new), dirty::same_nodes(old, &new)) {
        _ if new.mode().is_job() => "applies to its next run".to_owned(),
        (true, true) => "replaces no task".to_owned(),
        (true, false) => "replaces only tasks whose nodes are no longer eligible".to_owned(),
        _ if new.balancing().canary != 0 => {
            format!("starts a canary; its promotion replaces {staying} tasks")
        }
        _ => format!("replaces {staying} of {running} running tasks"),
    };
    let [before, after] = [old, &new].map(|it| BTreeMap::from_iter(leaves("", &spec::service(it))));
    let mut text = format!("\n{}: {effect}\n", new.name);
    for path in BTreeSet::from_iter(before.keys().chain(after.keys())) {
        let values = [&before, &after].map(|it| it.get(path));
        if values[0] != values[1] {
            let path =
                path.trim_start_matches(".TaskTemplate").trim_start_matches(".ContainerSpec");
            let path = path.trim_start_matches('.');
            let [from, to] = values.map(|value| match value {
                None => "(none)".to_owned(),
                Some(value) if is_harmless(path, value) => value.to_string(),
                Some(_) => "(hidden)".to_owned(),
            });
            text += &escape::terminal(&format!("  {path}: {from} -> {to}"));
            text.push('\n');
        }
    }
    text
}

fn is_harmless(path: &str, value: &Value) -> bool {
    let keys = path.split('.').map(|key| key.split_once('[').map_or(key, |(key, _)| key));
    let field = Vec::from_iter(keys).join(".");
    let is_listed = |(parent, names): &(&str, &str)| {
        field.strip_prefix(parent).is_some_and(|name| names.split(' ').any(|it| it == name))
    };
    value.is_number() || value.is_boolean() || SHOWN.iter().any(is_listed)
}

/// Each value with its path. A list of strings is one value.
fn leaves(path: &str, value: &Value) -> Vec<(String, Value)> {
    match value {
        Value::Object(fields) => {
            fields.iter().flat_map(|(key, it)| leaves(&format!("{path}.{key}"), it)).collect()
        }
        Value::Array(items) if path.rsplit('.').next() == Some("Env") => {
            let variables = items
                .iter()
                .filter_map(Value::as_str)
                .map(|it| it.split_once('=').unwrap_or((it, "")));
            variables.map(|(name, value)| (format!("{path}.{name}"), value.into())).collect()
        }
        Value::Array(items) if items.iter().all(Value::is_object) => items
            .iter()
            .enumerate()
            .flat_map(|(at, it)| leaves(&format!("{path}[{at}]"), it))
            .collect(),
        Value::Null => Vec::new(),
        other => vec![(path.to_owned(), other.clone())],
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{ContainerSpec, TaskSpec};

    use super::*;
    use crate::stack::round_trip_tests::stack;

    #[test]
    fn a_password_is_hidden_wherever_a_file_may_put_it() {
        let file = "services:\n  web:\n    image: a:VERSION\n    ports: ['VERSION:80']
    entrypoint: run PASSWORD
    command: --requirepass PASSWORD
    environment: {Image: PASSWORD}
    healthcheck: {test: ping PASSWORD, retries: VERSION}
    labels: {Image: PASSWORD}
    logging: {driver: splunk, options: {splunk-token: PASSWORD}}
    networks: {default: {driver_opts: {key: PASSWORD}}}
    volumes: [dataVERSION:/data]
    deploy: {labels: {shoal.ready: 'http:80/?token=PASSWORD'}}
volumes: {dataVERSION: {driver_opts: {o: password=PASSWORD}}}";
        let [old, new] = ["1", "2"].map(|version| {
            let file = file.replace("PASSWORD", "hunterVERSION").replace("VERSION", version);
            stack(&file).services.remove(0).spec
        });
        let shown = show(&old, &new, 1);
        assert!(!shown.contains("hunter"), "{shown}");
        for line in [
            "Args: (hidden) -> (hidden)",
            "Healthcheck.Test: (hidden) -> (hidden)",
            "Readiness.Check: (none) -> (hidden)",
            "Healthcheck.Retries: 1 -> 2",
            "Mounts[0].Source: \"s_data1\" -> \"s_data2\"",
            "EndpointSpec.Ports[0].PublishedPort: 1 -> 2",
        ] {
            assert!(shown.contains(line), "{line}: {shown}");
        }
    }

    #[test]
    fn values_and_replaced_tasks_are_shown_and_variables_are_not() {
        let spec = |image: &str, replicas| {
            let container = ContainerSpec {
                image: image.into(),
                env: vec![format!("KEY={image}")],
                ..<_>::default()
            };
            let task = Some(TaskSpec { container: Some(container), ..<_>::default() }.into());
            ServiceSpec { name: "web".into(), task, replicas, ..<_>::default() }
        };
        assert_eq!(
            show(&spec("a", 3), &spec("a", 0), 3),
            "\nweb: replaces no task\n  Mode.Replicated.Replicas: 3 -> 0\n"
        );
        assert_eq!(
            show(&spec("a", 3), &spec("b", 3), 3),
            "\nweb: replaces 3 of 3 running tasks\n  Env.KEY: (hidden) -> (hidden)\n  Image: \"a\" -> \"b\"\n"
        );
    }
}
