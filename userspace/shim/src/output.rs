//! A task's output on its way to files that cannot fill the disk.
//!
//! What the task writes is cut into lines, each stream apart, and every line becomes a record. A
//! write that fails loses output, never the task: a full disk must not stop a service. How many
//! lines were lost is said in the log once it can be written again.
//!
//! Whatever may take long is left to threads: compressing a full file, and sending lines on.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

use shoal_api::LogStream;

use super::complaints::complain;
use crate::logs::files::{self, Limits};
use crate::logs::forward::Forwarder;
use crate::logs::record::{PIECE, Record};
use crate::logs::{Config, Entry, Format, json};

/// Where Docker describes a container.
const DESCRIPTION: &str = "config.v2.json";

/// Returns where the first piece of a long line ends: not inside a UTF-8 character, which has up to
/// three continuation bytes. JSON and syslog could carry neither half.
fn piece_end(line: &[u8]) -> usize {
    (PIECE - 3..=PIECE).rev().find(|at| line[*at] & 0xc0 != 0x80).unwrap_or(PIECE)
}

/// Both streams of a task, and the file that they go to.
#[derive(Debug)]
pub(super) struct Output {
    dir: PathBuf,
    limits: Limits,
    format: Format,
    compress: bool,
    /// The thread that compresses the file that was full last.
    compressing: Option<JoinHandle<()>>,
    forwarder: Option<Forwarder>,
    /// `None` when nothing is kept.
    file: Option<File>,
    /// Of the file, all of them whole records.
    bytes: u64,
    stdout: Vec<u8>,
    stderr: Vec<u8>,
    /// Records that could not be written since the last that could.
    lost: u64,
    /// Timestamp of the last record: no two have the same, so that a reader can go on behind one.
    last_ns: u64,
}

impl Output {
    /// Opens the file in `dir` and goes on at its end.
    pub(super) fn open(dir: &Path, config: Config) -> io::Result<Self> {
        let Config { limits, compress, format, entry, receiver } = config;
        if let Some(entry) = entry {
            publish(dir, &entry)?;
        }
        let mut output = Self {
            dir: dir.to_owned(),
            limits,
            format,
            compress: compress && limits.max_files > 1,
            compressing: None,
            forwarder: None,
            file: None,
            bytes: 0,
            stdout: Vec::new(),
            stderr: Vec::new(),
            lost: 0,
            last_ns: 0,
        };
        if limits.max_files > 0 {
            output.open_file()?;
        }
        output.forwarder = receiver.map(|receiver| Forwarder::start(dir, receiver)).transpose()?;
        Ok(output)
    }

    /// Leaves the files as they will stay. What comes back may still have lines to send.
    pub(super) fn close(mut self) -> Option<Forwarder> {
        self.finish_compressing();
        self.forwarder
    }

    /// Takes what the task wrote to a stream; whole lines are written down.
    pub(super) fn append(&mut self, stream: LogStream, data: &[u8], now_ns: u64) {
        let mut line = std::mem::take(self.pending(stream));
        for part in data.split_inclusive(|byte| *byte == b'\n') {
            let (part, whole) = match part.split_last() {
                Some((b'\n', text)) => (text, true),
                _ => (part, false),
            };
            for piece in part.chunks(PIECE) {
                line.extend_from_slice(piece);
                while line.len() > PIECE {
                    let rest = line.split_off(piece_end(&line));
                    self.write(stream, true, std::mem::replace(&mut line, rest), now_ns);
                }
            }
            if whole {
                self.write(stream, false, std::mem::take(&mut line), now_ns);
            }
        }
        *self.pending(stream) = line;
    }

    /// Writes down what a stream ended with and no line feed.
    pub(super) fn end(&mut self, stream: LogStream, now_ns: u64) {
        let line = std::mem::take(self.pending(stream));
        if !line.is_empty() {
            self.write(stream, false, line, now_ns);
        }
    }

    fn pending(&mut self, stream: LogStream) -> &mut Vec<u8> {
        match stream {
            LogStream::Stdout => &mut self.stdout,
            LogStream::Stderr => &mut self.stderr,
        }
    }

    fn write(&mut self, stream: LogStream, partial: bool, text: Vec<u8>, now_ns: u64) {
        if self.limits.max_files == 0 {
            return;
        }
        let mut records = Vec::with_capacity(text.len() + 64);
        if self.lost > 0 {
            let text = format!("shoal: {} lines of output were lost here", self.lost).into();
            let (timestamp_ns, stream) = (self.stamp(now_ns), LogStream::Stderr);
            self.encode(&Record { timestamp_ns, stream, partial: false, text }, &mut records);
        }
        let timestamp_ns = self.stamp(now_ns);
        self.encode(&Record { timestamp_ns, stream, partial, text }, &mut records);
        match self.try_write(&records) {
            Ok(()) => self.lost = 0,
            Err(error) => {
                if self.lost == 0 {
                    complain(&format!("output is lost: {error}"));
                }
                self.lost += 1;
            }
        }
        if let Some(forwarder) = &self.forwarder {
            forwarder.wake();
        }
    }

    fn encode(&self, record: &Record, out: &mut Vec<u8>) {
        match &self.format {
            Format::Records => record.write_to(out),
            Format::Json { attrs } => json::write(record, attrs, out),
        }
    }

    fn stamp(&mut self, now_ns: u64) -> u64 {
        self.last_ns = now_ns.max(self.last_ns + 1);
        self.last_ns
    }

    /// Appends whole records: what a full disk took of them is taken back.
    fn try_write(&mut self, records: &[u8]) -> io::Result<()> {
        let length = u64::try_from(records.len()).expect("a length fits in 64 bits");
        let is_full = |bytes| bytes > 0 && bytes + length > self.limits.max_bytes;
        if let Some(file) = self.file.as_ref().filter(|_| is_full(self.bytes)) {
            // Another program may have truncated it.
            self.bytes = file.metadata()?.len();
            if is_full(self.bytes) {
                self.rotate()?;
            }
        }
        if self.file.is_none() {
            self.open_file()?;
        }
        let Some(file) = &mut self.file else { return Ok(()) };
        if let Err(error) = file.write_all(records) {
            let was_truncated = file.metadata().is_ok_and(|it| it.len() < self.bytes);
            if was_truncated || file.set_len(self.bytes).is_err() {
                // The next record must not be glued to a torn one.
                self.file = None;
            }
            return Err(error);
        }
        self.bytes += length;
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        self.file = None;
        self.finish_compressing();
        files::rotate(&self.dir, self.limits)?;
        if self.compress {
            let dir = self.dir.clone();
            // A file that cannot be compressed stays as it is, and is read as well.
            let compress = move || drop(files::compress(&dir));
            self.compressing = thread::Builder::new().name("compress".into()).spawn(compress).ok();
        }
        Ok(())
    }

    fn finish_compressing(&mut self) {
        if let Some(thread) = self.compressing.take() {
            let _ = thread.join();
        }
    }

    fn open_file(&mut self) -> io::Result<()> {
        let path = files::path(&self.dir, 0);
        let mut options = OpenOptions::new();
        let mut file = options.create(true).append(true).read(true).mode(files::MODE).open(path)?;
        let mut bytes = file.metadata()?.len();
        if bytes > 0 && !ends_with_line_feed(&file, bytes)? {
            file.write_all(b"\n")?;
            bytes += 1;
        }
        (self.file, self.bytes) = (Some(file), bytes);
        Ok(())
    }
}

/// Makes the task's entry for log shippers; only root may enter it, as Docker's.
fn publish(dir: &Path, entry: &Entry) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o710).create(&entry.dir)?;
    fs::write(entry.dir.join(DESCRIPTION), &entry.description)?;
    entry.output.as_ref().map_or(Ok(()), |output| files::redirect(dir, output))
}

fn ends_with_line_feed(file: &File, bytes: u64) -> io::Result<bool> {
    let mut last = [0];
    std::os::unix::fs::FileExt::read_exact_at(file, &mut last, bytes - 1)?;
    Ok(last == *b"\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logs::reader::Reader;

    const OUT: LogStream = LogStream::Stdout;
    const ERR: LogStream = LogStream::Stderr;

    fn text(dir: &Path, age: u32) -> String {
        fs::read_to_string(files::path(dir, age)).unwrap_or_default()
    }

    fn open(dir: &Path, max_bytes: u64, max_files: u32) -> Output {
        let limits = Limits { max_bytes, max_files };
        Output::open(dir, Config { limits, ..Config::default() }).unwrap()
    }

    #[test]
    fn each_stream_is_cut_into_its_own_lines() {
        let dir = tempfile::tempdir().unwrap();
        let mut output = open(dir.path(), 1_000, 2);
        output.append(OUT, b"one\ntw", 1);
        output.append(ERR, b"err", 2);
        output.append(OUT, b"o\n\n", 3);
        output.end(ERR, 4);
        output.end(OUT, 5);
        assert_eq!(text(dir.path(), 0), "1 o F one\n3 o F two\n4 o F \n5 e F err\n");
    }

    #[test]
    fn a_long_line_is_cut_in_pieces() {
        let dir = tempfile::tempdir().unwrap();
        let mut output = open(dir.path(), 1 << 20, 2);
        let long = "x".repeat(2 * PIECE + 5);
        for part in long.as_bytes().chunks(1_000) {
            output.append(OUT, part, 1);
        }
        output.append(OUT, b"\n", 2);
        let text = text(dir.path(), 0);
        let lines: Vec<_> = text.lines().map(|line| (line.len(), &line[..6])).collect();
        assert_eq!(lines, [(PIECE + 6, "1 o P "), (PIECE + 6, "2 o P "), (5 + 6, "3 o F ")]);
    }

    #[test]
    fn a_file_that_another_program_truncates_is_filled_again_before_it_rotates() {
        let dir = tempfile::tempdir().unwrap();
        let mut output = open(dir.path(), 20, 2);
        output.append(OUT, b"a\n", 1);
        File::create(files::path(dir.path(), 0)).unwrap();
        output.append(OUT, b"b\nc\n", 2);
        assert_eq!([text(dir.path(), 0), text(dir.path(), 1)], ["2 o F b\n3 o F c\n", ""]);
    }

    #[test]
    fn full_files_grow_old_and_the_oldest_goes() {
        let dir = tempfile::tempdir().unwrap();
        let mut output = open(dir.path(), 20, 3);
        for number in 1..=8 {
            output.append(OUT, format!("{number}\n").as_bytes(), number);
        }
        let all = [2, 1, 0].map(|age| text(dir.path(), age));
        assert_eq!(all, ["3 o F 3\n4 o F 4\n", "5 o F 5\n6 o F 6\n", "7 o F 7\n8 o F 8\n"]);
        assert!(!files::path(dir.path(), 3).exists());
        // A new shim goes on where the file ends, also behind a torn line.
        fs::write(files::path(dir.path(), 0), "1 o F to").unwrap();
        open(dir.path(), 20, 3).append(OUT, b"n\n", 2);
        assert_eq!(text(dir.path(), 0), "1 o F to\n2 o F n\n");
    }

    #[test]
    fn one_file_or_none_may_be_kept() {
        let dir = tempfile::tempdir().unwrap();
        let mut output = open(dir.path(), 20, 1);
        for number in 1..=3 {
            output.append(OUT, format!("{number}\n").as_bytes(), number);
        }
        assert_eq!((text(dir.path(), 0).as_str(), text(dir.path(), 1).as_str()), ("3 o F 3\n", ""));
        let none = tempfile::tempdir().unwrap();
        open(none.path(), 20, 0).append(OUT, b"x\n", 1);
        assert_eq!(fs::read_dir(none.path()).unwrap().count(), 0);
    }

    #[test]
    fn shippers_find_the_only_copy_under_dockers_names() {
        let (dir, containers) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let entry = containers.path().join("t1");
        let growing = entry.join("t1-json.log");
        let config = Config {
            limits: Limits { max_bytes: 100, max_files: 3 },
            compress: true,
            format: Format::Json { attrs: [("tag".into(), "web".into())].into() },
            entry: Some(Entry {
                dir: entry.clone(),
                description: "{}".into(),
                output: Some(growing.clone()),
            }),
            receiver: None,
        };
        let mut output = Output::open(dir.path(), config).unwrap();
        output.append(OUT, b"a\nb\nc\nd\n", 1);
        output.close();
        let names = |dir: &Path| {
            let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
            let mut names: Vec<_> = entries.collect();
            names.sort();
            names
        };
        let expected = ["config.v2.json", "t1-json.log", "t1-json.log.1.gz", "t1-json.log.2.gz"];
        assert_eq!(names(&entry), expected);
        assert_eq!(names(dir.path()), ["output.log"]);
        assert_eq!(fs::read_link(dir.path().join("output.log")).unwrap(), growing);
        let line = r#"{"log":"d\n","stream":"stdout","attrs":{"tag":"web"},"time":"1970-"#;
        assert!(fs::read_to_string(growing).unwrap().starts_with(line));
        let records = Reader::open(dir.path(), None, 0).unwrap().read().unwrap();
        assert_eq!(records.iter().map(|it| &it.text).collect::<Vec<_>>(), [b"b", b"c", b"d"]);
    }

    #[test]
    fn lost_lines_are_counted_in_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let mut output = open(dir.path(), 20, 2);
        output.append(OUT, b"first line\n", 1);
        // No directory, no file: the next two lines go nowhere.
        let away = dir.path().with_extension("away");
        fs::rename(dir.path(), &away).unwrap();
        output.append(OUT, b"second line\nthird line\n", 2);
        fs::rename(&away, dir.path()).unwrap();
        output.append(OUT, b"fourth\n", 3);
        let expected = "5 e F shoal: 2 lines of output were lost here\n6 o F fourth\n";
        assert!(text(dir.path(), 0).ends_with(expected), "{}", text(dir.path(), 0));
    }

    #[test]
    fn a_long_line_is_cut_between_characters() {
        let dir = tempfile::tempdir().unwrap();
        let mut output = open(dir.path(), 1 << 20, 1);
        let line = "€😀".repeat(10_000);
        for bytes in format!("{line}\n").as_bytes().chunks(5_000) {
            output.append(OUT, bytes, 1);
        }
        let written = text(dir.path(), 0);
        let pieces = Vec::from_iter(written.lines().filter_map(|it| it.splitn(4, ' ').last()));
        assert!(pieces.len() == 5 && pieces.iter().all(|piece| piece.len() <= PIECE));
        assert_eq!(pieces.concat(), line);
    }
}
