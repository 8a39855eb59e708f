//! The driver `local`: a volume is a directory in the daemon's.
//!
//! `volumes/NAME/_data` holds what tasks put there, `volumes/NAME/volume.json` what the first task
//! that used it said of it. A named volume stays until somebody removes it; one without a name is
//! in its task's own directory and goes with it.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_api::Mount;
use shoal_images::remove_tree;
use shoal_shim::protocol::{LAYER, VOLUMES};

use super::spec::unsupported;
use crate::disk::{make_private, replace};
use crate::executor::ExecutorError;

/// What is in a volume.
const DATA: &str = "_data";
/// What is known of a volume.
const FACTS: &str = "volume.json";
/// Longest name of a directory in common file systems.
const NAME_MAX: usize = 255;

/// What is kept of a volume beside its content.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Facts {
    driver: String,
    labels: BTreeMap<String, String>,
}

/// The directory of a volume, made if it is missing.
///
/// * `state_dir` - the daemon's directory.
/// * `task_dir` - the task's.
/// * `number` - of the mount among the task's.
pub(super) fn provide(
    state_dir: &Path,
    task_dir: &Path,
    number: usize,
    mount: &Mount,
) -> Result<PathBuf, ExecutorError> {
    if !matches!(mount.driver.as_str(), "" | "local") {
        return Err(unsupported(&format!("volume driver {:?}", mount.driver)));
    }
    if let Some(option) = mount.driver_options.keys().next() {
        return Err(unsupported(&format!("volume driver option {option:?}")));
    }
    let directory = if mount.source.is_empty() {
        task_dir.join(VOLUMES).join(number.to_string())
    } else {
        check_name(&mount.source)?;
        state_dir.join(VOLUMES).join(&mount.source)
    };
    make(&directory, mount)
        .map_err(|error| ExecutorError(format!("create {}: {error}", directory.display())))?;
    Ok(directory.join(DATA))
}

fn make(directory: &Path, mount: &Mount) -> io::Result<()> {
    make_private(directory)?;
    if !directory.join(FACTS).exists() {
        let facts = Facts { driver: "local".into(), labels: mount.labels.clone() };
        let json = serde_json::to_vec_pretty(&facts).expect("plain fields have a JSON form");
        replace(&directory.join(FACTS), &json)?;
    }
    let data = directory.join(DATA);
    // Who is root in a task is nobody else there: others may enter.
    if data.is_dir() { Ok(()) } else { DirBuilder::new().mode(0o755).create(&data) }
}

/// Names are directories' names: Docker's rule and words.
fn check_name(name: &str) -> Result<(), ExecutorError> {
    let first = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    let rest = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    if first && name.len() <= NAME_MAX && name.chars().all(rest) && name.len() > 1 {
        return Ok(());
    }
    Err(ExecutorError(format!(
        "create {name}: {name:?} includes invalid characters for a local volume name, only \
         \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are allowed. If you intended to pass a host directory, use \
         absolute path"
    )))
}

/// Removes what an ended task kept for itself: its layer and its own volumes.
pub(super) fn remove_own(task_dir: &Path) -> io::Result<()> {
    remove_tree(&task_dir.join(VOLUMES))?;
    remove_tree(&task_dir.join(LAYER))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_named_volume_is_made_once_and_keeps_its_labels() {
        let state = tempfile::tempdir().unwrap();
        let task = state.path().join("tasks/t1");
        let labelled = |tier: &str| Mount {
            source: "data".into(),
            labels: [("tier".to_owned(), tier.to_owned())].into(),
            ..Mount::default()
        };
        let path = provide(state.path(), &task, 0, &labelled("one")).unwrap();
        assert_eq!(path, state.path().join("volumes/data/_data"));
        fs::write(path.join("file"), "kept").unwrap();
        assert_eq!(provide(state.path(), &task, 0, &labelled("two")).unwrap(), path);
        assert_eq!(fs::read_to_string(path.join("file")).unwrap(), "kept");
        let json = fs::read(state.path().join("volumes/data/volume.json")).unwrap();
        let facts: Facts = serde_json::from_slice(&json).unwrap();
        assert_eq!(facts.labels["tier"], "one");
    }

    #[test]
    fn a_volume_without_a_name_goes_with_its_task() {
        let state = tempfile::tempdir().unwrap();
        let task = state.path().join("tasks/t1");
        let path = provide(state.path(), &task, 3, &Mount::default()).unwrap();
        assert_eq!(path, task.join("volumes/3/_data"));
        fs::create_dir(task.join("layer")).unwrap();
        remove_own(&task).unwrap();
        remove_own(&task).unwrap();
        assert_eq!(task.read_dir().unwrap().count(), 0);
    }

    #[test]
    fn what_the_driver_cannot_do_is_refused() {
        let state = tempfile::tempdir().unwrap();
        let check = |mount: Mount, expected: &str| {
            let error = provide(state.path(), state.path(), 0, &mount).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        };
        let mount = Mount { driver: "nfs".into(), ..Mount::default() };
        check(mount, "native executor: volume driver \"nfs\" is not supported yet");
        let options = [("type".to_owned(), "tmpfs".to_owned())].into();
        let mount = Mount { driver_options: options, ..Mount::default() };
        check(mount, "native executor: volume driver option \"type\" is not supported yet");
        for name in ["../x", "a/b", "-a", "a b", "a"] {
            let mount = Mount { source: name.into(), ..Mount::default() };
            check(mount, &format!("create {name}: {name:?} includes invalid characters"));
        }
        assert_eq!(state.path().read_dir().unwrap().count(), 0);
    }
}
