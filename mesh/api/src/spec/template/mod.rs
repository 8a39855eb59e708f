//! Fills in templates in a spec, like `{{.Task.Slot}}` in a host name or mount, for each task.
//!
//! The managers check the placeholders when the service is created, and the agent of the task's
//! node fills them in. Of Go's template language only these forms are known: the fields below,
//! `{{index .Service.Labels "KEY"}}`, and `{{"TEXT"}}` to write braces. All else is refused.
//!
//! Secrets and configs may have placeholders, too: see `template/files.rs`. A placeholder is only
//! looked up; [`render`] evaluates the whole language for `--format` and for log tags.
//!
//! Source: `SwarmKit`, template/{context,expand}.go.

mod files;
pub mod functions;
pub mod render;
pub mod syntax;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Range;

use serde_json::Value;

pub use self::files::{FileTemplateError, expand_file};
use self::syntax::{Call, Dialect, Operand};
use crate::{ContainerSpec, Mount, Task};

/// Bytes that the placeholders of one spec may be replaced by. A spec of 64 KiB could name its
/// service's labels some thousand times. More than this does not fit in a process's environment
/// anyway.
const FILLED_MAX: usize = 1 << 20;

const DIALECT: Dialect = Dialect { functions: &["index", "secret", "config", "env"], unquote };

/// A placeholder that cannot be filled in.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expanding {field} failed: {placeholder}: {reason}")]
pub struct TemplateError {
    /// `hostname`, `env`, `mounts`.
    pub field: &'static str,
    /// The placeholder as written.
    pub placeholder: String,
    /// What is wrong with it.
    pub reason: Reason,
}

/// What is wrong with a placeholder.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// The closing braces are missing.
    #[error("unclosed action")]
    Unclosed,
    /// No such placeholder.
    #[error("unknown placeholder")]
    Unknown,
    /// The service has no such label.
    #[error("map has no entry for key {0:?}")]
    NoLabel(String),
    /// All placeholders of the spec together give too much text.
    #[error("the expanded template exceeds {FILLED_MAX} bytes")]
    TooLong,
    /// The task has no such secret or config.
    #[error("{what} target {target} not found")]
    NoFile {
        /// `secret` or `config`.
        what: &'static str,
        /// As written.
        target: String,
    },
    /// The secret or config is not text.
    #[error("{what} target {target} is not text")]
    NotText {
        /// `secret` or `config`.
        what: &'static str,
        /// As written.
        target: String,
    },
}

/// What placeholders can say about the task's node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeFacts {
    /// The node's id.
    pub id: String,
    /// The node's host name.
    pub hostname: String,
    /// `linux`.
    pub os: String,
    /// As the node describes itself.
    pub arch: String,
}

/// Checks that every placeholder of a spec can be filled in.
///
/// * `service_labels` - labels of the service, not of the container.
///
/// # Errors
/// The first placeholder that cannot be filled in.
pub fn check(
    container: &ContainerSpec,
    service_labels: &BTreeMap<String, String>,
) -> Result<(), TemplateError> {
    let task = Task { service_labels: service_labels.clone(), ..Task::default() };
    expand(&mut container.clone(), &task, &NodeFacts::default())
}

/// Fills in all placeholders of a task's container.
///
/// # Errors
/// The first placeholder that cannot be filled in. `container` is only partly filled in then, and
/// of no use.
pub fn expand(
    container: &mut ContainerSpec,
    task: &Task,
    node: &NodeFacts,
) -> Result<(), TemplateError> {
    let scope = Scope { task, node, left: Cell::new(FILLED_MAX), function: &|_, _| None };
    scope.fill("hostname", &mut container.hostname)?;
    for entry in &mut container.env {
        scope.fill("env", entry)?;
    }
    for text in container.mounts.iter_mut().flat_map(texts) {
        scope.fill("mounts", text)?;
    }
    Ok(())
}

/// The host name that the service's spec gives a task, if it can be filled in.
#[must_use]
pub fn hostname(task: &Task, node: impl FnOnce() -> NodeFacts) -> Option<String> {
    let hostname = &task.spec.as_ref()?.container.as_ref()?.hostname;
    if hostname.is_empty() {
        return None;
    }
    let (mut hostname, node) = (hostname.clone(), &node());
    let scope = Scope { task, node, left: Cell::new(FILLED_MAX), function: &|_, _| None };
    scope.fill("hostname", &mut hostname).ok()?;
    Some(hostname)
}

/// A mount's source as it is for a task, if it can be filled in.
pub(crate) fn mount_source(mount: &Mount, task: &Task, node: &NodeFacts) -> Option<String> {
    let scope = Scope { task, node, left: Cell::new(FILLED_MAX), function: &|_, _| None };
    scope.filled(&mount.source).ok()
}

/// Whether a task must carry its service's labels: a placeholder in the spec needs them, or one in
/// a secret or config might.
#[must_use]
pub fn names_service_labels(container: &ContainerSpec) -> bool {
    let named = |text: &str| text.contains("{{") && text.contains(".Service.Labels");
    let mut mounts = container.mounts.clone();
    container.files().next().is_some()
        || named(&container.hostname)
        || container.env.iter().any(|entry| named(entry))
        || mounts.iter_mut().flat_map(texts).any(|text| named(text))
}

/// The task's name: `web.1.TASK`, or `web.NODE.TASK` for global services.
#[must_use]
pub fn task_name(task: &Task) -> String {
    // It is a DNS name too, which cannot have an address's colons.
    let name = if task.is_forwarder() { task.service_name.clone() } else { task.name() };
    format!("{name}.{}", task.id)
}

/// Labels that every task's container has, beside those of its spec; Docker's names.
#[must_use]
pub fn system_labels(task: &Task) -> BTreeMap<String, String> {
    [
        ("com.docker.swarm.task", String::new()),
        ("com.docker.swarm.task.id", task.id.clone()),
        ("com.docker.swarm.task.name", task_name(task)),
        ("com.docker.swarm.node.id", task.node_id.clone()),
        ("com.docker.swarm.service.id", task.service_id.clone()),
        ("com.docker.swarm.service.name", task.service_name.clone()),
    ]
    .map(|(name, value)| (name.to_owned(), value))
    .into()
}

/// All texts of a mount that may have placeholders.
fn texts(mount: &mut Mount) -> impl Iterator<Item = &mut String> {
    [&mut mount.source, &mut mount.target]
        .into_iter()
        .chain(mount.driver_options.values_mut())
        .chain(mount.labels.values_mut())
}

/// The values that placeholders can stand for.
struct Scope<'a> {
    task: &'a Task,
    node: &'a NodeFacts,
    /// Bytes that may still be filled in.
    left: Cell<usize>,
    /// Functions with one text as argument, by name; `None` if there is no such function.
    function: &'a Function<'a>,
}

type Function<'a> = dyn Fn(&str, &str) -> Option<Result<String, Reason>> + 'a;

impl Scope<'_> {
    fn fill(&self, field: &'static str, text: &mut String) -> Result<(), TemplateError> {
        if text.contains("{{") {
            let failed = |(place, reason): (Range<usize>, Reason)| TemplateError {
                field,
                placeholder: text[place].to_owned(),
                reason,
            };
            *text = self.filled(text).map_err(failed)?;
        }
        Ok(())
    }

    /// Fills in all placeholders of a text. If one cannot be filled in, returns where it is and
    /// why.
    fn filled(&self, text: &str) -> Result<String, (Range<usize>, Reason)> {
        let mut filled = String::with_capacity(text.len());
        let mut at = 0;
        while let Some(start) = text[at..].find("{{").map(|start| at + start) {
            filled.push_str(&text[at..start]);
            let inside = &text[start + 2..];
            let Some(length) = syntax::action(inside) else {
                let end = inside.find("}}").map_or(text.len(), |end| start + end + 4);
                return Err((start..end, Reason::Unclosed));
            };
            at = start + length + 4;
            let value = self.value(&inside[..length]).map_err(|reason| (start..at, reason))?;
            let left = self.left.get().checked_sub(value.len());
            self.left.set(left.ok_or((start..at, Reason::TooLong))?);
            filled.push_str(&value);
        }
        filled.push_str(&text[at..]);
        Ok(filled)
    }

    fn value(&self, action: &str) -> Result<String, Reason> {
        let Call { function, operands } = syntax::call(action, &DIALECT).ok_or(Reason::Unknown)?;
        match (function.as_deref(), &operands[..]) {
            (None, [Operand::Literal(Value::String(text))]) => Ok(text.clone()),
            (None, [Operand::Dot(path)]) => self.field(path),
            (Some("index"), [Operand::Dot(path), Operand::Literal(Value::String(key))])
                if *path == ["Service", "Labels"] =>
            {
                Ok(self.task.service_labels.get(key).cloned().unwrap_or_default())
            }
            (Some(function), [Operand::Literal(Value::String(text))]) => {
                (self.function)(function, text).unwrap_or(Err(Reason::Unknown))
            }
            _ => Err(Reason::Unknown),
        }
    }

    fn field(&self, path: &[String]) -> Result<String, Reason> {
        let (task, node) = (self.task, self.node);
        let path: Vec<_> = path.iter().map(String::as_str).collect();
        Ok(match path[..] {
            ["Service", "ID"] => task.service_id.clone(),
            ["Service", "Name"] => task.service_name.clone(),
            ["Service", "Labels"] => go_map(&task.service_labels),
            ["Node", "ID"] => node.id.clone(),
            ["Node", "Hostname"] => node.hostname.clone(),
            ["Node", "Platform", "OS"] => node.os.clone(),
            ["Node", "Platform", "Architecture"] => node.arch.clone(),
            ["Task", "ID"] => task.id.clone(),
            ["Task", "Name"] => task_name(task),
            // For global services the node, as in Docker.
            ["Task", "Slot"] => task.place(),
            ["Service", "Labels", key] => {
                let label = task.service_labels.get(key);
                label.cloned().ok_or_else(|| Reason::NoLabel(key.to_owned()))?
            }
            _ => return Err(Reason::Unknown),
        })
    }
}

/// As Go prints a map: `map[a:1 b:2]`.
fn go_map(map: &BTreeMap<String, String>) -> String {
    let mut text = String::from("map[");
    for (number, (key, value)) in map.iter().enumerate() {
        let blank = if number == 0 { "" } else { " " };
        write!(text, "{blank}{key}:{value}").expect("a string takes all");
    }
    text + "]"
}

/// Reads a string whose only escape sequences are `\"` and `\\`, as in earlier releases.
fn unquote(quoted: &str) -> Option<String> {
    let inside = quoted.strip_prefix('"')?.strip_suffix('"')?;
    let parts: Vec<_> = inside.split(r"\\").map(|part| part.replace(r#"\""#, "\"")).collect();
    parts.iter().all(|part| !part.contains('\\')).then(|| parts.join(r"\"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task() -> Task {
        Task {
            id: "t1".into(),
            service_id: "s1".into(),
            service_name: "web".into(),
            slot: 3,
            node_id: "n1".into(),
            service_labels: [("tier", "front"), ("a.b", "dotted")]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            ..Task::default()
        }
    }

    fn node() -> NodeFacts {
        let [id, hostname, os, arch] = ["n1", "host1", "linux", "x86_64"].map(str::to_owned);
        NodeFacts { id, hostname, os, arch }
    }

    fn check_text(text: &str, expected: Result<&str, &str>) {
        let mut container = ContainerSpec { env: vec![text.into()], ..ContainerSpec::default() };
        let got = expand(&mut container, &task(), &node()).map(|()| container.env[0].clone());
        let got = got.map_err(|error| error.to_string());
        assert_eq!(got, expected.map(str::to_owned).map_err(str::to_owned), "{text}");
    }

    #[test]
    fn every_field_of_docker_is_filled_in() {
        check_text("A={{.Service.ID}} {{.Service.Name}}", Ok("A=s1 web"));
        check_text("A={{ .Node.ID }}/{{.Node.Hostname}}", Ok("A=n1/host1"));
        check_text("{{.Node.Platform.OS}}-{{.Node.Platform.Architecture}}", Ok("linux-x86_64"));
        check_text("{{.Task.ID}} {{.Task.Name}} {{.Task.Slot}}", Ok("t1 web.3.t1 3"));
        check_text("{{.Service.Labels}}", Ok("map[a.b:dotted tier:front]"));
        check_text("{{.Service.Labels.tier}}", Ok("front"));
        check_text("{{index .Service.Labels \"a.b\"}}", Ok("dotted"));
        check_text("<{{index .Service.Labels `none`}}>", Ok("<>"));
    }

    #[test]
    fn text_without_placeholders_and_quoted_braces_stay() {
        check_text("A={x} }} $HOME", Ok("A={x} }} $HOME"));
        check_text("A={{\"{{\"}}.Task{{`}}`}}", Ok("A={{.Task}}"));
        check_text("{{\"a\\\"b\"}}", Ok("a\"b"));
        check_text(r#"{{"\\\"\\n\\"}}"#, Ok(r#"\"\n\"#));
        check_text("{{\"a\nb\"}}", Ok("a\nb"));
    }

    #[test]
    fn no_spec_becomes_larger_than_a_task_could_bear() {
        let labels = [("long".to_owned(), "x".repeat(30_000))].into();
        let env = vec!["A={{.Service.Labels}}".to_owned(); 1_000];
        let container = ContainerSpec { env, ..ContainerSpec::default() };
        let error = check(&container, &labels).unwrap_err().to_string();
        let expected = "expanding env failed: {{.Service.Labels}}: the expanded template exceeds \
                        1048576 bytes";
        assert_eq!(error, expected);
    }

    #[test]
    fn what_is_no_placeholder_is_refused() {
        let unknown =
            |placeholder: &str| format!("expanding env failed: {placeholder}: unknown placeholder");
        for bad in [
            "{{.Foo}}",
            "{{}}",
            "{{.Task.Slot.X}}",
            "{{join \",\" .Task.ID}}",
            "{{index .Task \"x\"}}",
            "{{.Service.Labels.a.b}}",
            "{{-.Task.ID}}",
            "{{- .Task.ID}}",
            "{{(.Task.ID)}}",
            "{{.Task.ID | index}}",
            "{{1}}",
            "{{\"\\n\"}}",
        ] {
            check_text(bad, Err(&unknown(bad)));
        }
        for bad in ["{{", "{{.Task.ID", "{{\"}}"] {
            check_text(bad, Err(&format!("expanding env failed: {bad}: unclosed action")));
        }
        check_text(
            "{{.Service.Labels.none}}",
            Err(
                "expanding env failed: {{.Service.Labels.none}}: map has no entry for key \"none\"",
            ),
        );
    }

    #[test]
    fn hostname_and_mounts_are_filled_in_too_and_nothing_else_is() {
        let mount = Mount {
            source: "vol-{{.Task.Slot}}".into(),
            target: "/{{.Service.Name}}".into(),
            labels: [("slot".to_owned(), "{{.Task.Slot}}".to_owned())].into(),
            ..Mount::default()
        };
        let mut container = ContainerSpec {
            hostname: "{{.Service.Name}}-{{.Task.Slot}}".into(),
            args: vec!["{{.Task.ID}}".into()],
            mounts: vec![mount],
            ..ContainerSpec::default()
        };
        assert!(!names_service_labels(&container));
        check(&container, &BTreeMap::new()).unwrap();
        expand(&mut container, &task(), &node()).unwrap();
        assert_eq!(
            (container.hostname.as_str(), container.args[0].as_str()),
            ("web-3", "{{.Task.ID}}")
        );
        let mount = &container.mounts[0];
        assert_eq!((mount.source.as_str(), mount.target.as_str()), ("vol-3", "/web"));
        assert_eq!(mount.labels["slot"], "3");
    }

    #[test]
    fn the_check_knows_the_services_labels() {
        let mut container = ContainerSpec {
            hostname: "{{.Service.Labels.tier}}".into(),
            ..ContainerSpec::default()
        };
        assert!(names_service_labels(&container));
        check(&container, &task().service_labels).unwrap();
        let error = check(&container, &BTreeMap::new()).unwrap_err();
        assert_eq!((error.field, error.reason), ("hostname", Reason::NoLabel("tier".into())));
        container.hostname = "{{.Tier}}".into();
        assert_eq!(check(&container, &BTreeMap::new()).unwrap_err().reason, Reason::Unknown);
    }

    #[test]
    fn a_task_without_a_slot_is_named_by_its_node() {
        let global = Task { slot: 0, ..task() };
        assert_eq!(task_name(&global), "web.n1.t1");
        assert_eq!(system_labels(&global)["com.docker.swarm.task.name"], "web.n1.t1");
        assert_eq!(system_labels(&task()).len(), 6);
    }
}
