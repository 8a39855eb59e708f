//! One line of a task's output, as it lies in the file.
//!
//! `1700000000123456789 o F hello`: when (nanoseconds of the Unix epoch), `o` for standard output
//! or `e` for standard error, `F` for a full line or `P` for a piece whose line goes on in the next
//! record of its stream, then the text to the line feed. It is the form of Kubernetes' CRI logs
//! with a number for the time: a reader that begins in the middle, or meets what was torn by a
//! crash, is right again with the next line. The driver `json-file` has another form (`json.rs`);
//! both are read here.

use shoal_api::LogStream;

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
