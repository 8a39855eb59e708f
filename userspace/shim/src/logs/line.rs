//! A record's line in the plain format, and the choice between that and JSON when reading.

use std::io::Write as _;

use shoal_api::LogStream;

use super::json;
use super::record::{PIECE, Record};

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

    pub(super) fn parse(line: &[u8]) -> Option<Self> {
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
