//! The lines of a container's `/etc/hosts` that give its own addresses.
//!
//! The engine writes that file anew at each start, and knows no address of the cluster. It is
//! changed here by its path in the engine's directory, never through the container's file system.
//! The container can write to it, so its content is untrusted.

use std::fs::OpenOptions;
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use shoal_api::Task;

/// A larger file is left as it is.
const SIZE_MAX: u64 = 1 << 20;

/// The engine's own file for a container. `None` where its user has mounted another in its place.
///
/// * `shown` - `HostsPath` of the container's inspection.
pub(super) fn file(shown: &str, container: &str) -> Option<PathBuf> {
    let path = Path::new(shown);
    path.ends_with(format!("containers/{container}/hosts")).then(|| path.to_owned())
}

/// One line for each address of the container's task.
pub(super) fn lines(task: &Task) -> Vec<String> {
    let container = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
    let Some(hostname) = container.map(|container| &container.hostname) else { return Vec::new() };
    let own = task.attachments.iter().flat_map(|it| [&it.address, &it.address6]);
    let own = own.filter_map(|address| address.split_once('/'));
    own.map(|(address, _)| format!("{address}\t{hostname}\n")).collect()
}

/// Replaces the `old` lines by the `new` ones and keeps all others. The file is mounted, so it is
/// written in place.
pub(super) fn update(path: &Path, old: &[String], new: &[String]) -> io::Result<()> {
    // A lease that the container holds on the file would block the call.
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file = OpenOptions::new().read(true).write(true).custom_flags(flags).open(path)?;
    let mut before = Vec::new();
    if (&file).take(SIZE_MAX + 1).read_to_end(&mut before)? as u64 > SIZE_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let is_own = |line: &[u8]| old.iter().chain(new).any(|own| own.as_bytes() == line);
    let others = before.split_inclusive(|byte| *byte == b'\n').filter(|line| !is_own(line));
    let mut text: Vec<u8> = others.flatten().copied().collect();
    if text.last().is_some_and(|last| *last != b'\n') {
        text.push(b'\n');
    }
    text.extend_from_slice(new.concat().as_bytes());
    if text != before {
        file.write_all_at(&text, 0)?;
        file.set_len(text.len() as u64)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_the_containers_own_lines_change() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hosts");
        let (one, two) = (["10.0.1.22\tbox\n".to_owned()], ["10.0.2.2\tbox\n".to_owned()]);
        fs::write(&path, "10.9.9.9\tdb").unwrap();
        for (old, new) in [(&one, &one), (&one, &one), (&one, &two)] {
            update(&path, old, new).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), format!("10.9.9.9\tdb\n{}", new[0]));
        }
    }

    #[test]
    fn a_mounted_file_a_link_and_a_huge_file_are_left_alone() {
        assert!(file("/var/lib/docker/containers/c0ffee/hosts", "c0ffee").is_some());
        assert_eq!(file("/etc/hosts", "c0ffee"), None);
        let dir = tempfile::tempdir().unwrap();
        let (path, link) = (dir.path().join("hosts"), dir.path().join("link"));
        let own = ["10.0.1.2\tbox\n".to_owned()];
        let made = fs::File::create(&path).unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        assert!(update(&link, &[], &own).is_err());
        made.set_len(SIZE_MAX + 1).unwrap();
        assert_eq!(update(&path, &[], &own).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }
}
