//! The Engine API sockets that tasks get when they mount `/var/run/docker.sock`.
//!
//! The daemon serves them; this file says where they are, and which one a task gets.

use std::path::{Path, PathBuf};

use shoal_api::{BindPropagation, ContainerSpec, Finding, Mount, MountType, Subject, Task, labels};

use super::findings::{Findings, literal_mounts};

/// Where stack files expect a Docker Engine.
const ENGINE: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];

/// The socket with all routes, or the one that can only list and watch.
#[must_use]
pub fn path(state_dir: &Path, read_only: bool) -> PathBuf {
    state_dir.join("api").join(if read_only { "read-only.sock" } else { "docker.sock" })
}

/// Whether the task is meant to read only. An older manager stores the label unchecked and leaves
/// the field unset, so any label but `full` counts.
pub(crate) fn is_read_only(task: &Task, container: &ContainerSpec) -> bool {
    let values = [&task.service_labels, &container.labels].map(|it| it.get(labels::API));
    container.api_read_only || values.into_iter().flatten().any(|value| value.trim() != "full")
}

/// The socket to mount in the place of a bind mount's source, if that source means the API.
pub(super) fn substitute(
    source: &Path,
    container: &ContainerSpec,
    state_dir: &Path,
) -> Option<PathBuf> {
    // A task that is meant to read must not get `api_socket`, or an engine's socket elsewhere.
    let is_api = ENGINE.iter().any(|engine| source == Path::new(engine))
        || (container.api_read_only && source.ends_with("docker.sock"));
    is_api.then(|| path(state_dir, container.api_read_only))
}

/// The mounts of the socket that those of its directory imply.
pub(super) fn implied(container: &ContainerSpec) -> impl Iterator<Item = Mount> {
    use BindPropagation::{Private, Rprivate};
    // `/var/run` is a symlink in most images.
    let place = |path: &str| PathBuf::from(path.replacen("/var/run/", "/run/", 1));
    // With propagation, the task must see the very directory of the host.
    let binds = container.mounts.iter().filter(|it| {
        it.r#type() == MountType::Bind && matches!(it.propagation(), Private | Rprivate)
    });
    binds.filter_map(move |directory| {
        let source =
            ENGINE.iter().find(|it| Path::new(it).parent() == Some(directory.source.as_ref()))?;
        let target = format!("{}/docker.sock", directory.target.trim_end_matches('/'));
        let is_free = container.mounts.iter().all(|it| place(&it.target) != place(&target));
        is_free.then(|| Mount {
            source: (*source).into(),
            target,
            propagation: None,
            ..directory.clone()
        })
    })
}

/// Notes the mounts through which a task that is meant to read reaches a socket with all routes.
pub(super) fn check(
    container: &ContainerSpec,
    sockets: &[PathBuf],
    state_dir: &Path,
    findings: &mut Findings,
) {
    let binds = literal_mounts(container).filter(|it| it.r#type() == MountType::Bind);
    for mount in binds.filter(|_| container.api_read_only) {
        let source = Path::new(&mount.source);
        let mut sockets = sockets.iter().filter_map(|socket| socket.canonicalize().ok());
        if substitute(source, container, state_dir).is_none()
            && let Ok(source) = source.canonicalize()
            && let Some(socket) = sockets.find(|socket| socket.starts_with(&source))
        {
            let message = format!(
                "the mount of {} exposes {}, which shoal.api=read-only does not restrict; mount \
                 only /var/run/docker.sock",
                mount.source,
                socket.display()
            );
            let (subject, key) = (Subject::ApiAccess.into(), mount.target.clone());
            findings.0.push(Finding { subject, key, message, ..Finding::default() });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_of_its_directory_implies_the_socket_unless_it_is_shared_or_explicit() {
        let bind = |source: &str, target: &str| Mount {
            r#type: MountType::Bind.into(),
            source: source.into(),
            target: target.into(),
            ..Mount::default()
        };
        let of =
            |mounts| Vec::from_iter(implied(&ContainerSpec { mounts, ..ContainerSpec::default() }));
        assert_eq!(of(vec![bind("/var/run/", "/host/")]), [bind(ENGINE[0], "/host/docker.sock")]);
        assert_eq!(
            of(vec![bind("/run", "/run"), bind("/dev/null", ENGINE[0]), bind("/", "/x")]),
            []
        );
        let propagation = Some(BindPropagation::Rshared.into());
        assert_eq!(of(vec![Mount { propagation, ..bind("/run", "/run") }]), []);
    }

    #[test]
    fn a_mount_that_bypasses_the_read_only_socket_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["docker.sock", "api.sock", "other"].map(|name| dir.path().join(name));
        files.iter().for_each(|file| std::fs::write(file, "").unwrap());
        let is_reported = |source: &str, api_read_only| {
            let (source, r#type) =
                (dir.path().join(source).display().to_string(), MountType::Bind.into());
            let mounts = vec![Mount { source, r#type, ..Default::default() }];
            let container = ContainerSpec { mounts, api_read_only, ..ContainerSpec::default() };
            let mut findings = Findings::default();
            check(&container, &files[..2], Path::new("/s"), &mut findings);
            !findings.0.is_empty()
        };
        assert!(is_reported("", true) && is_reported("api.sock", true));
        assert!(!is_reported("docker.sock", true) && !is_reported("other", true));
        assert!(!is_reported("", false));
    }

    #[test]
    fn a_label_that_an_older_manager_stored_restricts_the_task() {
        for (value, expected) in [("read-only", true), ("readonly", true), ("full", false)] {
            let labels = || [(labels::API.to_owned(), value.to_owned())].into();
            let task = Task { service_labels: labels(), ..Task::default() };
            let container = ContainerSpec { labels: labels(), ..ContainerSpec::default() };
            assert_eq!(is_read_only(&task, &ContainerSpec::default()), expected, "{value}");
            assert_eq!(is_read_only(&Task::default(), &container), expected, "{value}");
        }
        assert!(!is_read_only(&Task::default(), &ContainerSpec::default()));
    }

    #[test]
    fn the_engines_socket_means_the_nodes_api() {
        let check = |source: &str, api_read_only, expected: Option<&str>| {
            let container = ContainerSpec { api_read_only, ..ContainerSpec::default() };
            let found = substitute(Path::new(source), &container, Path::new("/s"));
            assert_eq!(found, expected.map(PathBuf::from), "{source}");
        };
        check("/var/run/docker.sock", false, Some("/s/api/docker.sock"));
        check("//var/run/docker.sock", false, Some("/s/api/docker.sock"));
        check("/run/docker.sock", true, Some("/s/api/read-only.sock"));
        check("/run/shoal/docker.sock", false, None);
        check("/run/shoal/docker.sock", true, Some("/s/api/read-only.sock"));
        check("/var/run", true, None);
    }
}
