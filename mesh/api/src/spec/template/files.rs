//! Fills in templates in secrets and configs.
//!
//! The placeholders are those of a spec, and also `{{secret "TARGET"}}`, `{{config "TARGET"}}` and
//! `{{env "NAME"}}`, to read what else the task is given. Their values are inserted unchanged, even
//! if they contain placeholders.
//!
//! Source: `SwarmKit`, template/{context,getter}.go.

use std::cell::Cell;

use super::{FILLED_MAX, NodeFacts, Reason, Scope};
use crate::{ContainerSpec, FileKind, FileSpec, Task};

/// A placeholder of a secret or config that cannot be filled in. The error does not quote it, since
/// the text between the braces may itself be secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expanding {what} {name} failed: line {line}: {reason}")]
pub struct FileTemplateError {
    /// `secret` or `config`.
    pub what: &'static str,
    /// Its name.
    pub name: String,
    /// Line of the placeholder, from 1 on; 0 if the file is not text.
    pub line: usize,
    /// What is wrong with it.
    pub reason: Reason,
}

/// The data of a task's file. If it has a template driver, its placeholders are filled in.
///
/// * `task` - the task, with the placeholders of its spec filled in.
/// * `read` - returns the secrets and configs that the task refers to, by id.
///
/// # Errors
/// The first placeholder that cannot be filled in.
pub fn expand_file<'f>(
    (kind, file): (FileKind, &FileSpec),
    task: &Task,
    node: &NodeFacts,
    read: impl Fn(FileKind, &str) -> Option<&'f FileSpec>,
) -> Result<Vec<u8>, FileTemplateError> {
    if file.template_driver.is_empty() {
        return Ok(file.data.to_vec());
    }
    let failed = |line, reason| FileTemplateError {
        what: kind.word(),
        name: file.name.clone(),
        line,
        reason,
    };
    let own = |what, target: &str| Reason::NotText { what, target: target.to_owned() };
    let text = str::from_utf8(&file.data).map_err(|_| failed(0, own(kind.word(), &file.name)))?;
    let none = ContainerSpec::default();
    let container = task.spec.as_ref().and_then(|spec| spec.container.as_ref()).unwrap_or(&none);
    let other = |kind: FileKind, target: &str| {
        let mut files = container.files().filter(|(of, _)| *of == kind);
        let found = files.find(|(_, reference)| reference.target == target);
        let found = found.and_then(|(_, reference)| read(kind, &reference.id));
        let (what, target) = (kind.word(), target.to_owned());
        let found = found.ok_or_else(|| Reason::NoFile { what, target: target.clone() })?;
        let text = str::from_utf8(&found.data).map_err(|_| Reason::NotText { what, target })?;
        Ok(text.to_owned())
    };
    let env = |name: &str| {
        let entries = container.env.iter().filter_map(|entry| entry.split_once('='));
        let found = entries.rev().find(|(key, _)| *key == name);
        found.map(|(_, value)| value.to_owned()).unwrap_or_default()
    };
    let function = |name: &str, argument: &str| match name {
        "secret" => Some(other(FileKind::Secret, argument)),
        "config" => Some(other(FileKind::Config, argument)),
        "env" => Some(Ok(env(argument))),
        _ => None,
    };
    let scope = Scope { task, node, left: Cell::new(FILLED_MAX), function: &function };
    let filled = scope.filled(text);
    filled
        .map(String::into_bytes)
        .map_err(|(place, reason)| failed(1 + text[..place.start].matches('\n').count(), reason))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FileReference, TaskSpec};

    fn file(name: &str, data: &[u8]) -> FileSpec {
        FileSpec { name: name.into(), data: data.to_vec().into(), ..FileSpec::default() }
    }

    fn check(text: &str, expected: Result<&str, &str>) {
        let refer = |id: &str, target: &str| FileReference {
            id: id.into(),
            target: target.into(),
            ..FileReference::default()
        };
        let container = ContainerSpec {
            env: vec!["LEVEL=low".into(), "LEVEL=high".into()],
            secrets: vec![refer("s1", "key"), refer("s2", "bytes"), refer("gone", "gone")],
            configs: vec![refer("c1", "/etc/part")],
            ..ContainerSpec::default()
        };
        let spec = TaskSpec { container: Some(container), ..TaskSpec::default() };
        let task = Task { slot: 3, spec: Some(spec.into()), ..Task::default() };
        let (key, bytes) = (file("a", b"{{pass}}"), file("b", &[0xff]));
        let part = file("c", b"part");
        let read = |kind, id: &str| match (kind, id) {
            (FileKind::Secret, "s1") => Some(&key),
            (FileKind::Secret, "s2") => Some(&bytes),
            (FileKind::Config, "c1") => Some(&part),
            _ => None,
        };
        let template_driver = "golang".into();
        let templated = FileSpec { template_driver, ..file("app.conf", text.as_bytes()) };
        let got = expand_file((FileKind::Config, &templated), &task, &NodeFacts::default(), read);
        let got = got.map(|data| String::from_utf8(data).unwrap()).map_err(|it| it.to_string());
        assert_eq!(got, expected.map(str::to_owned).map_err(str::to_owned), "{text}");
        let plain = file("plain", text.as_bytes());
        let same = expand_file((FileKind::Config, &plain), &task, &NodeFacts::default(), read);
        assert_eq!(same.unwrap(), text.as_bytes(), "without a driver it stays as it is");
    }

    #[test]
    fn a_file_reads_the_others_of_its_task() {
        check("slot={{.Task.Slot}}\n", Ok("slot=3\n"));
        check("{{ secret \"key\" }} {{config `/etc/part`}}", Ok("{{pass}} part"));
        check("{{env \"LEVEL\"}}<{{env \"NONE\"}}>", Ok("high<>"));
    }

    #[test]
    fn what_cannot_be_filled_in_is_said_by_its_line_and_not_quoted() {
        let unknown = "expanding config app.conf failed: line 2: unknown placeholder";
        check("a\n{{b}}", Err(unknown));
        check("\n{{hash \"x\"}}", Err(unknown));
        let none = "expanding config app.conf failed: line 1: secret target none not found";
        check("{{secret \"none\"}}", Err(none));
        let gone = "expanding config app.conf failed: line 1: secret target gone not found";
        check("{{secret \"gone\"}}", Err(gone));
        let bytes = "expanding config app.conf failed: line 1: secret target bytes is not text";
        check("{{secret \"bytes\"}}", Err(bytes));
        check("{{", Err("expanding config app.conf failed: line 1: unclosed action"));
    }
}
