//! Writes a volume's archive.
//!
//! The crate `tar` encodes the headers. Its own walker would follow a link that a task swaps in,
//! and keeps neither hard links nor attributes.
//!
//! Source: pax(1), "pax Interchange Format"; GNU tar, "PAX Format, Version 1.0".

use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::{FileType, Statx};
use tar::{EntryType, Header};

use super::extents::parts;
use super::format::{BLOCK, Checksum, Labels, Manifest, portable};
use super::output::{Output, Sink};
use super::survey::Survey;
use super::walk::{Described, Found, HardLinks, kind, walk};
use crate::archive::{ATTRIBUTE, Part};

/// An archive that lacks only its end, without which no import accepts it.
pub struct Packed {
    output: Output,
    links: HardLinks,
}

/// The records of a pax header.
#[derive(Default)]
struct Records(Vec<u8>);

/// Writes the manifest and all files below `root`.
///
/// # Errors
/// A file cannot be read, or `sink` fails.
pub fn pack(
    root: &Path,
    labels: Labels,
    survey: &Survey,
    checksum: Checksum,
    sink: Sink,
) -> io::Result<Packed> {
    let manifest = Manifest { labels: portable(labels), disk_bytes: survey.disk_bytes() };
    pack_with(root, &manifest, checksum, sink)
}

pub(super) fn pack_with(
    root: &Path,
    manifest: &Manifest,
    checksum: Checksum,
    sink: Sink,
) -> io::Result<Packed> {
    let output = Output::new(sink, Some(checksum.hasher()));
    let mut packed = Packed { output, links: HardLinks::default() };
    let mut records = Records::default();
    records.add("comment", serde_json::to_vec(manifest)?);
    packed.records(EntryType::XGlobalHeader, checksum.manifest_name(), &records)?;
    walk(root, |found| packed.entry(found))?;
    Ok(packed)
}

impl Packed {
    /// Writes the end marker and the checksum.
    ///
    /// # Errors
    /// The sink fails.
    pub fn finish(self) -> io::Result<()> {
        let mut output = self.output;
        output.write_all(&[0; 2 * BLOCK])?;
        output.flush()?;
        let mut trailer = output.hasher.take().expect("an archive has one").finish().into_bytes();
        trailer.resize(BLOCK, 0);
        output.write_all(&trailer)?;
        output.flush()
    }

    fn entry(&mut self, found: &Found<'_>) -> io::Result<()> {
        let Some(mut described) = found.describe()? else { return Ok(()) };
        let (stat, path) = (&described.stat, found.path.as_os_str().as_bytes());
        let mut kind = entry_type(stat);
        match self.links.first_path(stat) {
            Some(link) => {
                kind = EntryType::Link;
                described = Described { link, content: None, attributes: Vec::new(), ..described };
            }
            None => self.links.note(found, stat),
        }
        let Described { stat, content, link, attributes } = &described;
        let (mut header, mut records) = (header(kind, stat)?, Records::default());
        records.add("mtime", modified(stat));
        records.name("linkpath", link, &mut header.as_old_mut().linkname);
        for (name, value) in attributes {
            let name = name.replace('%', "%25").replace('=', "%3D");
            records.add(&format!("{ATTRIBUTE}{name}"), value);
        }
        let parts = content.as_ref().map(|file| parts(file, stat)).transpose()?.unwrap_or_default();
        let (filled, mut map) = (parts.iter().map(|part| part.length).sum::<u64>(), Vec::new());
        if kind.is_file() && filled < stat.stx_size {
            records.add("GNU.sparse.major", "1");
            records.add("GNU.sparse.minor", "0");
            records.add("GNU.sparse.name", path);
            records.add("GNU.sparse.realsize", stat.stx_size.to_string());
            // A reader without sparse files must not take the map for the file's content.
            header.set_path(format!("GNUSparseFile.0/{}", stat.stx_ino))?;
            writeln!(map, "{}", parts.len() + 1)?;
            for part in parts.iter().chain(&[Part { offset: stat.stx_size, length: 0 }]) {
                writeln!(map, "{}\n{}", part.offset, part.length)?;
            }
            map.resize(map.len().next_multiple_of(BLOCK), 0);
        } else {
            records.name("path", path, &mut header.as_old_mut().name);
        }
        self.records(EntryType::XHeader, "PaxHeader", &records)?;
        self.begin(header, map.len() as u64 + filled)?;
        self.output.write_all(&map)?;
        if let Some(file) = content {
            parts.iter().try_for_each(|part| self.output.copy(file, part))?;
        }
        self.pad()
    }

    fn records(&mut self, kind: EntryType, name: &str, records: &Records) -> io::Result<()> {
        let mut header = Header::new_ustar();
        header.set_entry_type(kind);
        header.set_path(name)?;
        self.begin(header, records.0.len() as u64)?;
        self.output.write_all(&records.0)?;
        self.pad()
    }

    fn begin(&mut self, mut header: Header, size: u64) -> io::Result<()> {
        header.set_size(size);
        header.set_cksum();
        self.output.write_all(header.as_bytes())
    }

    fn pad(&mut self) -> io::Result<()> {
        let padding = self.output.length.next_multiple_of(BLOCK as u64) - self.output.length;
        self.output.write_all(&[0; BLOCK][..usize::try_from(padding).expect("it is below a block")])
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
}

fn entry_type(stat: &Statx) -> EntryType {
    match kind(stat) {
        FileType::Symlink => EntryType::Symlink,
        FileType::Directory => EntryType::Directory,
        FileType::Fifo => EntryType::Fifo,
        FileType::CharacterDevice => EntryType::Char,
        FileType::BlockDevice => EntryType::Block,
        _ => EntryType::Regular,
    }
}

fn header(kind: EntryType, stat: &Statx) -> io::Result<Header> {
    let mut header = Header::new_ustar();
    header.set_entry_type(kind);
    header.set_mode(u32::from(stat.stx_mode) & 0o7777);
    header.set_uid(stat.stx_uid.into());
    header.set_gid(stat.stx_gid.into());
    header.set_mtime(stat.stx_mtime.tv_sec.try_into().unwrap_or(0));
    header.set_device_major(stat.stx_rdev_major)?;
    header.set_device_minor(stat.stx_rdev_minor)?;
    Ok(header)
}

fn modified(stat: &Statx) -> String {
    match (stat.stx_mtime.tv_sec, stat.stx_mtime.tv_nsec) {
        (seconds @ ..0, ns @ 1..) => format!("-{}.{:09}", -(seconds + 1), 1_000_000_000 - ns),
        (seconds, ns) => format!("{seconds}.{ns:09}"),
    }
}
