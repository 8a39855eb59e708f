//! The root file system of a guest: a cpio archive in the form that Linux unpacks when it boots.
//!
//! Source: Linux, Documentation/driver-api/early-userspace/buffer-format.rst.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

const DIRECTORY: u32 = 0o040_755;
const PROGRAM: u32 = 0o100_755;

/// Directory of the modules that the first process loads.
const MODULES: &str = "/modules";

/// Writes an archive with `init` as the first process. The program, the other files and what they
/// are linked to have the places that they have here.
///
/// # Errors
/// A file cannot be read, or the archive cannot be written.
pub fn write(
    archive: &Path,
    init: &Path,
    program: Option<&Path>,
    files: &[&Path],
    modules: &[PathBuf],
) -> Result<()> {
    let mut wanted: BTreeSet<PathBuf> = files.iter().map(PathBuf::from).collect();
    wanted.extend(program.map(Path::to_owned));
    for linked in files.iter().copied().chain([init]).chain(program) {
        wanted.extend(libraries(linked)?);
    }
    let directories: BTreeSet<&Path> =
        wanted.iter().flat_map(|file| file.ancestors().skip(1)).collect();

    let mut archive = BufWriter::new(File::create(archive)?);
    let directories = directories.into_iter().filter(|directory| directory.parent().is_some());
    for directory in directories.chain([Path::new(MODULES)]) {
        entry(&mut archive, directory, DIRECTORY, &[])?;
    }
    let modules = modules.iter().map(|module| {
        let name = module.file_name().unwrap_or_default();
        (Path::new(MODULES).join(name), module.as_path())
    });
    let places = wanted.iter().map(|file| (file.clone(), file.as_path()));
    for (place, file) in places.chain([(PathBuf::from("/init"), init)]).chain(modules) {
        let bytes = std::fs::read(file).with_context(|| format!("{}", file.display()))?;
        entry(&mut archive, &place, PROGRAM, &bytes)?;
    }
    entry(&mut archive, Path::new("TRAILER!!!"), 0, &[])?;
    Ok(archive.flush()?)
}

/// The libraries that a program is linked to, and their loader; none where it is linked to none, or
/// is no program.
fn libraries(program: &Path) -> Result<Vec<PathBuf>> {
    let output = Command::new("ldd").arg(program).output().context("cannot run ldd")?;
    let text = String::from_utf8_lossy(&output.stdout);
    let words =
        text.lines().filter_map(|line| line.split_whitespace().find(|word| word.starts_with('/')));
    Ok(words.map(PathBuf::from).collect())
}

fn entry(archive: &mut impl Write, place: &Path, mode: u32, bytes: &[u8]) -> io::Result<()> {
    let name = place.strip_prefix("/").unwrap_or(place).as_os_str().as_encoded_bytes();
    let (number, owner, links, time, device, sum) = (0, 0, 1, 0, 0, 0);
    let size = |bytes: usize| u32::try_from(bytes).map_err(io::Error::other);
    let fields = [
        number,
        mode,
        owner,
        owner,
        links,
        time,
        size(bytes.len())?,
        device,
        device,
        device,
        device,
        size(name.len() + 1)?,
        sum,
    ];
    let mut header = b"070701".to_vec();
    for field in fields {
        write!(header, "{field:08x}")?;
    }
    header.extend(name);
    header.push(0);
    for part in [&header, bytes] {
        archive.write_all(part)?;
        archive.write_all(&[0; 3][..part.len().next_multiple_of(4) - part.len()])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_lies_behind_its_name_and_both_end_at_a_whole_word() {
        let mut archive = Vec::new();
        entry(&mut archive, Path::new("/a/b"), PROGRAM, b"12345").unwrap();
        assert_eq!(archive.len(), 116 + 8);
        assert_eq!(&archive[..22], b"07070100000000000081ed");
        assert_eq!(&archive[54..62], b"00000005");
        assert_eq!(&archive[94..102], b"00000004");
        assert_eq!(&archive[110..], b"a/b\x00\x00\x0012345\x00\x00\x00");
    }
}
