//! One line of a task's output, as it lies in the file.
//!
//! `1700000000123456789 o F hello`: when (nanoseconds of the Unix epoch), `o` for standard output
//! or `e` for standard error, `F` for a full line or `P` for a piece whose line goes on in the next
//! record of its stream, then the text to the line feed. It is the form of Kubernetes' CRI logs
//! with a number for the time: a reader that begins in the middle, or meets what was torn by a
//! crash, is right again with the next line. The driver `json-file` has another form (`json.rs`);
//! both are read here.

use std::io::Write as _;

use shoal_api::LogStream;

use super::json;

/// Bytes of text in one record: a longer line is cut in pieces, as Docker cuts it.
pub const PIECE: usize = 16 << 10;
/// Bytes of one record with its head: of a line that is longer than that, the rest is a line of its
/// own.
pub const RECORD_MAX: usize = PIECE + 64;
/// Bytes of the labels and variables that go with each line, in JSON.
pub const ATTRS_MAX: usize = 64 << 10;

/// One line of a task's output, or a piece of a long one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Nanoseconds of the Unix epoch; 0 where the file does not tell.
    pub timestamp_ns: u64,
    /// Where the task wrote it.
    pub stream: LogStream,
    /// The line goes on in the next record of the stream.
    pub partial: bool,
    /// Without the line feed.
    pub text: Vec<u8>,
}

impl Record {
    /// Appends the record's line.
    pub fn write_to(&self, out: &mut Vec<u8>) {
        let stream = match self.stream {
            LogStream::Stdout => 'o',
            LogStream::Stderr => 'e',
        };
        let tag = if self.partial { 'P' } else { 'F' };
        write!(out, "{} {stream} {tag} ", self.timestamp_ns).expect("memory takes it");
        out.extend_from_slice(&self.text);
        out.push(b'\n');
    }

    /// Reads a line, without its line feed. One that is no record is what an older release wrote,
    /// the text alone, or the rest of what was torn: it is shown as it is.
    pub fn read(line: &[u8]) -> Self {
        let record =
            if line.starts_with(json::BEGINNING) { json::read(line) } else { Self::parse(line) };
        record.unwrap_or_else(|| Self {
            timestamp_ns: 0,
            stream: LogStream::Stdout,
            partial: false,
            text: line.to_vec(),
        })
    }

    /// Whether a line holds a piece whose line goes on; faster than to read it.
    pub(super) fn is_partial(line: &[u8]) -> bool {
        let is_short_json = line.len() < PIECE && line.starts_with(json::BEGINNING);
        !is_short_json && Self::read(line).partial
    }

    fn parse(line: &[u8]) -> Option<Self> {
        let mut parts = line.splitn(4, |byte| *byte == b' ');
        let timestamp_ns = std::str::from_utf8(parts.next()?).ok()?.parse().ok()?;
        let stream = match parts.next()? {
            b"o" => LogStream::Stdout,
            b"e" => LogStream::Stderr,
            _ => return None,
        };
        let partial = match parts.next()? {
            b"F" => false,
            b"P" => true,
            _ => return None,
        };
        Some(Self { timestamp_ns, stream, partial, text: parts.next()?.to_vec() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, timestamp_ns: u64, stream: LogStream, partial: bool, text: &str) {
        let expected = Record { timestamp_ns, stream, partial, text: text.into() };
        assert_eq!(Record::read(line.as_bytes()), expected, "{line:?}");
    }

    #[test]
    fn a_record_is_read_as_it_was_written() {
        for stream in [LogStream::Stdout, LogStream::Stderr] {
            for (partial, text) in [(false, ""), (true, " o F 1 "), (false, "a  b\r")] {
                let record = Record { timestamp_ns: 7, stream, partial, text: text.into() };
                let mut line = Vec::new();
                record.write_to(&mut line);
                assert_eq!(line.pop(), Some(b'\n'));
                assert_eq!(Record::read(&line), record);
            }
        }
    }

    #[test]
    fn what_is_no_record_is_a_line_of_output() {
        for line in ["", "hello", "12", "12 o", "12 o F", "x o F a", "12 u F a", "12 o X a"] {
            check(line, 0, LogStream::Stdout, false, line);
        }
        check("12 e P ", 12, LogStream::Stderr, true, "");
    }
}
