//! The Engine API sockets that tasks get when they mount `/var/run/docker.sock`.
//!
//! The daemon serves them; this file says where they are, and which one a task gets.

use std::path::{Path, PathBuf};

use shoal_api::ContainerSpec;

/// Where stack files expect a Docker Engine.
const ENGINE: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];

/// The socket with all routes, or the one that can only list and watch.
#[must_use]
pub fn path(state_dir: &Path, read_only: bool) -> PathBuf {
    state_dir.join("api").join(if read_only { "read-only.sock" } else { "docker.sock" })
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

#[cfg(test)]
mod tests {
    use super::*;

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
