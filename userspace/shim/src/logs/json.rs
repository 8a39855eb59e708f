//! One line of a task's output in the form of Docker's driver `json-file`, which log shippers read.
//!
//! `{"log":"hello\n","stream":"stdout","attrs":{"tag":"web"},"time":"2026-01-02T03:04:05.6Z"}`. The
//! text of a piece whose line goes on has no line feed. JSON cannot hold what is not UTF-8: there
//! `log` has replacement characters, as in Docker, and a further field `raw` the bytes in Base64,
//! so that `service logs` shows what the task wrote.
//!
//! Source: moby, `daemon/logger/jsonfilelog`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};
use shoal_api::{LogStream, rfc3339};

use super::record::{ATTRS_MAX, PIECE, Record};

/// What every line begins with.
pub(super) const BEGINNING: &[u8] = br#"{"log":"#;
/// No line is longer: a byte takes six when it is escaped, and less than two more in `raw`.
pub(super) const LINE_MAX: usize = 8 * PIECE + ATTRS_MAX;

#[derive(Serialize, Deserialize)]
struct Line<'a> {
    log: String,
    stream: &'a str,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    attrs: Option<&'a BTreeMap<String, String>>,
    time: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    raw: Option<String>,
}

/// Appends a record's line.
pub(crate) fn write(record: &Record, attrs: &BTreeMap<String, String>, out: &mut Vec<u8>) {
    let text = String::from_utf8_lossy(&record.text);
    let line = Line {
        raw: matches!(text, Cow::Owned(_)).then(|| BASE64.encode(&record.text)),
        log: [&*text, if record.partial { "" } else { "\n" }].concat(),
        stream: match record.stream {
            LogStream::Stdout => "stdout",
            LogStream::Stderr => "stderr",
        },
        attrs: Some(attrs).filter(|attrs| !attrs.is_empty()),
        time: &rfc3339::fixed(record.timestamp_ns),
    };
    serde_json::to_writer(&mut *out, &line).expect("plain fields have a JSON form");
    out.push(b'\n');
}

/// Reads a line, without its line feed; `None` if it has another form.
pub(super) fn read(line: &[u8]) -> Option<Record> {
    let Line { mut log, stream, time, raw, .. } = serde_json::from_slice(line).ok()?;
    let timestamp_ns = rfc3339::parse(time)?;
    let partial = !log.ends_with('\n');
    if !partial {
        log.pop();
    }
    Some(Record {
        timestamp_ns,
        stream: if stream == "stderr" { LogStream::Stderr } else { LogStream::Stdout },
        partial,
        text: raw.map_or_else(|| Ok(log.into_bytes()), |raw| BASE64.decode(raw)).ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(record: &Record, attrs: &[(&str, &str)]) -> String {
        let attrs = attrs.iter().map(|&(name, value)| (name.into(), value.into())).collect();
        let mut line = Vec::new();
        write(record, &attrs, &mut line);
        assert_eq!(line.pop(), Some(b'\n'));
        assert_eq!(&Record::read(&line), record);
        String::from_utf8(line).unwrap()
    }

    fn record(stream: LogStream, partial: bool, text: &[u8]) -> Record {
        Record { timestamp_ns: 1_000_000_007, stream, partial, text: text.into() }
    }

    #[test]
    fn lines_have_dockers_fields_in_dockers_order() {
        let time = r#""time":"1970-01-01T00:00:01.000000007Z""#;
        assert_eq!(
            line(&record(LogStream::Stdout, false, b"say \"a\"\r"), &[]),
            format!(r#"{{"log":"say \"a\"\r\n","stream":"stdout",{time}}}"#)
        );
        assert_eq!(
            line(&record(LogStream::Stderr, true, b"a"), &[("tag", "web")]),
            format!(r#"{{"log":"a","stream":"stderr","attrs":{{"tag":"web"}},{time}}}"#)
        );
    }

    #[test]
    fn bytes_that_are_no_text_are_read_as_they_were_written() {
        let short = line(&record(LogStream::Stdout, false, b"caf\xe9"), &[]);
        assert!(short.starts_with("{\"log\":\"caf\u{fffd}\\n\","), "{short}");
        let mut worst = vec![1; PIECE];
        worst[0] = 0xff;
        assert!(line(&record(LogStream::Stdout, true, &worst), &[]).len() + ATTRS_MAX < LINE_MAX);
    }
}
