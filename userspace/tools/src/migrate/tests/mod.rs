//! `migrate` against a mock engine. A real shell runs the script, and the Compose reader judges the
//! stack files.

use std::fs;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use shoal_api::{ContainerSpec, ServiceSpec, Task, template};
use shoal_stack::NAMESPACE_LABEL;

use self::harness::*;
use super::{Args, run};

mod fidelity;
mod harness;
mod layout;
mod notes;
mod output;
mod script;
mod text;

/// A service of a stack, or of none if that is empty. `task` adds to its task template.
fn service(stack: &str, name: &str, mut task: Value) -> Value {
    if task["ContainerSpec"]["Image"].is_null() {
        task["ContainerSpec"]["Image"] = "web:1".into();
    }
    json!({ "ID": "id", "Spec": { "Name": name, "Labels": labels(stack), "TaskTemplate": task } })
}

fn labels(stack: &str) -> Value {
    if stack.is_empty() { json!({}) } else { json!({ NAMESPACE_LABEL: stack }) }
}

/// Its name is its id, too.
fn network(stack: &str, name: &str) -> Value {
    json!({
        "Id": name, "Name": name, "Scope": "swarm", "Driver": "overlay", "Labels": labels(stack),
    })
}

fn container(spec: &ServiceSpec) -> &ContainerSpec {
    spec.task.as_ref().unwrap().container.as_ref().unwrap()
}

/// Paths of all that is below a directory.
fn tree(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    entries
        .map(|entry| entry.unwrap().path())
        .flat_map(|it| [tree(&it), vec![it]].concat())
        .collect()
}
