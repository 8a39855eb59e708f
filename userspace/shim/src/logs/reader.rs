//! Reads a task's output from a point on, through all of its files, and goes on as it grows.
//!
//! Whatever rotates meanwhile, the reader ends the file that it is in and goes on with the one
//! after it, or with the oldest there is when that is gone. It holds one block of the file and
//! never the writer up.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};

use super::files;
use super::record::Record;
use super::segment::Segment;

/// Bytes of records that are given at a time.
const BLOCK: usize = 64 << 10;
/// Lines whose places are kept in memory while the last ones are looked for: 8 MiB of them. Whoever
/// wants more of the last lines gets all.
const TAIL_MAX: u64 = 1 << 20;
/// Bytes at the end of a file in which its last lines are looked for first.
const TAIL_WINDOW: u64 = 16 << 10;
/// Lines without a time that one step of a bisection reads past.
const TORN_LINES_MAX: usize = 8;

/// A reader of one task's output.
#[derive(Debug)]
pub struct Reader {
    dir: PathBuf,
    /// `None` until there is a file.
    segment: Option<Segment>,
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
        let mut reader = Self { dir: dir.to_owned(), segment: None, since_ns, tail_until_ns: None };
        reader.segment = match tail.filter(|tail| *tail < TAIL_MAX) {
            Some(tail) => reader.find_tail(usize::try_from(tail).expect("less than 2^20"))?,
            None if since_ns > 0 => find_since(dir, since_ns)?,
            None => oldest(dir)?,
        };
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
            let Some(record) = self.next()? else { break };
            if record.timestamp_ns >= self.since_ns {
                bytes += record.text.len() + size_of::<Record>();
                records.push(record);
            }
        }
        Ok(records)
    }

    fn next(&mut self) -> io::Result<Option<Record>> {
        if self.segment.is_none() {
            self.segment = oldest(&self.dir)?;
        }
        let Some(segment) = &mut self.segment else { return Ok(None) };
        loop {
            if let Some(line) = segment.line()? {
                return Ok(Some(Record::read(line)));
            }
            let Some(next) = newer(&self.dir, segment)? else { return Ok(None) };
            // What came between the two looks is the file's last.
            if let Some(line) = segment.line()? {
                return Ok(Some(Record::read(line)));
            }
            let torn = std::mem::replace(segment, next).into_rest();
            if !torn.is_empty() {
                return Ok(Some(Record::read(&torn)));
            }
        }
    }

    /// Goes back, file by file, to where the last lines begin: at the end of the one before them.
    fn find_tail(&mut self, lines: usize) -> io::Result<Option<Segment>> {
        let Some(mut segment) = newest(&self.dir)? else { return Ok(None) };
        let mut wanted = lines + 1;
        loop {
            // The end as it is now: one that writes faster than it is read has no other.
            let (length, mut window) = (segment.length()?, TAIL_WINDOW);
            let (ends, last_ns) = loop {
                let start = length.unwrap_or(0).saturating_sub(window);
                segment = segment.at_line_from(start)?;
                let (ends, last_ns) = self.line_ends(&mut segment, length, wanted)?;
                if ends.len() == wanted || start == 0 {
                    break (ends, last_ns);
                }
                window *= 4;
            };
            self.tail_until_ns = self.tail_until_ns.or(last_ns);
            wanted -= ends.len();
            if wanted == 0 {
                return segment.at(ends[0]).map(Some);
            }
            match older(&self.dir, &segment)? {
                Some(older) => segment = older,
                None => return segment.at(0).map(Some),
            }
        }
    }

    /// Reads a file up to `length`. Returns where its last lines end, `wanted` of them at most, and
    /// the time of its last record.
    fn line_ends(
        &self,
        segment: &mut Segment,
        length: Option<u64>,
        wanted: usize,
    ) -> io::Result<(VecDeque<u64>, Option<u64>)> {
        let (mut ends, mut last) = (VecDeque::new(), None);
        let mut note = |end| {
            if ends.len() == wanted {
                ends.pop_front();
            }
            ends.push_back(end);
        };
        while length.is_none_or(|length| segment.offset() < length) {
            let Some(line) = segment.line()? else { break };
            let last = last.get_or_insert_default();
            line.clone_into(last);
            if !Record::is_partial(last) {
                note(segment.offset());
            }
        }
        let last = last.map(|line| Record::read(&line));
        // A line that is still being written counts.
        if self.tail_until_ns.is_none() && last.as_ref().is_some_and(|last| last.partial) {
            note(segment.offset());
        }
        Ok((ends, last.map(|last| last.timestamp_ns)))
    }
}

/// Finds a place shortly before the first record of a time, by bisection. The writer makes the
/// times rise, also when the clock is set back.
fn find_since(dir: &Path, since_ns: u64) -> io::Result<Option<Segment>> {
    // A torn line has no time, and the next one stands in for it.
    let is_earlier = |segment: &mut Segment| -> io::Result<bool> {
        for _ in 0..TORN_LINES_MAX {
            match segment.line()?.map(|line| Record::read(line).timestamp_ns) {
                Some(0) => {}
                next => return Ok(next.is_some_and(|time| time < since_ns)),
            }
        }
        Ok(false)
    };
    let Some(mut segment) = newest(dir)? else { return Ok(None) };
    while !is_earlier(&mut segment)? {
        match older(dir, &segment)? {
            Some(older) => segment = older,
            None => return segment.at(0).map(Some),
        }
    }
    let (mut earlier, mut later) = (0, segment.length()?.unwrap_or(0));
    while later - earlier > BLOCK as u64 {
        let middle = earlier.midpoint(later);
        segment = segment.at_line_from(middle)?;
        *(if is_earlier(&mut segment)? { &mut earlier } else { &mut later }) = middle;
    }
    segment.at_line_from(earlier).map(Some)
}

fn newest(dir: &Path) -> io::Result<Option<Segment>> {
    // In the middle of a rotation no file grows.
    (0..2).find_map(|age| Segment::open(dir, age).transpose()).transpose()
}

fn oldest(dir: &Path) -> io::Result<Option<Segment>> {
    while let Some(oldest) = files::oldest(dir) {
        if let Some(segment) = Segment::open(dir, oldest)? {
            return Ok(Some(segment));
        }
    }
    Ok(None)
}

/// The file after one, when that one grows no more.
fn newer(dir: &Path, segment: &Segment) -> io::Result<Option<Segment>> {
    loop {
        let age = segment.age(dir)?;
        let next = match age {
            Some(0) => return Ok(None),
            // None in the middle of a rotation: the new file is not there yet.
            Some(age) => Segment::open(dir, age - 1)?,
            None => oldest(dir)?,
        };
        // Files that moved on between the two looks would have been left out.
        if segment.age(dir)? == age {
            return Ok(next);
        }
    }
}

/// The file before one.
fn older(dir: &Path, segment: &Segment) -> io::Result<Option<Segment>> {
    while let Some(age) = segment.age(dir)? {
        let older = Segment::open(dir, age + 1)?;
        if segment.age(dir)? == Some(age) {
            return Ok(older);
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs::{self, File};
    use std::io::Write as _;

    use shoal_api::LogStream;

    use super::*;
    use crate::logs::json;
    use crate::logs::record::{PIECE, RECORD_MAX};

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
    fn a_reader_starts_again_when_another_program_truncates_the_file() {
        let log = Log::new();
        let truncate = || drop(File::create(files::path(log.dir(), 0)).unwrap());
        log.write("1 o F a\n2 o F b\n");
        let mut all = Reader::open(log.dir(), None, 0).unwrap();
        let mut tail = Reader::open(log.dir(), Some(0), 0).unwrap();
        check_next(&mut all, &["a", "b"]);
        // Longer than before by the time that they look.
        truncate();
        log.write("3 o F cc\n4 o F d\n5 o F e\n");
        check_next(&mut all, &["cc", "d", "e"]);
        check_next(&mut tail, &["cc", "d", "e"]);
        truncate();
        check_next(&mut all, &[]);
        log.write("6 o F f\n");
        check_next(&mut all, &["f"]);
        check_next(&mut tail, &["f"]);
    }

    #[test]
    fn a_reader_with_a_backlog_notices_a_truncation_too() {
        let log = Log::new();
        log.write(&"1 o F old line\n".repeat(20_000));
        let mut reader = Reader::open(log.dir(), None, 0).unwrap();
        assert!(!reader.read().unwrap().is_empty());
        File::create(files::path(log.dir(), 0)).unwrap();
        log.write(&"2 o F new\n".repeat(20_000));
        let blocks =
            std::iter::from_fn(|| Some(reader.read().unwrap()).filter(|it| !it.is_empty()));
        let new: Vec<_> = blocks.flatten().filter(|it| it.text != b"old line").collect();
        assert!(new.len() == 20_000 && new.iter().all(|it| it.text == b"new"), "{}", new.len());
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
    fn no_line_comes_twice_when_files_are_compressed_under_a_reader() {
        let log = Log::new();
        let next = |text: &str| {
            log.rotate();
            files::compress(log.dir()).unwrap();
            log.write(text);
        };
        log.write("1 o F a\n");
        next("2 o F b\n");
        let mut reader = Reader::open(log.dir(), None, 0).unwrap();
        check_next(&mut reader, &["a", "b"]);
        log.write("3 o F c\n");
        next("4 o F d\n");
        check_next(&mut reader, &["c", "d"]);
        next("5 o F e\n");
        next("6 o F f\n");
        check_next(&mut reader, &["e", "f"]);
        next("7 o F g\n8 o F h\n");
        next("9 o F i\n");
        log.check(None, 0, &["f", "g", "h", "i"]);
        log.check(Some(2), 0, &["h", "i"]);
        log.check(Some(3), 0, &["g", "h", "i"]);
        log.check(Some(9), 0, &["f", "g", "h", "i"]);
    }

    #[test]
    fn json_that_lies_elsewhere_is_found_also_by_who_came_first() {
        let (log, elsewhere) = (Log::new(), tempfile::tempdir().unwrap());
        let mut reader = Reader::open(log.dir(), None, 0).unwrap();
        files::redirect(log.dir(), &elsewhere.path().join("t-json.log")).unwrap();
        check_next(&mut reader, &[]);
        // Six times as long in the file.
        let long = "\u{1}".repeat(PIECE);
        for (timestamp_ns, partial, text) in [(1, false, "a"), (2, true, &long), (3, false, "b")] {
            let record =
                Record { timestamp_ns, stream: LogStream::Stdout, partial, text: text.into() };
            let mut line = Vec::new();
            json::write(&record, &BTreeMap::new(), &mut line);
            log.rotate();
            log.write(std::str::from_utf8(&line).unwrap());
        }
        check_next(&mut reader, &["a", &long, "b"]);
        log.check(Some(1), 0, &[&long, "b"]);
        assert!(elsewhere.path().join("t-json.log.2").exists());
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
    fn the_last_lines_and_those_since_a_time_are_found_without_reading_the_rest() {
        const LINES: u64 = 100_000;
        let log = Log::new();
        // Every seventh line has two pieces, and every thousandth record is torn.
        let line = |number: u64| match number {
            _ if number.is_multiple_of(1_000) => format!("torn\n{number} o F {number:0100}\n"),
            _ if number.is_multiple_of(7) => {
                format!("{number} o P -\n{number} o F {number:0100}\n")
            }
            _ => format!("{number} o F {number:0100}\n"),
        };
        log.write(&String::from_iter((1..LINES / 2).map(line)));
        log.rotate();
        log.write(&String::from_iter((LINES / 2..LINES).map(line)));
        let bytes_read = || {
            let io = fs::read_to_string("/proc/thread-self/io").unwrap();
            io.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap()
        };
        let read = |tail, since_ns| {
            let (before, mut records) = (bytes_read(), Vec::new());
            let mut reader = Reader::open(log.dir(), tail, since_ns).unwrap();
            while let block @ [_, ..] = &reader.read().unwrap()[..] {
                records.extend_from_slice(block);
            }
            (records, bytes_read() - before)
        };
        let (all, _) = read(None, 0);
        for lines in [1, 10, 500, 3_000, 60_000] {
            let ends = all.iter().enumerate().filter(|(_, record)| !record.partial);
            let (before_first, _) = ends.rev().nth(lines).unwrap();
            let (records, bytes) = read(Some(lines as u64), 0);
            assert!(records == all[before_first + 1..], "{lines} lines");
            assert!(bytes < 100_000 + 1_000 * lines as u64, "{bytes} bytes for {lines} lines");
        }
        for since_ns in [1, 7_000, LINES / 2 - 1, LINES / 2, 77_777, LINES - 1, LINES] {
            let (records, bytes) = read(None, since_ns);
            let expected = all.iter().filter(|record| record.timestamp_ns >= since_ns);
            assert!(records.iter().eq(expected), "since {since_ns}");
            assert!(bytes < 1_000_000 + 125 * (LINES - since_ns), "{bytes} bytes since {since_ns}");
        }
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
