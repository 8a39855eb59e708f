//! The details of a dry run: old and new values, and how many tasks are replaced.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use shoal_api::{ServiceMode, ServiceSpec, dirty, escape, labels};

use crate::inspect::spec;

/// Fields whose values may be credentials, which must stay out of CI logs.
const HIDDEN: [&str; 4] = [".Env.", "Labels.", ".Options.", ".Privileges."];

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
        let is_hidden = HIDDEN.iter().any(|it| path.contains(it));
        let values = [&before, &after].map(|it| it.get(path));
        let [from, to] =
            values.map(|it| it.map_or("(none)", |it| if is_hidden { "(hidden)" } else { it }));
        if values[0] != values[1] {
            let path =
                path.trim_start_matches(".TaskTemplate").trim_start_matches(".ContainerSpec");
            text +=
                &escape::terminal(&format!("  {}: {from} -> {to}", path.trim_start_matches('.')));
            text.push('\n');
        }
    }
    text
}

/// Each value with its path. A list of strings is one value.
fn leaves(path: &str, value: &Value) -> Vec<(String, String)> {
    match value {
        Value::Object(fields) => {
            fields.iter().flat_map(|(key, it)| leaves(&format!("{path}.{key}"), it)).collect()
        }
        Value::Array(items) if path.rsplit('.').next() == Some("Env") => {
            let variables = items
                .iter()
                .filter_map(Value::as_str)
                .map(|it| it.split_once('=').unwrap_or((it, "")));
            variables.map(|(name, value)| (format!("{path}.{name}"), value.to_owned())).collect()
        }
        Value::Array(items) if items.iter().all(Value::is_object) => items
            .iter()
            .enumerate()
            .flat_map(|(at, it)| leaves(&format!("{path}[{at}]"), it))
            .collect(),
        Value::Null => Vec::new(),
        other => vec![(path.to_owned(), other.to_string())],
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{ContainerSpec, TaskSpec};

    use super::*;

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
