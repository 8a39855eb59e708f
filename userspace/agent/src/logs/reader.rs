//! Reads a task's output from a point on, through all of its files, and goes on as it grows.
//!
//! A file is known by its inode: whatever rotates meanwhile, the reader ends the file that it is in
//! and goes on with the one after it, or with the oldest there is when that is gone. It holds one
//! block of the file and never the writer up.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use shoal_shim::logs::files;
use shoal_shim::logs::record::{RECORD_MAX, Record};

/// Bytes read at a time.
const BLOCK: usize = 64 << 10;
/// Lines whose beginnings are kept in memory while the last ones are looked for: 16 MiB of them.
/// Whoever wants more of the last lines gets all.
const TAIL_MAX: u64 = 1 << 20;

/// A place in the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    inode: u64,
    offset: u64,
}

/// A reader of one task's output.
#[derive(Debug)]
pub struct Reader {
    dir: PathBuf,
    file: Option<File>,
    /// Of the next record that is given.
    spot: Position,
    /// What was read of the file behind `spot`.
    buffer: Vec<u8>,
    /// What of `buffer` was given already.
    given: usize,
    since_ns: u64,
    tail_until_ns: Option<u64>,
}

impl Reader {
    /// Opens the output in a task's directory; one that has none yet may come.
    ///
    /// * `tail` - begins so many lines before the end; `None` begins with the oldest that is kept.
    /// * `since_ns` - what is older is left out; nanoseconds of the Unix epoch.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn open(dir: &Path, tail: Option<u64>, since_ns: u64) -> io::Result<Self> {
        let mut reader = Self {
            dir: dir.to_owned(),
            file: None,
            spot: Position { inode: 0, offset: 0 },
            buffer: Vec::new(),
            given: 0,
            since_ns: 0,
            tail_until_ns: None,
        };
        reader.go_to_oldest()?;
        if let Some(tail) = tail.filter(|tail| *tail < TAIL_MAX) {
            reader.go_to_tail(usize::try_from(tail).expect("less than 2^20"))?;
        }
        reader.since_ns = since_ns;
        Ok(reader)
    }

    /// When the last of the lines was written that `tail` has counted.
    #[must_use]
    pub fn tail_until_ns(&self) -> Option<u64> {
        self.tail_until_ns
    }

    /// The next records, about a block of them. None: there are no more now.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn read(&mut self) -> io::Result<Vec<Record>> {
        let mut records = Vec::new();
        let mut bytes = 0;
        while bytes < BLOCK {
            let Some((_, record)) = self.next()? else { break };
            if record.timestamp_ns >= self.since_ns {
                bytes += record.text.len() + size_of::<Record>();
                records.push(record);
            }
        }
        Ok(records)
    }

    /// The next record and where it began.
    fn next(&mut self) -> io::Result<Option<(Position, Record)>> {
        loop {
            let rest = &self.buffer[self.given..];
            let line_feed = rest.iter().take(RECORD_MAX + 1).position(|byte| *byte == b'\n');
            if let Some(length) = line_feed {
                return Ok(Some(self.give(length, 1)));
            }
            if rest.len() > RECORD_MAX {
                // No record of ours is as long: an older release's line, given in pieces.
                return Ok(Some(self.give(RECORD_MAX, 0)));
            }
            if self.fill()? {
                continue;
            }
            // The file ends here. Is there one after it?
            let Some(next) = self.next_file()? else { return Ok(None) };
            // What came between the two looks is the file's last.
            if self.fill()? {
                continue;
            }
            let rest = self.buffer.len() - self.given;
            if rest > 0 {
                return Ok(Some(self.give(rest, 0)));
            }
            self.enter(next, 0)?;
        }
    }

    fn give(&mut self, length: usize, line_feed: usize) -> (Position, Record) {
        let spot = self.spot;
        let record = Record::read(&self.buffer[self.given..self.given + length]);
        let all = length + line_feed;
        self.given += all;
        self.spot.offset += u64::try_from(all).expect("a length fits in 64 bits");
        (spot, record)
    }

    /// Reads another block. `false` at the end of the file.
    fn fill(&mut self) -> io::Result<bool> {
        let Some(file) = &mut self.file else {
            self.go_to_oldest()?;
            return Ok(self.file.is_some());
        };
        self.buffer.drain(..self.given);
        self.given = 0;
        let before = self.buffer.len();
        self.buffer.resize(before + BLOCK, 0);
        let read = file.read(&mut self.buffer[before..]);
        self.buffer.truncate(before + *read.as_ref().unwrap_or(&0));
        match read {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(true),
            read => Ok(read? > 0),
        }
    }

    /// The file after the one that is read, when that one grows no more.
    fn next_file(&self) -> io::Result<Option<File>> {
        loop {
            let Some(oldest) = files::oldest(&self.dir) else { return Ok(None) };
            let mut age = None;
            for candidate in 0..=oldest {
                if inode(&files::path(&self.dir, candidate))? == Some(self.spot.inode) {
                    age = Some(candidate);
                    break;
                }
            }
            let next = match age {
                Some(0) => return Ok(None),
                Some(age) => age - 1,
                None => oldest,
            };
            let Some(file) = open(&files::path(&self.dir, next))? else {
                // In the middle of a rotation: the new file is not there yet.
                return Ok(None);
            };
            // Files that moved on between the two looks would have been left out.
            let stayed = match age {
                Some(age) => inode(&files::path(&self.dir, age))? == Some(self.spot.inode),
                None => file.metadata()?.ino() != self.spot.inode,
            };
            if stayed {
                return Ok(Some(file));
            }
        }
    }

    fn enter(&mut self, mut file: File, offset: u64) -> io::Result<()> {
        file.seek(SeekFrom::Start(offset))?;
        self.spot = Position { inode: file.metadata()?.ino(), offset };
        self.file = Some(file);
        self.buffer.clear();
        self.given = 0;
        Ok(())
    }

    fn go_to_oldest(&mut self) -> io::Result<()> {
        while let Some(oldest) = files::oldest(&self.dir) {
            if let Some(file) = open(&files::path(&self.dir, oldest))? {
                return self.enter(file, 0);
            }
        }
        Ok(())
    }

    /// Goes back to where the last lines begin.
    fn go_to_tail(&mut self, lines: usize) -> io::Result<()> {
        // The end as it is now: one that writes faster than it is read has no other.
        let newest = match files::path(&self.dir, 0).metadata() {
            Ok(metadata) => Some(Position { inode: metadata.ino(), offset: metadata.len() }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        let mut passed = false;
        let mut starts: VecDeque<Position> = VecDeque::new();
        let mut begins = true;
        loop {
            let in_newest = newest.is_some_and(|newest| newest.inode == self.spot.inode);
            let at_end = newest.is_some_and(|newest| self.spot.offset >= newest.offset);
            if (in_newest && at_end) || (passed && !in_newest) {
                break;
            }
            passed |= in_newest;
            let Some((spot, record)) = self.next()? else { break };
            if begins {
                starts.push_back(spot);
                if starts.len() > lines {
                    starts.pop_front();
                }
            }
            begins = !record.partial;
            self.tail_until_ns = self.tail_until_ns.max(Some(record.timestamp_ns));
        }
        let Some(start) = starts.front().copied() else { return Ok(()) };
        for age in 0..=files::oldest(&self.dir).unwrap_or(0) {
            if let Some(file) = open(&files::path(&self.dir, age))?
                && file.metadata()?.ino() == start.inode
            {
                return self.enter(file, start.offset);
            }
        }
        // It was rotated away meanwhile.
        self.go_to_oldest()
    }
}

fn open(path: &Path) -> io::Result<Option<File>> {
    match File::open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn inode(path: &Path) -> io::Result<Option<u64>> {
    match path.metadata() {
        Ok(metadata) => Ok(Some(metadata.ino())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;

    use super::*;

    struct Log(tempfile::TempDir);

    impl Log {
        fn new() -> Self {
            Self(tempfile::tempdir().unwrap())
        }

        fn dir(&self) -> &Path {
            self.0.path()
        }

        fn write(&self, text: &str) {
            let path = files::path(self.dir(), 0);
            let mut file = File::options().create(true).append(true).open(path).unwrap();
            file.write_all(text.as_bytes()).unwrap();
        }

        fn rotate(&self) {
            files::rotate(self.dir(), files::Limits { max_bytes: 1, max_files: 3 }).unwrap();
        }

        fn check(&self, tail: Option<u64>, since_ns: u64, expected: &[&str]) {
            let mut reader = Reader::open(self.dir(), tail, since_ns).unwrap();
            check_next(&mut reader, expected);
        }
    }

    fn check_next(reader: &mut Reader, expected: &[&str]) {
        let mut texts = Vec::new();
        loop {
            let records = reader.read().unwrap();
            if records.is_empty() {
                break;
            }
            texts.extend(records.into_iter().map(|it| String::from_utf8(it.text).unwrap()));
        }
        assert_eq!(texts, expected);
    }

    #[test]
    fn all_files_are_read_from_the_oldest() {
        let log = Log::new();
        log.check(None, 0, &[]);
        log.write("1 o F a\n2 e F b\n");
        log.rotate();
        log.write("3 o F c\n");
        log.rotate();
        log.write("4 o F d\n");
        log.check(None, 0, &["a", "b", "c", "d"]);
        log.check(None, 3, &["c", "d"]);
    }

    #[test]
    fn the_last_lines_are_counted_over_files_and_pieces() {
        let log = Log::new();
        log.write("1 o F a\n2 o P b1\n2 o F b2\n");
        log.rotate();
        log.write("3 o F c\n");
        log.check(Some(0), 0, &[]);
        log.check(Some(1), 0, &["c"]);
        log.check(Some(2), 0, &["b1", "b2", "c"]);
        log.check(Some(9), 0, &["a", "b1", "b2", "c"]);
        log.check(Some(u64::MAX), 0, &["a", "b1", "b2", "c"]);
        let reader = Reader::open(log.dir(), Some(1), 0).unwrap();
        log.write("4 o F late\n");
        assert_eq!(reader.tail_until_ns(), Some(3));
    }

    #[test]
    fn a_reader_follows_what_grows_and_rotates() {
        let log = Log::new();
        let mut reader = Reader::open(log.dir(), Some(0), 0).unwrap();
        check_next(&mut reader, &[]);
        log.write("1 o F a\n2 o F b");
        check_next(&mut reader, &["a"]);
        log.write("2\n");
        check_next(&mut reader, &["b2"]);
        log.write("3 o F c\n");
        log.rotate();
        check_next(&mut reader, &["c"]);
        log.write("4 o F d\n");
        log.rotate();
        log.write("5 o F e\n");
        check_next(&mut reader, &["d", "e"]);
    }

    #[test]
    fn a_reader_that_is_left_behind_goes_on_with_the_oldest() {
        let log = Log::new();
        log.write("1 o F a\n");
        let mut reader = Reader::open(log.dir(), None, 0).unwrap();
        check_next(&mut reader, &["a"]);
        for (number, text) in ["b", "c", "d", "e"].iter().enumerate() {
            log.rotate();
            log.write(&format!("{number} o F {text}\n"));
        }
        check_next(&mut reader, &["c", "d", "e"]);
    }

    #[test]
    fn the_last_lines_are_those_before_the_end_as_it_was() {
        let log = Log::new();
        log.write("1 o F a\n2 o F b\n");
        let mut reader = Reader::open(log.dir(), Some(0), 0).unwrap();
        log.write("3 o F c\n");
        check_next(&mut reader, &["c"]);
        log.check(Some(2), 0, &["b", "c"]);
    }

    #[test]
    fn a_torn_record_is_given_as_it_is_and_the_next_one_is_whole() {
        let log = Log::new();
        log.write("1 o F a\n2 o");
        log.rotate();
        log.write("3 o F b\n");
        log.check(None, 0, &["a", "2 o", "b"]);
    }

    #[test]
    fn output_of_an_older_release_is_shown() {
        let log = Log::new();
        let long = "x".repeat(RECORD_MAX + 10);
        log.write(&format!("plain text\n{long}\n"));
        log.check(None, 0, &["plain text", &long[..RECORD_MAX], &long[RECORD_MAX..]]);
    }

    #[test]
    fn much_output_is_read_in_blocks() {
        let log = Log::new();
        let mut text = String::new();
        for number in 0..50_000 {
            text.push_str(&format!("{number} o F line {number}\n"));
        }
        log.write(&text);
        let mut reader = Reader::open(log.dir(), None, 0).unwrap();
        let mut next = 0;
        loop {
            let records = reader.read().unwrap();
            assert!(records.len() < 5_000, "a block at a time");
            let Some(last) = records.last() else { break };
            assert_eq!(records[0].timestamp_ns, next);
            next = last.timestamp_ns + 1;
        }
        assert_eq!(next, 50_000);
        drop(fs::remove_dir_all(log.dir()));
        assert_eq!(reader.read().unwrap(), []);
    }
}
