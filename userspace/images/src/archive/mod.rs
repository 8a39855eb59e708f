//! Reads tar files of strangers, entry by entry.
//!
//! Headers are read by the crate `tar`; the way from one to the next is walked here, since what an
//! entry says of the one after it (long names, attributes) is kept in memory, and must have a
//! limit. Says what an entry is; whether its name is a good one is for whoever makes files of it.
//!
//! Source: pax(1), "pax Interchange Format"; GNU tar, "Basic Tar Format".

mod error;
mod sparse;

use std::fs::File;
use std::io::{self, BufRead, Read, Seek as _, SeekFrom};

pub(crate) use sparse::Part;
use tar::{EntryType, Header};

pub use self::error::ArchiveError;
use self::error::NOTE_MAX;
pub(crate) use self::error::read;
use crate::bulk;

/// Size of a header, and what everything is padded to.
const BLOCK: u64 = 512;
/// Entries that may say something of the next one; there are four kinds of them.
const NOTES_MAX: usize = 16;
/// Most that may follow the end: writers fill up to a multiple of their tape's blocks.
const TRAILER_MAX: u64 = 1 << 20;
/// What the name of an extended attribute comes after.
pub(crate) const ATTRIBUTE: &str = "SCHILY.xattr.";
/// The same of what is said of a file with holes.
const SPARSE: &str = "GNU.sparse.";

/// What an entry is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    File,
    Directory,
    /// To `link`, by its text.
    Symlink,
    /// Another name of `link`.
    HardLink,
    Character,
    Block,
    Pipe,
}

/// One entry, without its content.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) path: Vec<u8>,
    pub(crate) link: Vec<u8>,
    pub(crate) kind: Kind,
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// Seconds since the epoch.
    pub(crate) modified: i64,
    /// Nanoseconds after that second.
    pub(crate) modified_ns: u32,
    pub(crate) size: u64,
    /// Of a file with holes: what is filled.
    pub(crate) parts: Option<Vec<Part>>,
    /// Major and minor number.
    pub(crate) device: (u32, u32),
    /// Extended attributes: name, value.
    pub(crate) attributes: Vec<(String, Vec<u8>)>,
}

impl Entry {
    /// How much of its content takes room: all but its holes.
    pub(crate) fn filled(&self) -> u64 {
        let Some(parts) = &self.parts else { return self.size };
        parts.iter().fold(0, |sum, part| sum.saturating_add(part.length))
    }
}

/// What was said of the next entry.
#[derive(Default)]
struct Notes {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
    uid: Option<u64>,
    gid: Option<u64>,
    modified: Option<(i64, u32)>,
    attributes: Vec<(String, Vec<u8>)>,
    sparse: Option<sparse::Notes>,
}

/// A tar file that is read from front to end.
pub(crate) struct Archive<R> {
    reader: R,
    /// Unread bytes of the current entry, and its padding.
    left: u64,
    padding: u64,
    /// A block of zeros has marked the end.
    pub(crate) is_terminated: bool,
}

impl<R: BufRead> Archive<R> {
    pub(crate) fn new(reader: R) -> Self {
        Self { reader, left: 0, padding: 0, is_terminated: false }
    }

    /// The next entry; what was not read of the last one is passed over.
    pub(crate) fn next(&mut self) -> Result<Option<Entry>, ArchiveError> {
        let mut notes = Notes::default();
        for _ in 0..NOTES_MAX {
            self.skip()?;
            let Some(header) = self.header()? else { return Ok(None) };
            let size = number(header.entry_size(), &header.as_old().size)?;
            let kind = header.entry_type();
            match kind {
                EntryType::GNULongName => notes.path = Some(until_zero(self.note(size)?)),
                EntryType::GNULongLink => notes.link = Some(until_zero(self.note(size)?)),
                EntryType::XHeader => notes.read(&self.note(size)?)?,
                // Docker passes over what is said of all entries, too.
                EntryType::XGlobalHeader => drop(self.note(size)?),
                _ => return self.entry(&header, kind, size, notes).map(Some),
            }
        }
        Err(ArchiveError::Damaged)
    }

    /// Writes the current entry's content to a new file.
    pub(crate) fn write(&mut self, entry: &Entry, mut file: &File) -> io::Result<()> {
        let Some(parts) = &entry.parts else { return bulk::copy(self, file) };
        for part in parts {
            file.seek(SeekFrom::Start(part.offset))?;
            bulk::copy(self.by_ref().take(part.length), file)?;
        }
        file.set_len(entry.size)
    }

    /// Reads what is left, so that all of the file went through the reader below.
    pub(crate) fn finish(mut self) -> Result<R, ArchiveError> {
        let mut rest = (&mut self.reader).take(TRAILER_MAX + 1);
        match io::copy(&mut rest, &mut io::sink()).map_err(read)? {
            ..=TRAILER_MAX => Ok(self.reader),
            _ => Err(ArchiveError::Damaged),
        }
    }

    fn entry(
        &mut self,
        header: &Header,
        kind: EntryType,
        size: u64,
        mut notes: Notes,
    ) -> Result<Entry, ArchiveError> {
        let own = notes.sparse.as_mut().and_then(|sparse| sparse.name.take());
        let path = own.or(notes.path).unwrap_or_else(|| header.path_bytes().into_owned());
        let is_sparse = kind == EntryType::GNUSparse;
        let (kind, size) = match kind {
            EntryType::Directory => (Kind::Directory, 0),
            EntryType::Symlink => (Kind::Symlink, 0),
            EntryType::Link => (Kind::HardLink, 0),
            EntryType::Char => (Kind::Character, 0),
            EntryType::Block => (Kind::Block, 0),
            EntryType::Fifo => (Kind::Pipe, 0),
            // Version 7 had no other way to say it.
            _ if path.ends_with(b"/") => (Kind::Directory, 0),
            _ => (Kind::File, notes.size.unwrap_or(size)),
        };
        let holes = is_sparse.then(|| sparse::of_header(header, &mut self.reader)).transpose()?;
        self.expect(size)?;
        let sparse = notes.sparse.take().filter(|_| kind == Kind::File);
        let holes = match sparse {
            Some(sparse) => Some(sparse.parts(&mut *self)?),
            None => holes,
        };
        let (size, parts) = match holes {
            Some((size, parts)) if !sparse::fit(&parts, size, self.left) => {
                return Err(ArchiveError::Damaged);
            }
            Some((size, parts)) => (size, Some(parts)),
            None => (size, None),
        };
        let device = |number: io::Result<Option<u32>>| number.ok().flatten().unwrap_or_default();
        let link = header.link_name_bytes().map(std::borrow::Cow::into_owned);
        let old = header.as_old();
        let id = |note: Option<u64>, field: io::Result<u64>, bytes: &[u8]| {
            let id = note.map_or_else(|| number(field, bytes), Ok)?;
            u32::try_from(id).map_err(|_| ArchiveError::Damaged)
        };
        let modified = header.mtime().ok().and_then(|seconds| i64::try_from(seconds).ok());
        Ok(Entry {
            path,
            link: notes.link.or(link).unwrap_or_default(),
            kind,
            mode: number(header.mode(), &old.mode)? & 0o7777,
            uid: id(notes.uid, header.uid(), &old.uid)?,
            gid: id(notes.gid, header.gid(), &old.gid)?,
            modified: notes.modified.map(|it| it.0).or(modified).unwrap_or_default(),
            modified_ns: notes.modified.map_or(0, |it| it.1),
            size,
            parts,
            device: (device(header.device_major()), device(header.device_minor())),
            attributes: notes.attributes,
        })
    }

    /// `None` at the end: a block of zeros, or nothing at all as some writers leave it.
    fn header(&mut self) -> Result<Option<Header>, ArchiveError> {
        let mut header = Header::new_old();
        let block = header.as_mut_bytes();
        let mut filled = 0;
        while filled < block.len() {
            match self.reader.read(&mut block[filled..]) {
                Ok(0) if filled == 0 => return Ok(None),
                Ok(0) => return Err(ArchiveError::Truncated),
                Ok(length) => filled += length,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(read(error)),
            }
        }
        if block.iter().all(|byte| *byte == 0) {
            self.is_terminated = true;
            return Ok(None);
        }
        // The checksum's own field counts as blanks.
        let own = 148..156;
        let bytes = block.iter().enumerate();
        let sum: u32 =
            bytes.map(|(at, byte)| u32::from(if own.contains(&at) { b' ' } else { *byte })).sum();
        if header.cksum().ok() == Some(sum) { Ok(Some(header)) } else { Err(ArchiveError::Damaged) }
    }

    /// What is said of the next entry.
    fn note(&mut self, size: u64) -> Result<Vec<u8>, ArchiveError> {
        if size > NOTE_MAX {
            return Err(ArchiveError::Note);
        }
        self.expect(size)?;
        let mut note = Vec::new();
        self.read_to_end(&mut note).map_err(read)?;
        Ok(note)
    }

    fn expect(&mut self, size: u64) -> Result<(), ArchiveError> {
        let padded = size.checked_next_multiple_of(BLOCK).ok_or(ArchiveError::Damaged)?;
        (self.left, self.padding) = (size, padded - size);
        Ok(())
    }

    fn skip(&mut self) -> Result<(), ArchiveError> {
        let rest = self.left + self.padding;
        (self.left, self.padding) = (0, 0);
        let mut rest = (&mut self.reader).take(rest);
        bulk::copy(&mut rest, io::sink()).map_err(read)?;
        if rest.limit() == 0 { Ok(()) } else { Err(ArchiveError::Truncated) }
    }
}

/// The content of the current entry.
impl<R: BufRead> BufRead for Archive<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        let left = usize::try_from(self.left).unwrap_or(usize::MAX);
        if left == 0 {
            return Ok(&[]);
        }
        match self.reader.fill_buf()? {
            [] => Err(io::ErrorKind::UnexpectedEof.into()),
            piece => Ok(&piece[..left.min(piece.len())]),
        }
    }

    fn consume(&mut self, length: usize) {
        self.reader.consume(length);
        self.left -= length as u64;
    }
}

impl<R: BufRead> Read for Archive<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        bulk::read(self, buffer)
    }
}

/// Whether a block is the header of an entry, or the marker of an archive's end.
pub(crate) fn begins_archive(block: &[u8]) -> bool {
    matches!(Archive::new(block).header(), Ok(Some(_))) || block == [0; 512]
}

impl Notes {
    /// Reads records of the form `LENGTH KEY=VALUE\n`.
    fn read(&mut self, mut text: &[u8]) -> Result<(), ArchiveError> {
        while !text.is_empty() {
            let record = record(text).ok_or(ArchiveError::Damaged)?;
            text = &text[record.length..];
            let value = record.value;
            let number = || std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
            match record.key {
                "path" => self.path = Some(value.to_vec()),
                "linkpath" => self.link = Some(value.to_vec()),
                "size" => self.size = Some(number().ok_or(ArchiveError::Damaged)?),
                "uid" => self.uid = Some(number().ok_or(ArchiveError::Damaged)?),
                "gid" => self.gid = Some(number().ok_or(ArchiveError::Damaged)?),
                "mtime" => self.modified = timestamp(value),
                key => {
                    if let Some(key) = key.strip_prefix(SPARSE) {
                        self.sparse.get_or_insert_default().read(key, value)?;
                    } else if let Some(name) = key.strip_prefix(ATTRIBUTE) {
                        self.attributes.push((name.to_owned(), value.to_vec()));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Seconds and nanoseconds of a decimal time such as `-1.25`.
fn timestamp(text: &[u8]) -> Option<(i64, u32)> {
    const SECOND: i128 = 1_000_000_000;
    let text = std::str::from_utf8(text).ok()?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let time: i128 = format!("{whole}{fraction:0<9.9}").parse().ok()?;
    Some((time.div_euclid(SECOND).try_into().ok()?, time.rem_euclid(SECOND).try_into().ok()?))
}

/// The value of the first pax record.
pub(crate) fn first_value(records: &[u8]) -> Option<&[u8]> {
    record(records).map(|record| record.value)
}

struct Record<'a> {
    /// All of it.
    length: usize,
    key: &'a str,
    value: &'a [u8],
}

fn record(text: &[u8]) -> Option<Record<'_>> {
    let blank = text.iter().position(|byte| *byte == b' ')?;
    let length: usize = std::str::from_utf8(&text[..blank]).ok()?.parse().ok()?;
    let record = text.get(blank + 1..length)?.strip_suffix(b"\n")?;
    let equals = record.iter().position(|byte| *byte == b'=')?;
    let key = std::str::from_utf8(&record[..equals]).ok()?;
    Some(Record { length, key, value: &record[equals + 1..] })
}

/// A field of a header; writers leave those empty that mean nothing.
fn number<T: Default>(read: io::Result<T>, field: &[u8]) -> Result<T, ArchiveError> {
    match read {
        Err(_) if field.iter().all(|byte| matches!(byte, 0 | b' ')) => Ok(T::default()),
        read => read.map_err(|_| ArchiveError::Damaged),
    }
}

fn until_zero(mut text: Vec<u8>) -> Vec<u8> {
    if let Some(end) = text.iter().position(|byte| *byte == 0) {
        text.truncate(end);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file with this name and content, by the writer of the crate.
    fn one(name: &str, content: &[u8]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        let mut header = Header::new_gnu();
        header.set_size(content.len().try_into().unwrap());
        header.set_mode(0o4755);
        builder.append_data(&mut header, name, content).unwrap();
        builder.into_inner().unwrap()
    }

    fn error(bytes: &[u8]) -> String {
        let mut archive = Archive::new(bytes);
        loop {
            match archive.next() {
                Ok(Some(_)) => {}
                Ok(None) => return "read to its end".into(),
                Err(error) => return error.to_string(),
            }
        }
    }

    #[test]
    fn long_names_and_attributes_belong_to_the_entry_after_them() {
        let name = "nested/".repeat(30) + "file";
        let bytes = one(&name, b"text");
        let mut archive = Archive::new(&*bytes);
        let entry = archive.next().unwrap().unwrap();
        assert_eq!(entry.path, name.as_bytes());
        assert_eq!((entry.kind, entry.mode, entry.size), (Kind::File, 0o4755, 4));
        let mut text = String::new();
        archive.read_to_string(&mut text).unwrap();
        assert_eq!(text, "text");
        assert!(archive.next().unwrap().is_none());
        let mut builder = tar::Builder::new(Vec::new());
        let records =
            [("path", b"other".as_slice()), ("SCHILY.xattr.user.a", b"\x00=\n"), ("mtime", b"7.5")];
        builder.append_pax_extensions(records).unwrap();
        let bytes = [builder.into_inner().unwrap(), one("x", b"")].concat();
        // The first archive's end lies between them.
        let bytes: Vec<u8> =
            bytes.chunks(512).filter(|it| it.iter().any(|b| *b != 0)).flatten().copied().collect();
        let entry = Archive::new(&*bytes).next().unwrap().unwrap();
        assert_eq!((entry.path.as_slice(), entry.modified), (b"other".as_slice(), 7));
        assert_eq!(entry.attributes, [("user.a".to_owned(), b"\x00=\n".to_vec())]);
    }

    #[test]
    fn a_damaged_archive_says_what_is_wrong() {
        let whole = one("a", &[7; 600]);
        assert_eq!(error(&whole), "read to its end");
        assert_eq!(error(&whole[..700]), "it is truncated");
        assert_eq!(error(&whole[..100]), "it is truncated");
        assert_eq!(error(&[b'x'; 512]), "it is not a tar archive, or a corrupt one");
        let mut long = Header::new_gnu();
        long.set_entry_type(EntryType::GNULongName);
        long.set_size(1 << 40);
        long.set_cksum();
        let text = "an entry's name or attributes are longer than 1048576 bytes";
        assert_eq!(error(long.as_bytes()), text);
    }
}
