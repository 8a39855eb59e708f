//! The Engine API sockets that tasks get when they mount `/var/run/docker.sock`.
//!
//! The daemon serves them; this file says where they are, and which one a task gets.

use std::path::{Path, PathBuf};

use shoal_api::api_access::{ApiAccess, DAEMON_DIRECTORY};
use shoal_api::{ContainerSpec, Finding, Mount, MountType, Subject, Task};

use crate::findings::{Findings, literal_mounts};

/// Where stack files expect a Docker Engine.
const ENGINE: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];

/// Size of the tmpfs that covers the daemon's directory. It holds at most mount points.
const COVER_BYTES: u64 = 64 << 10;

/// One of the daemon's sockets for tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Socket {
    /// All routes, for root and one group.
    Full,
    /// Lists and watches, for every user of a task with `shoal.api=read-only`.
    ReadOnly,
    /// Lists and watches, for root and one group: the task has not asked for a socket.
    Implied,
}

impl Socket {
    /// The one for a mount that names the socket.
    pub fn named(container: &ContainerSpec) -> Self {
        if container.api_read_only { Self::ReadOnly } else { Self::Full }
    }

    /// The one for a mount of its directory.
    fn in_directory(access: ApiAccess) -> Self {
        match access {
            ApiAccess::ReadOnly => Self::ReadOnly,
            ApiAccess::Unstated => Self::Implied,
            ApiAccess::Full => Self::Full,
        }
    }

    /// Where the daemon serves it.
    #[must_use]
    pub fn path(self, state_dir: &Path) -> PathBuf {
        state_dir.join("api").join(match self {
            Self::Full => "docker.sock",
            Self::ReadOnly => "read-only.sock",
            Self::Implied => "implied.sock",
        })
    }

    /// Its path, if it is to be mounted in the place of this source of a bind mount.
    pub(crate) fn substitute(self, source: &Path, state_dir: &Path) -> Option<PathBuf> {
        // A task that is meant to read must not get `api_socket`, or an engine's socket elsewhere.
        let is_api = ENGINE.iter().any(|engine| source == Path::new(engine))
            || (self != Self::Full && source.ends_with("docker.sock"));
        is_api.then(|| self.path(state_dir))
    }
}

/// Whether the task is meant to read only.
pub fn is_read_only(task: &Task, container: &ContainerSpec) -> bool {
    ApiAccess::of(&task.service_labels, container) == ApiAccess::ReadOnly
}

/// The mounts that those of `/var/run` imply, and the socket for them. Unless the task has full
/// access, one of them covers the directory of the daemon's own sockets.
pub(crate) fn implied(task: &Task, container: &ContainerSpec) -> (Vec<Mount>, Socket) {
    let socket = Socket::in_directory(ApiAccess::of(&task.service_labels, container));
    let covers = socket != Socket::Full && Path::new("/run").join(DAEMON_DIRECTORY).is_dir();
    (inside_directories(container, covers), socket)
}

fn inside_directories(container: &ContainerSpec, covers: bool) -> Vec<Mount> {
    let mut mounts = Vec::new();
    for directory in container.mounts.iter().filter(|it| it.implies_api_socket()) {
        let inside = |name: &str| format!("{}/{name}", directory.target.trim_end_matches('/'));
        mounts.push(Mount {
            source: ENGINE[0].into(),
            target: inside("docker.sock"),
            propagation: None,
            ..directory.clone()
        });
        mounts.extend(covers.then(|| Mount {
            r#type: MountType::Tmpfs.into(),
            target: inside(DAEMON_DIRECTORY),
            tmpfs_size_bytes: COVER_BYTES,
            ..Mount::default()
        }));
    }
    // `/var/run` is a symlink in most images.
    let place = |path: &str| PathBuf::from(path.replacen("/var/run/", "/run/", 1));
    mounts.retain(|new| container.mounts.iter().all(|it| place(&it.target) != place(&new.target)));
    mounts
}

/// Notes the mounts through which a task that is meant to read reaches a socket with all routes.
pub(crate) fn check(
    container: &ContainerSpec,
    sockets: &[PathBuf],
    state_dir: &Path,
    findings: &mut Findings,
) {
    let binds = literal_mounts(container).filter(|it| it.r#type() == MountType::Bind);
    for mount in binds.filter(|_| container.api_read_only) {
        let source = Path::new(&mount.source);
        let is_covered = |inside: &Path| {
            mount.implies_api_socket()
                && (inside == Path::new("docker.sock") || inside.starts_with(DAEMON_DIRECTORY))
        };
        let mut sockets = sockets.iter().filter_map(|socket| socket.canonicalize().ok());
        if Socket::ReadOnly.substitute(source, state_dir).is_none()
            && let Ok(source) = source.canonicalize()
            && let Some(socket) =
                sockets.find(|socket| socket.strip_prefix(&source).is_ok_and(|it| !is_covered(it)))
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
    use shoal_api::{BindPropagation, labels};

    use super::*;

    fn bind(source: &str, target: &str) -> Mount {
        let (source, target) = (source.into(), target.into());
        Mount { r#type: MountType::Bind.into(), source, target, ..Mount::default() }
    }

    #[test]
    fn a_mount_of_its_directory_implies_the_socket_unless_it_is_shared_or_explicit() {
        let of = |mounts| inside_directories(&ContainerSpec { mounts, ..<_>::default() }, false);
        assert_eq!(of(vec![bind("/var/run/", "/host/")]), [bind(ENGINE[0], "/host/docker.sock")]);
        assert_eq!(
            of(vec![bind("/run", "/run"), bind("/dev/null", ENGINE[0]), bind("/", "/x")]),
            []
        );
        let propagation = Some(BindPropagation::Rshared.into());
        assert_eq!(of(vec![Mount { propagation, ..bind("/run", "/run") }]), []);
    }

    #[test]
    fn an_implied_socket_has_all_routes_only_with_the_label_that_says_so() {
        let container = ContainerSpec { mounts: vec![bind("/run", "/host")], ..<_>::default() };
        for (value, expected) in [
            (None, Socket::Implied),
            (Some("read-only"), Socket::ReadOnly),
            (Some("full"), Socket::Full),
        ] {
            let service_labels = value.iter().map(|&it| (labels::API.into(), it.into())).collect();
            let task = Task { service_labels, ..Task::default() };
            assert_eq!(implied(&task, &container).1, expected);
        }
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
            let found = Socket::named(&container).substitute(Path::new(source), Path::new("/s"));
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
