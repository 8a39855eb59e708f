//! Nobody else can read the output, or choose where it goes.

use std::os::unix::fs::PermissionsExt as _;

use super::*;

#[test]
fn only_the_owner_can_read_the_output() {
    let moved = Moved::of(json!({
        "services": [service("", "web", json!({}))],
        "configs": [{ "Spec": { "Name": "motd", "Data": "aGVsbG8=" } }],
    }));
    let paths = tree(moved.0.path());
    assert_eq!(paths.len(), 6, "{paths:?}");
    assert!(moved.out().join("secrets").is_dir());
    for path in paths {
        let mode = fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, if path.is_dir() { 0o700 } else { 0o600 }, "{}", path.display());
    }
}

#[test]
fn a_link_in_the_place_of_the_directory_is_refused() {
    let moved = Moved(tempfile::tempdir().unwrap());
    let target = moved.0.path().join("target");
    std::os::unix::fs::symlink(&target, moved.out()).unwrap();
    let refusal = || moved.migrate(json!({})).unwrap_err().to_string();
    assert!(refusal().contains("already exists"), "{}", refusal());
    fs::create_dir(&target).unwrap();
    assert!(refusal().contains("already exists"), "{}", refusal());
    assert_eq!(tree(&target), [] as [PathBuf; 0]);
}
