//! Writes a volume's archive.
//!
//! The crate `tar` encodes the headers. Its own walker would follow a link that a task swaps in,
//! and keeps neither hard links nor attributes.
//!
//! Source: pax(1), "pax Interchange Format"; GNU tar, "PAX Format, Version 1.0".

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, Read as _, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{FileType, SeekFrom, getxattr, listxattr, major, minor, readlinkat, seek};
use rustix::io::Errno;
use sha2::{Digest as _, Sha256};
use tar::{EntryType, Header};

use super::format::{BLOCK, Labels, MANIFEST, Manifest, portable};
use super::walk::{Found, Name, Survey, walk};
use crate::archive::{ATTRIBUTE, Part};
use crate::digest::Digest;
use crate::tree::volume::{ATTRIBUTE_MAX, keeps};

/// So many parts of a sparse file fit in the 1 MiB that readers allow its map.
const PARTS_MAX: usize = 24_000;

/// An archive that lacks only its end, without which no import accepts it.
pub struct Packed<W> {
    output: W,
    hasher: Sha256,
    /// Bytes written of the current block.
    in_block: usize,
    /// The first name of each file that has several, by device and inode.
    linked: BTreeMap<(u64, u64), Arc<Name>>,
}

/// The records of a pax header.
#[derive(Default)]
struct Records(Vec<u8>);

/// Writes the manifest and all files below `root`.
///
/// # Errors
/// A file cannot be read, or `output` fails.
pub fn pack<W: Write>(
    root: &Path,
    labels: Labels,
    survey: &Survey,
    output: W,
) -> io::Result<Packed<W>> {
    pack_with(root, &Manifest { labels: portable(labels), disk_bytes: survey.disk_bytes() }, output)
}

pub(super) fn pack_with<W: Write>(
    root: &Path,
    manifest: &Manifest,
    output: W,
) -> io::Result<Packed<W>> {
    let mut packed = Packed { output, hasher: Sha256::new(), in_block: 0, linked: BTreeMap::new() };
    let mut records = Records::default();
    records.add("comment", serde_json::to_vec(manifest)?);
    packed.records(EntryType::XGlobalHeader, MANIFEST, &records)?;
    walk(root, |found| packed.entry(found))?;
    Ok(packed)
}

impl<W: Write> Packed<W> {
    /// Writes the end marker and the digest.
    ///
    /// # Errors
    /// The output fails.
    pub fn finish(mut self) -> io::Result<()> {
        self.write_all(&[0; 2 * BLOCK])?;
        let mut trailer = String::from(Digest::finish(self.hasher)).into_bytes();
        trailer.resize(BLOCK, 0);
        self.output.write_all(&trailer)?;
        self.output.flush()
    }

    fn entry(&mut self, found: &Found<'_>) -> io::Result<()> {
        let (metadata, path) = (&found.metadata, found.path.as_os_str().as_bytes());
        let (kind, link) = self.kind(found)?;
        let (mut header, mut records) = (header(kind, metadata)?, Records::default());
        records.add("mtime", modified(metadata));
        records.name("linkpath", &link, &mut header.as_old_mut().linkname);
        if kind != EntryType::Link {
            records.attributes(&found.pinned())?;
        }
        let file = kind.is_file().then(|| File::open(found.pinned())).transpose()?;
        let parts =
            file.as_ref().map(|file| parts(file, metadata)).transpose()?.unwrap_or_default();
        let (filled, mut map) = (parts.iter().map(|part| part.length).sum::<u64>(), Vec::new());
        if kind.is_file() && filled < metadata.len() {
            records.add("GNU.sparse.major", "1");
            records.add("GNU.sparse.minor", "0");
            records.add("GNU.sparse.name", path);
            records.add("GNU.sparse.realsize", metadata.len().to_string());
            // A reader without sparse files must not take the map for the file's content.
            header.set_path(format!("GNUSparseFile.0/{}", metadata.ino()))?;
            writeln!(map, "{}", parts.len() + 1)?;
            for part in parts.iter().chain(&[Part { offset: metadata.len(), length: 0 }]) {
                writeln!(map, "{}\n{}", part.offset, part.length)?;
            }
            map.resize(map.len().next_multiple_of(BLOCK), 0);
        } else {
            records.name("path", path, &mut header.as_old_mut().name);
        }
        self.records(EntryType::XHeader, "PaxHeader", &records)?;
        self.begin(header, map.len() as u64 + filled)?;
        self.write_all(&map)?;
        if let Some(file) = &file {
            for part in parts {
                seek(file, SeekFrom::Start(part.offset))?;
                // In a forced export the file may shrink; the header has promised its size.
                io::copy(&mut file.chain(io::repeat(0)).take(part.length), self)?;
            }
        }
        self.pad()
    }

    /// With the target, if it is a link.
    fn kind(&mut self, found: &Found<'_>) -> io::Result<(EntryType, Vec<u8>)> {
        let Found { name, handle, metadata, .. } = found;
        if !metadata.is_dir() && metadata.nlink() > 1 {
            let inode = (metadata.dev(), metadata.ino());
            if let Some(first) = self.linked.get(&inode) {
                return Ok((EntryType::Link, first.path().into_os_string().into_encoded_bytes()));
            }
            self.linked.insert(inode, Arc::clone(name));
        }
        let kind = match FileType::from_raw_mode(metadata.mode()) {
            FileType::Symlink => {
                return Ok((EntryType::Symlink, readlinkat(handle, "", Vec::new())?.into_bytes()));
            }
            FileType::Directory => EntryType::Directory,
            FileType::Fifo => EntryType::Fifo,
            FileType::CharacterDevice => EntryType::Char,
            FileType::BlockDevice => EntryType::Block,
            _ => EntryType::Regular,
        };
        Ok((kind, Vec::new()))
    }

    fn records(&mut self, kind: EntryType, name: &str, records: &Records) -> io::Result<()> {
        let mut header = Header::new_ustar();
        header.set_entry_type(kind);
        header.set_path(name)?;
        self.begin(header, records.0.len() as u64)?;
        self.write_all(&records.0)?;
        self.pad()
    }

    fn begin(&mut self, mut header: Header, size: u64) -> io::Result<()> {
        header.set_size(size);
        header.set_cksum();
        self.write_all(header.as_bytes())
    }

    fn pad(&mut self) -> io::Result<()> {
        self.write_all(&[0; BLOCK][..(BLOCK - self.in_block) % BLOCK])
    }
}

impl<W: Write> Write for Packed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write_all(bytes)?;
        self.hasher.update(bytes);
        self.in_block = (self.in_block + bytes.len()) % BLOCK;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

impl Records {
    fn add(&mut self, key: &str, value: impl AsRef<[u8]>) {
        let rest = [b" ", key.as_bytes(), b"=", value.as_ref(), b"\n"].concat();
        // The length counts its own digits.
        let with_digits_of = |length: usize| rest.len() + length.to_string().len();
        self.0.extend(with_digits_of(with_digits_of(rest.len())).to_string().bytes());
        self.0.extend(rest);
    }

    /// Puts a name into its field of the header, and into a record if it is too long for that.
    fn name(&mut self, key: &str, name: &[u8], field: &mut [u8]) {
        let fitting = name.len().min(field.len());
        field[..fitting].copy_from_slice(&name[..fitting]);
        if fitting < name.len() {
            self.add(key, name);
        }
    }

    fn attributes(&mut self, path: &str) -> io::Result<()> {
        let mut names = vec![0; ATTRIBUTE_MAX];
        let length = match listxattr(path, &mut names[..]) {
            Err(Errno::NOTSUP) => 0,
            listed => listed?,
        };
        let names = std::str::from_utf8(&names[..length])
            .map_err(|_| io::Error::other("the name of an extended attribute is not UTF-8"))?;
        for name in names.split('\0').filter(|name| keeps(name)) {
            let mut value = vec![0; ATTRIBUTE_MAX];
            let length = getxattr(path, name, &mut value[..])?;
            let name = name.replace('%', "%25").replace('=', "%3D");
            self.add(&format!("{ATTRIBUTE}{name}"), &value[..length]);
        }
        Ok(())
    }
}

fn header(kind: EntryType, metadata: &Metadata) -> io::Result<Header> {
    let mut header = Header::new_ustar();
    header.set_entry_type(kind);
    header.set_mode(metadata.mode() & 0o7777);
    header.set_uid(metadata.uid().into());
    header.set_gid(metadata.gid().into());
    header.set_mtime(metadata.mtime().try_into().unwrap_or(0));
    header.set_device_major(major(metadata.rdev()))?;
    header.set_device_minor(minor(metadata.rdev()))?;
    Ok(header)
}

fn modified(metadata: &Metadata) -> String {
    match (metadata.mtime(), metadata.mtime_nsec()) {
        (seconds @ ..0, ns @ 1..) => format!("-{}.{:09}", -(seconds + 1), 1_000_000_000 - ns),
        (seconds, ns) => format!("{seconds}.{ns:09}"),
    }
}

/// What is filled of a file. Where there are too many holes, the smallest count as filled.
fn parts(file: &File, metadata: &Metadata) -> io::Result<Vec<Part>> {
    let (mut parts, mut end, size) = (Vec::new(), 0, metadata.len());
    if metadata.blocks() * 512 >= size {
        return Ok(vec![Part { offset: 0, length: size }]);
    }
    while end < size {
        let offset = match seek(file, SeekFrom::Data(end)) {
            Ok(offset) if offset < size => offset,
            Ok(_) | Err(Errno::NXIO) => break,
            Err(errno) => return Err(errno.into()),
        };
        end = seek(file, SeekFrom::Hole(offset))?.min(size);
        parts.push(Part { offset, length: end - offset });
    }
    let mut hole_min = BLOCK as u64;
    while parts.len() > PARTS_MAX {
        hole_min *= 2;
        parts.dedup_by(|next, part| {
            let is_near = next.offset - (part.offset + part.length) < hole_min;
            if is_near {
                part.length = next.offset + next.length - part.offset;
            }
            is_near
        });
    }
    Ok(parts)
}
