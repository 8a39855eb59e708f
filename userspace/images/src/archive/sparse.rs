//! Files with holes: an archive has their filled parts only, and a map that says where these lie.
//!
//! There are four forms: fields of GNU's own header, records in front of the header in two ways,
//! and lines in front of the content.
//!
//! Source: GNU tar, "Storing Sparse Files".

use std::io::Read;

use tar::{GnuExtSparseHeader, GnuSparseHeader, Header};

use super::error::{ArchiveError, NOTE_MAX};

/// Most blocks that a map may fill: as much as an entry may say of the next one.
const BLOCKS_MAX: u64 = NOTE_MAX / 512;

/// A part of a file that is filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) offset: u64,
    pub(crate) length: u64,
}

/// What records said of the next file.
#[derive(Debug, Default)]
pub(super) struct Notes {
    /// Its own name: that of the entry is for readers who know of no holes.
    pub(super) name: Option<Vec<u8>>,
    /// With its holes.
    size: Option<u64>,
    /// Offsets and lengths, in turn.
    map: Vec<u64>,
    /// The map is in front of the content.
    is_in_content: bool,
}

impl Notes {
    /// Reads a record whose key begins with `GNU.sparse.`.
    pub(super) fn read(&mut self, key: &str, value: &[u8]) -> Result<(), ArchiveError> {
        let text = || std::str::from_utf8(value).map_err(|_| ArchiveError::Damaged);
        let number = |text: &str| text.parse::<u64>().map_err(|_| ArchiveError::Damaged);
        match key {
            "name" => self.name = Some(value.to_vec()),
            "size" | "realsize" => self.size = Some(number(text()?)?),
            "offset" | "numbytes" => self.map.push(number(text()?)?),
            "map" => {
                let numbers = text()?.split(',').filter(|text| !text.is_empty()).map(number);
                self.map = numbers.collect::<Result<_, _>>()?;
            }
            "major" => self.is_in_content = value == b"1",
            _ => {}
        }
        Ok(())
    }

    /// The file's size and its parts.
    ///
    /// * `content` - of the entry, from its beginning.
    pub(super) fn parts(self, content: impl Read) -> Result<(u64, Vec<Part>), ArchiveError> {
        let map = if self.is_in_content { map_in_front(content)? } else { self.map };
        Ok((self.size.ok_or(ArchiveError::Damaged)?, pairs(&map)?))
    }
}

/// The same of GNU's own header, which may go on in further blocks.
pub(super) fn of_header(
    header: &Header,
    mut reader: impl Read,
) -> Result<(u64, Vec<Part>), ArchiveError> {
    let header = header.as_gnu().ok_or(ArchiveError::Damaged)?;
    let mut parts = Vec::new();
    take(&header.sparse, &mut parts)?;
    let mut goes_on = header.is_extended();
    let mut blocks = 0;
    while goes_on {
        blocks += 1;
        if blocks > BLOCKS_MAX {
            return Err(ArchiveError::Note);
        }
        let mut more = GnuExtSparseHeader::new();
        reader.read_exact(more.as_mut_bytes()).map_err(super::read)?;
        take(more.sparse(), &mut parts)?;
        goes_on = more.is_extended();
    }
    Ok((header.real_size().map_err(|_| ArchiveError::Damaged)?, parts))
}

fn take(fields: &[GnuSparseHeader], parts: &mut Vec<Part>) -> Result<(), ArchiveError> {
    for field in fields.iter().filter(|field| !field.is_empty()) {
        let (offset, length) = (field.offset(), field.length());
        let (Ok(offset), Ok(length)) = (offset, length) else { return Err(ArchiveError::Damaged) };
        parts.push(Part { offset, length });
    }
    Ok(())
}

/// Lines with a number each: how many parts there are, and then their offsets and lengths. They
/// fill whole blocks.
fn map_in_front(mut content: impl Read) -> Result<Vec<u64>, ArchiveError> {
    let (mut numbers, mut begun) = (Vec::new(), None);
    let mut block = [0; 512];
    for _ in 0..BLOCKS_MAX {
        content.read_exact(&mut block).map_err(super::read)?;
        for byte in block {
            match byte {
                b'0'..=b'9' => {
                    let digit = u64::from(byte - b'0');
                    let more = begun.unwrap_or(0_u64).checked_mul(10);
                    begun = more.and_then(|more| more.checked_add(digit));
                    begun.ok_or(ArchiveError::Damaged)?;
                }
                b'\n' => numbers.push(begun.take().ok_or(ArchiveError::Damaged)?),
                _ => return Err(ArchiveError::Damaged),
            }
            let parts = numbers.first().copied().unwrap_or(u64::MAX);
            if numbers.len() as u64 == parts.saturating_mul(2).saturating_add(1) {
                return Ok(numbers.split_off(1));
            }
        }
    }
    Err(ArchiveError::Note)
}

fn pairs(map: &[u64]) -> Result<Vec<Part>, ArchiveError> {
    let (pairs, rest) = map.as_chunks();
    let part = |&[offset, length]: &[u64; 2]| Part { offset, length };
    if rest.is_empty() { Ok(pairs.iter().map(part).collect()) } else { Err(ArchiveError::Damaged) }
}

/// Whether the parts lie in the file, one behind the other, and the archive has all of them.
pub(super) fn fit(parts: &[Part], size: u64, stored: u64) -> bool {
    let (mut end, mut sum) = (0_u64, 0_u64);
    for part in parts {
        let Some(next) = part.offset.checked_add(part.length) else { return false };
        if part.offset < end || next > size {
            return false;
        }
        (end, sum) = (next, sum + part.length);
    }
    sum == stored
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::{FileExt as _, MetadataExt as _};
    use std::process::Command;

    use super::super::Archive;
    use super::*;

    #[test]
    fn what_tar_makes_of_a_file_with_holes_is_that_file_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let file = File::create(path("holes")).unwrap();
        // More parts than a header has room for.
        for number in 0..40 {
            file.write_all_at(b"filled", number * (1 << 16)).unwrap();
        }
        file.set_len(10 << 20).unwrap();
        let forms = [
            "--format=gnu",
            "--sparse-version=0.0",
            "--sparse-version=0.1",
            "--sparse-version=1.0",
        ];
        for form in forms {
            let mut tar = Command::new("tar");
            tar.args(["--create", "--sparse", form, "--file"]).arg(path("tar"));
            assert!(
                tar.arg("--directory").arg(dir.path()).arg("holes").status().unwrap().success()
            );
            let mut archive =
                Archive::new(std::io::BufReader::new(File::open(path("tar")).unwrap()));
            let entry = archive.next().unwrap().unwrap();
            assert_eq!((&*entry.path, entry.size), (&b"holes"[..], 10 << 20), "{form}");
            let copy = File::create(path("copy")).unwrap();
            archive.write(&entry, &copy).unwrap();
            let read = |name: &str| std::fs::read(path(name)).unwrap();
            assert!(read("holes") == read("copy"), "{form}");
            assert!(
                copy.metadata().unwrap().blocks() * 512 < 1 << 20,
                "{form}: its holes are kept"
            );
            assert!(archive.next().unwrap().is_none(), "{form}");
        }
    }

    #[test]
    fn parts_that_overlap_or_leave_the_file_are_damage() {
        let check = |parts: &[[u64; 2]], size, stored, expected| {
            let parts: Vec<_> =
                parts.iter().map(|&[offset, length]| Part { offset, length }).collect();
            assert_eq!(fit(&parts, size, stored), expected, "{parts:?}");
        };
        check(&[], 9, 0, true);
        check(&[[0, 2], [4, 5]], 9, 7, true);
        check(&[[0, 2], [4, 5]], 9, 8, false);
        check(&[[0, 2], [1, 5]], 9, 7, false);
        check(&[[4, 6]], 9, 6, false);
        check(&[[u64::MAX, 2]], 9, 2, false);
    }

    #[test]
    fn a_damaged_map_is_told() {
        let map = |text: &str| {
            let mut block = text.as_bytes().to_vec();
            block.resize(512, 0);
            map_in_front(&*block)
        };
        assert_eq!(map("2\n0\n5\n9\n1\n").unwrap(), [0, 5, 9, 1]);
        assert_eq!(map("0\n").unwrap(), [0; 0]);
        for bad in ["", "x", "\n", "2\n0\n5\n", "99999999999999999999999\n"] {
            assert!(matches!(map(bad), Err(ArchiveError::Damaged)), "{bad:?}");
        }
        assert!(matches!(map_in_front(&b"1\n"[..]), Err(ArchiveError::Truncated)));
        let endless = "1\n".repeat(1 << 20);
        let endless = endless.replacen('1', "9999999999", 1);
        assert!(matches!(map_in_front(endless.as_bytes()), Err(ArchiveError::Note)));
    }
}
