//! The secrets and configs of this node's tasks and their logins for registries, as the managers
//! sent them.
//!
//! They are kept in memory and nowhere else, so a daemon that starts has none until its first
//! session: a task that needs them waits for that. What a complete set lacks is not there any more.

use std::collections::HashMap;
use std::sync::Arc;

use shoal_api::assignment_change::Item;
use shoal_api::template::{FileTemplateError, NodeFacts, expand_file};
use shoal_api::{
    Assignments, AssignmentsType, ContainerSpec, FileKind, FileSpec, PullOptions, Task,
};
use shoal_runtime::MemoryFile;
use tokio::sync::watch;

/// Why a task cannot have its files.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FileError {
    /// It was removed since the service referred to it.
    #[error("{what} not found: {name}")]
    Gone {
        /// `secret` or `config`.
        what: &'static str,
        /// As the task's spec has it.
        name: String,
    },
    /// A placeholder means nothing.
    #[error(transparent)]
    Template(#[from] FileTemplateError),
}

/// What this node was sent. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Secrets {
    node: Arc<NodeFacts>,
    held: Arc<watch::Sender<CurrentSecrets>>,
}

#[derive(Debug, Default)]
struct CurrentSecrets {
    files: HashMap<(FileKind, String), FileSpec>,
    /// By task.
    logins: HashMap<String, PullOptions>,
    /// A complete set has come since the daemon's start.
    complete: bool,
}

impl CurrentSecrets {
    /// Notes a task's login; whether that may be news for somebody.
    fn log_in(&mut self, task: &Task, gone: bool) -> bool {
        let login = task.spec.as_ref().and_then(|spec| spec.login()).filter(|_| !gone);
        match login {
            Some(login) => {
                self.logins.insert(task.id.clone(), login.clone()).as_ref() != Some(login)
            }
            None => self.logins.remove(&task.id).is_some(),
        }
    }

    fn get(&self, kind: FileKind, id: &str) -> Option<&FileSpec> {
        self.files.get(&(kind, id.to_owned()))
    }
}

impl Secrets {
    /// * `node` - for placeholders.
    pub(crate) fn new(node: NodeFacts) -> Self {
        Self { node: Arc::new(node), held: Arc::new(watch::Sender::new(CurrentSecrets::default())) }
    }

    /// Takes in what the managers say that this node needs. To be called before tasks hear of
    /// theirs.
    pub(crate) fn assign(&self, assignments: &Assignments) {
        let complete = assignments.r#type() == AssignmentsType::Complete;
        self.held.send_if_modified(|held| {
            let mut changed = complete;
            if complete {
                *held = CurrentSecrets { complete, ..CurrentSecrets::default() };
            }
            for change in &assignments.changes {
                let (key, spec) = match &change.item {
                    Some(Item::Task(task)) => {
                        changed |= held.log_in(task, change.remove);
                        continue;
                    }
                    Some(Item::Secret(it)) => ((FileKind::Secret, it.id.clone()), &it.spec),
                    Some(Item::Config(it)) => ((FileKind::Config, it.id.clone()), &it.spec),
                    _ => continue,
                };
                changed = true;
                match spec.as_ref().filter(|_| !change.remove) {
                    Some(spec) => drop(held.files.insert(key, spec.clone())),
                    None => drop(held.files.remove(&key)),
                }
            }
            changed
        });
    }

    /// The files of a task, as soon as it is known what there is.
    ///
    /// # Errors
    /// One is gone, or cannot be filled in.
    pub(crate) async fn files(&self, task: &Task) -> Result<Vec<MemoryFile>, FileError> {
        let container = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
        let Some(container) = container.filter(|it| it.files().next().is_some()) else {
            return Ok(Vec::new());
        };
        let mut held = self.held.subscribe();
        let known = held.wait_for(|held| {
            held.complete || container.files().all(|(kind, it)| held.get(kind, &it.id).is_some())
        });
        let held = known.await.expect("this holds the other end");
        self.expand(&held, task, container)
    }

    /// The login for the registry of a task's image, as soon as it is known. It is not written down
    /// with the task, so a task of an earlier daemon has an empty one.
    pub(crate) async fn login(&self, task: &Task) -> Option<PullOptions> {
        let login = task.spec.as_ref()?.login()?;
        if !login.registry_auth.is_empty() {
            return Some(login.clone());
        }
        let mut held = self.held.subscribe();
        let known = held.wait_for(|held| held.complete || held.logins.contains_key(&task.id)).await;
        known.expect("this holds the other end").logins.get(&task.id).cloned()
    }

    fn expand(
        &self,
        held: &CurrentSecrets,
        task: &Task,
        container: &ContainerSpec,
    ) -> Result<Vec<MemoryFile>, FileError> {
        let file = |(kind, reference): (FileKind, &shoal_api::FileReference)| {
            let (what, name) = (kind.word(), reference.name.clone());
            let spec = held.get(kind, &reference.id).ok_or(FileError::Gone { what, name })?;
            let data = if spec.template_driver.is_empty() {
                spec.data.clone()
            } else {
                expand_file((kind, spec), task, &self.node, |kind, id| held.get(kind, id))?.into()
            };
            Ok(MemoryFile {
                path: reference.path(kind),
                uid: reference.uid,
                gid: reference.gid,
                mode: reference.mode_bits(),
                data,
            })
        };
        container.files().map(file).collect()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use shoal_api::{AssignmentChange, FileReference, Secret, TaskSpec};

    use super::*;

    fn change(id: &str, data: &str, remove: bool) -> AssignmentChange {
        let data = data.to_owned().into();
        let spec = Some(FileSpec { name: id.into(), data, ..FileSpec::default() });
        let secret = Secret { id: id.into(), spec, ..Secret::default() };
        AssignmentChange { remove, item: Some(Item::Secret(secret)) }
    }

    fn assignments(kind: AssignmentsType, changes: Vec<AssignmentChange>) -> Assignments {
        Assignments { r#type: kind.into(), changes, ..Assignments::default() }
    }

    fn task(secret: &str) -> Task {
        let (id, name, target) = (secret.into(), secret.into(), "key".into());
        let secrets = vec![FileReference { id, name, target, ..FileReference::default() }];
        let container = ContainerSpec { secrets, ..ContainerSpec::default() };
        let spec = TaskSpec { container: Some(container), ..TaskSpec::default() };
        Task { spec: Some(spec.into()), ..Task::default() }
    }

    #[test]
    fn a_task_of_an_earlier_daemon_waits_for_its_login() {
        use AssignmentsType::{Changes, Complete};
        let task = |registry_auth: Option<&str>| {
            let pull_options = registry_auth.map(|it| PullOptions { registry_auth: it.into() });
            let container = ContainerSpec { pull_options, ..ContainerSpec::default() };
            let spec = TaskSpec { container: Some(container), ..TaskSpec::default() };
            Task { id: "t".into(), spec: Some(spec.into()), ..Task::default() }
        };
        let told = |auth: &str| Some(Some(PullOptions { registry_auth: auth.into() }));
        let put = |it: Task| AssignmentChange { remove: false, item: Some(Item::Task(it)) };
        let secrets = Secrets::new(NodeFacts::default());
        assert_eq!(secrets.login(&task(None)).now_or_never(), Some(None), "it needs none");
        assert_eq!(secrets.login(&task(Some("a"))).now_or_never(), told("a"), "a new task");
        assert_eq!(secrets.login(&task(Some(""))).now_or_never(), None, "no manager was heard");
        secrets.assign(&assignments(Complete, vec![put(task(Some("b")))]));
        assert_eq!(secrets.login(&task(Some(""))).now_or_never(), told("b"));
        secrets.assign(&assignments(Changes, vec![put(task(None))]));
        assert_eq!(secrets.login(&task(Some(""))).now_or_never(), Some(None), "it has none now");
    }

    #[test]
    fn a_task_waits_until_it_is_known_what_there_is() {
        use AssignmentsType::{Changes, Complete};
        let secrets = Secrets::new(NodeFacts::default());
        assert_eq!(secrets.files(&Task::default()).now_or_never(), Some(Ok(Vec::new())));
        assert_eq!(secrets.files(&task("a")).now_or_never(), None, "no manager was heard");
        secrets.assign(&assignments(Complete, vec![change("a", "x", false)]));
        let files = secrets.files(&task("a")).now_or_never().unwrap().unwrap();
        assert_eq!((files[0].path.as_str(), &files[0].data[..]), ("/run/secrets/key", &b"x"[..]));
        assert!(!format!("{secrets:?} {files:?}").contains("120"), "no data is shown");
        let gone = |name: &str| Err(FileError::Gone { what: "secret", name: name.into() });
        assert_eq!(secrets.files(&task("b")).now_or_never(), Some(gone("b")));
        secrets.assign(&assignments(Changes, vec![change("b", "y", false), change("a", "", true)]));
        assert!(secrets.files(&task("b")).now_or_never().unwrap().is_ok());
        assert_eq!(secrets.files(&task("a")).now_or_never(), Some(gone("a")));
        secrets.assign(&assignments(Complete, Vec::new()));
        assert_eq!(secrets.files(&task("b")).now_or_never(), Some(gone("b")));
    }
}
