//! Mounts of a task: from its spec to the paths that the shim binds.
//!
//! Agents and log shippers mount parts of `/var/lib/docker`. On a host without them they get this
//! runtime's volumes and logs, which are laid out alike.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use shoal_api::{BindPropagation, ContainerSpec, Mount, MountType, Task};
use shoal_shim::protocol::{self, Propagation, Source, VOLUMES};

use super::log_config::CONTAINERS;
use super::volumes::Mounted;
use crate::ExecutorError;
use crate::api_socket::{self, Socket};
use crate::task_files::make_private;

/// Where a Docker Engine keeps its data.
const DATA_ROOT: &str = "/var/lib/docker";

/// The container's mounts.
///
/// * `volumes` - by the index of their mount.
pub(super) fn all(
    task: &Task,
    container: &ContainerSpec,
    state_dir: &Path,
    volumes: &BTreeMap<usize, Mounted>,
) -> Result<Vec<protocol::Mount>, ExecutorError> {
    let mut mounts = Vec::new();
    let (implied, implied_socket) = api_socket::implied(task, container);
    let named = container.mounts.iter().map(|it| (it, Socket::named(container)));
    let all = named.chain(implied.iter().map(|it| (it, implied_socket)));
    for (number, (mount, socket)) in all.enumerate() {
        let target = PathBuf::from(&mount.target);
        if !target.is_absolute() || target == Path::new("/") {
            let text = format!("invalid mount target, must be an absolute path: {}", mount.target);
            return Err(ExecutorError(text));
        }
        let (source, read_only) = match (volumes.get(&number).cloned(), mount.r#type()) {
            (Some(Mounted { path, read_only, recursive }), _) => {
                let copy = !mount.no_copy && mount.subpath.is_empty() && !read_only;
                let subpath = mount.subpath.clone().into();
                (Source::Volume { path, subpath, copy, recursive }, read_only)
            }
            (None, MountType::Tmpfs) => {
                let (size_bytes, mode) = (mount.tmpfs_size_bytes, mount.tmpfs_bits());
                let (exec, owner) = (mount.tmpfs_exec, (mount.tmpfs_uid, mount.tmpfs_gid));
                (Source::Tmpfs { size_bytes, mode, exec, owner }, false)
            }
            (None, _) => {
                mounts.extend(bind(mount, socket, state_dir)?);
                continue;
            }
        };
        mounts.push(protocol::Mount { target, read_only: mount.read_only || read_only, source });
    }
    Ok(mounts)
}

/// What a bind mount becomes: one mount, or one for each part of Docker's data root.
///
/// * `socket` - what it gets if it means the Engine API.
pub(super) fn bind(
    mount: &Mount,
    socket: Socket,
    state_dir: &Path,
) -> Result<Vec<protocol::Mount>, ExecutorError> {
    let invalid = |what: &str| {
        ExecutorError(format!("invalid mount config for type \"bind\": {what}: {}", mount.source))
    };
    let missing = || invalid("bind source path does not exist");
    let (source, target) = (Path::new(&mount.source), Path::new(&mount.target));
    if !source.is_absolute() {
        return Err(invalid("invalid mount path, must be absolute"));
    }
    let at = |target: PathBuf, path, propagation| protocol::Mount {
        target,
        read_only: mount.read_only,
        source: Source::Bind { path, recursive: !mount.non_recursive, propagation },
    };
    if let Some(socket) = socket.substitute(source, state_dir) {
        return Ok(vec![at(target.into(), socket, Propagation::Private)]);
    }
    let Ok(path) = source.canonicalize() else {
        let inside = source.strip_prefix(DATA_ROOT).map_err(|_| missing())?;
        let own = |target, inside: &Path| {
            let path = in_data_root(inside, state_dir).ok_or_else(missing)?;
            // Volumes that are mounted later show up, too.
            Ok(at(target, path, Propagation::Slave))
        };
        return match inside.as_os_str().is_empty() {
            true => {
                [VOLUMES, CONTAINERS].iter().map(|it| own(target.join(it), it.as_ref())).collect()
            }
            false => Ok(vec![own(target.into(), inside)?]),
        };
    };
    if path.starts_with(state_dir) {
        return Err(invalid("bind source path is in the daemon's state directory"));
    }
    let propagation = match mount.propagation() {
        BindPropagation::Rprivate | BindPropagation::Private => Propagation::Private,
        BindPropagation::Rslave | BindPropagation::Slave => Propagation::Slave,
        BindPropagation::Rshared | BindPropagation::Shared => Propagation::Shared,
    };
    if propagation != Propagation::Private {
        let table = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        propagates(&table, &path, propagation).map_err(ExecutorError)?;
    }
    Ok(vec![at(target.into(), path, propagation)])
}

/// The counterpart in the state directory of a path in Docker's data root.
fn in_data_root(inside: &Path, state_dir: &Path) -> Option<PathBuf> {
    let part = [VOLUMES, CONTAINERS].into_iter().find(|part| inside.starts_with(part))?;
    let part = state_dir.join(part);
    make_private(&part).ok()?;
    // A task may have put a link into its volume.
    state_dir.join(inside).canonicalize().ok().filter(|path| path.starts_with(&part))
}

/// Whether later mounts can be passed on at all, in Docker's words.
fn propagates(table: &str, path: &Path, propagation: Propagation) -> Result<(), String> {
    let (mut mount, mut kinds) = ("/", "");
    for line in table.lines() {
        let mut fields = line.splitn(7, ' ').skip(4);
        let (Some(point), Some(rest)) = (fields.next(), fields.nth(1)) else { continue };
        // A later mount on the same directory covers the earlier one.
        if path.starts_with(point) && point.len() >= mount.len() {
            (mount, kinds) = (point, rest.split(" - ").next().unwrap_or_default());
        }
    }
    let shared = kinds.contains("shared:");
    match propagation {
        Propagation::Shared if !shared => Err(format!(
            "path {} is mounted on {mount} but it is not a shared mount",
            path.display()
        )),
        Propagation::Slave if !shared && !kinds.contains("master:") => Err(format!(
            "path {} is mounted on {mount} but it is not a shared or slave mount",
            path.display()
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_volumes_and_logs_stand_in_for_dockers_data_root() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().canonicalize().unwrap();
        for made in ["volumes/db/_data", "certificates"] {
            std::fs::create_dir_all(state.join(made)).unwrap();
        }
        let link = state.join("volumes/db/_data/link");
        std::os::unix::fs::symlink(state.join("certificates"), link).unwrap();
        let find = |inside: &str| in_data_root(inside.as_ref(), &state);
        for inside in ["volumes", "volumes/db/_data", "containers"] {
            assert_eq!(find(inside), Some(state.join(inside)));
        }
        for inside in ["certificates", "volumes/../certificates", "volumes/db/_data/link"] {
            assert_eq!(find(inside), None, "{inside}");
        }
    }

    #[test]
    fn mounts_are_passed_on_only_where_they_can_be() {
        let table = "22 1 8:1 / / rw shared:1 - ext4 /dev/vda rw\n\
                     23 22 8:2 / /srv rw - ext4 /dev/vdb rw\n\
                     24 22 8:3 / /mnt rw master:7 - ext4 /dev/vdc rw\n";
        let check = |path: &str, propagation, expected: Result<(), &str>| {
            let got = propagates(table, Path::new(path), propagation);
            assert_eq!(got, expected.map_err(str::to_owned));
        };
        check("/etc", Propagation::Shared, Ok(()));
        check("/mnt/x", Propagation::Slave, Ok(()));
        check(
            "/srv/x",
            Propagation::Slave,
            Err("path /srv/x is mounted on /srv but it is not a shared or slave mount"),
        );
        check(
            "/mnt/x",
            Propagation::Shared,
            Err("path /mnt/x is mounted on /mnt but it is not a shared mount"),
        );
    }
}
