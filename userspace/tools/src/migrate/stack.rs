//! The Compose file of a stack, and what the Compose reader says of it.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow};
use serde_json::{Value, json};
use shoal_api::escape::{file_name, terminal, yaml_scalar};
use shoal_stack::{Error, HostContext, Note, Project, Text};

use super::names::Stack;
use super::notes::Notes;
use super::objects::Object;
use super::sections::Sections;
use super::service::Describer;
use super::swarm::{Swarm, items, text};

/// A stack, ready to be deployed.
pub struct StackFile {
    pub stack: String,
    pub path: String,
    pub yaml: String,
    /// Variables without a value, which `stack deploy` would fill from its own environment.
    pub empty_variables: BTreeSet<String>,
}

/// Describes a stack.
///
/// # Errors
/// It is beyond the limits of a Compose file.
pub fn file(
    swarm: &Swarm,
    stack: &Stack<'_>,
    objects: &[Object<'_>],
    notes: &mut Notes,
) -> Result<StackFile> {
    let mut sections = Sections::new(stack.label, objects);
    let path = file_name(&stack.name).context("a stack has no name")? + ".yml";
    let mut describer =
        Describer { swarm, stack: &stack.name, path: &path, sections: &mut sections, notes };
    let services =
        stack.services.iter().map(|(key, it)| (key.clone(), describer.describe(key, it)));
    let services: serde_json::Map<_, _> = services.collect();
    let variables = services.values().flat_map(|it| items(&it["environment"])).map(text);
    let pairs = variables.map(|it| it.split_once('=').unwrap_or((it, "")));
    let empty = pairs.filter(|(name, value)| !name.is_empty() && value.is_empty());
    let empty_variables = empty.map(|(name, _)| name.to_owned()).collect();

    // The reader lays it out as a user would, and then judges the very text that is deployed.
    let project = read(&path, flow(&sections.with(services)));
    let yaml = project.map_err(|error| anyhow!("{}", terminal(&error.to_string())))?.to_yaml();
    match check(&stack.name, &path, yaml.clone()) {
        Ok(found) => found.into_iter().for_each(|note| notes.add(note.at, note.what)),
        Err(Error { at, what }) => {
            notes.add(at, format!("{what}: change {path} before you run the script"));
        }
    }
    Ok(StackFile { stack: stack.name.clone(), path, yaml, empty_variables })
}

/// Why the cluster would refuse an object, if it would.
pub fn refusal(object: &Object<'_>) -> Option<String> {
    let section = format!("{}s", object.kind);
    let file = json!({
        "services": { "user": { "image": "image", &section: [object.name] } },
        &section: { object.name: object.description },
    });
    check("stack", "", flow(&file)).err().map(|error| error.what)
}

/// No variables, and the data of secrets and configs is not at hand.
fn with_outside<T>(then: impl FnOnce(&HostContext<'_>) -> T) -> T {
    let read = |path: &Path, _| match path.ends_with(".env") {
        true => Err(io::ErrorKind::NotFound.into()),
        false => Ok(b"data".to_vec()),
    };
    then(&HostContext {
        directory: Path::new("."),
        profiles: &[],
        variable: &|_| None,
        read: &read,
    })
}

fn read(path: &str, yaml: String) -> Result<Project, Error> {
    let text = Text { name: path.to_owned(), bytes: yaml.into() };
    with_outside(|outside| Project::read(&[text], outside))
}

fn check(stack: &str, path: &str, yaml: String) -> Result<Vec<Note>, Error> {
    with_outside(|outside| Ok(read(path, yaml)?.stack(stack, outside)?.notes))
}

/// YAML in flow style. A dollar sign in a value would begin a variable; keys are not interpolated.
fn flow(value: &Value) -> String {
    match value {
        Value::String(text) => yaml_scalar(&text.replace('$', "$$")).into_owned(),
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(flow)).join(", ")),
        Value::Object(map) => {
            let entries = map.iter().map(|(key, it)| format!("{}: {}", yaml_scalar(key), flow(it)));
            format!("{{{}}}", Vec::from_iter(entries).join(", "))
        }
        other => other.to_string(),
    }
}
