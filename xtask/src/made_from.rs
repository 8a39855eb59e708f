//! Tells by a hash whether what is generated and tracked is still what its source says.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

/// Where [`fnv`] begins.
pub const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;

/// A hash of all sources under some directories, and of what else the result depends on.
///
/// # Errors
/// They cannot be read.
pub fn hash(root: &Path, directories: &[&str], also: &[u8]) -> Result<u64> {
    let is_source = |path: &Path| {
        path.extension().is_some_and(|kind| ["rs", "lock", "proto"].iter().any(|it| kind == *it))
            || path.ends_with("Cargo.toml")
    };
    hash_of(root, directories, is_source, also)
}

/// A hash of these files, and of every file under these directories.
///
/// # Errors
/// They cannot be read.
pub fn hash_of_all(root: &Path, paths: &[&str]) -> Result<u64> {
    hash_of(root, paths, |_| true, b"")
}

fn hash_of(root: &Path, paths: &[&str], counts: fn(&Path) -> bool, also: &[u8]) -> Result<u64> {
    let mut files = Vec::new();
    for path in paths {
        collect(root.join(path), &mut files)?;
    }
    files.retain(|file| counts(file));
    files.sort();
    let mut hash = fnv(FNV_OFFSET, also);
    for file in &files {
        let text = std::fs::read(file).with_context(|| format!("{}", file.display()))?;
        let name = file.strip_prefix(root).unwrap_or(file).to_string_lossy().into_owned();
        hash = fnv(fnv(hash, name.as_bytes()), &text);
    }
    Ok(hash)
}

/// The 64-bit FNV-1a hash, which is enough to notice an edit.
pub fn fnv(hash: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(hash, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

fn collect(path: PathBuf, files: &mut Vec<PathBuf>) -> Result<()> {
    if path.is_file() {
        files.push(path);
        return Ok(());
    }
    let mut entries = std::fs::read_dir(&path).with_context(|| format!("{}", path.display()))?;
    entries.try_for_each(|entry| collect(entry?.path(), files))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_a_new_file_and_a_new_name_are_other_sources() {
        let root = std::env::temp_dir().join(format!("shoal-made-from-{}", std::process::id()));
        let directory = root.join("code");
        std::fs::create_dir_all(&directory).unwrap();
        let mut seen = Vec::new();
        let mut look = || seen.push(hash(&root, &["code"], b"flags").unwrap());
        std::fs::write(directory.join("a.rs"), "one").unwrap();
        look();
        std::fs::write(directory.join("a.rs"), "two").unwrap();
        look();
        std::fs::write(directory.join("b.rs"), "").unwrap();
        look();
        std::fs::rename(directory.join("b.rs"), directory.join("c.rs")).unwrap();
        look();
        // Nothing is built from it.
        std::fs::write(directory.join("notes.txt"), "three").unwrap();
        look();
        seen.push(hash(&root, &["code"], b"other flags").unwrap());
        std::fs::remove_dir_all(&root).unwrap();
        assert_eq!(seen.remove(4), seen[3]);
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen.len(), 5);
    }
}
