//! A line of a task's output as a message to a journal or a syslog server, with Docker's fields.
//!
//! Source: moby, `daemon/logger/{journald,syslog}`; systemd, `JOURNAL_NATIVE_PROTOCOL.md`.

use std::collections::BTreeMap;

use jiff::tz::{Offset, TimeZone};
use shoal_api::{LogStream, rfc3339};

use super::config::{Protocol, Syslog, SyslogFormat};
use super::record::Record;

/// The severity of standard output.
const INFO: u8 = 6;
/// The severity of standard error.
const ERR: u8 = 3;

/// Makes the messages of one task.
#[derive(Debug)]
pub(super) struct Encoder {
    protocol: Protocol,
    /// Records so far.
    count: u64,
    /// For each stream that is within a long line: when that began, and its pieces so far.
    pieces: [Option<(u64, u64)>; 2],
}

impl Encoder {
    pub(super) fn new(protocol: Protocol) -> Self {
        Self { protocol, count: 0, pieces: [None; 2] }
    }

    /// `None` for what the protocol does not carry.
    pub(super) fn encode(&mut self, record: &Record) -> Option<Vec<u8>> {
        self.count += 1;
        match &self.protocol {
            Protocol::Journal { fields } => {
                let within = &mut self.pieces[usize::from(record.stream == LogStream::Stderr)];
                let first = record.partial.then_some((record.timestamp_ns, 1));
                let piece = within.map(|(id, number)| (id, number + 1)).or(first);
                *within = piece.filter(|_| record.partial);
                Some(journal(record, fields, self.count, piece))
            }
            Protocol::Syslog(_) if record.text.is_empty() => None,
            Protocol::Syslog(header) => {
                let offset = TimeZone::system().to_offset(rfc3339::instant(record.timestamp_ns));
                Some(syslog(record, header, offset, std::process::id()))
            }
        }
    }
}

fn severity(record: &Record) -> u8 {
    match record.stream {
        LogStream::Stdout => INFO,
        LogStream::Stderr => ERR,
    }
}

/// * `piece` - of a long line: what all its pieces have in common, and the number of this one.
fn journal(
    record: &Record,
    fields: &BTreeMap<String, String>,
    ordinal: u64,
    piece: Option<(u64, u64)>,
) -> Vec<u8> {
    let mut message = Vec::new();
    let mut add = |name: &str, value: &[u8]| {
        message.extend_from_slice(name.as_bytes());
        if value.contains(&b'\n') {
            message.push(b'\n');
            message.extend_from_slice(&(value.len() as u64).to_le_bytes());
        } else {
            message.push(b'=');
        }
        message.extend_from_slice(value);
        message.push(b'\n');
    };
    add("MESSAGE", &record.text);
    add("PRIORITY", severity(record).to_string().as_bytes());
    add("SYSLOG_TIMESTAMP", rfc3339::fixed(record.timestamp_ns).as_bytes());
    add("CONTAINER_LOG_ORDINAL", ordinal.to_string().as_bytes());
    if let Some((id, number)) = piece {
        add("CONTAINER_PARTIAL_ID", id.to_string().as_bytes());
        add("CONTAINER_PARTIAL_ORDINAL", number.to_string().as_bytes());
        add("CONTAINER_PARTIAL_LAST", (!record.partial).to_string().as_bytes());
    }
    if record.partial {
        add("CONTAINER_PARTIAL_MESSAGE", b"true");
    }
    for (name, value) in fields {
        add(name, value.as_bytes());
    }
    message
}

fn syslog(record: &Record, header: &Syslog, offset: Offset, pid: u32) -> Vec<u8> {
    let Syslog { format, facility, hostname, tag, counted } = header;
    let priority = facility * 8 + severity(record);
    let stamp = rfc3339::instant(record.timestamp_ns)
        .to_zoned_datetime(TimeZone::fixed(offset))
        .strftime("%b %e %H:%M:%S");
    let rfc5424 = |digits| {
        let time = rfc3339::with_offset(record.timestamp_ns, offset, digits);
        format!("<{priority}>1 {time} {hostname} {tag} {pid} {tag} - ")
    };
    let head = match format {
        SyslogFormat::Unix => format!("<{priority}>{stamp} {tag}[{pid}]: "),
        SyslogFormat::Rfc3164 => format!("<{priority}>{stamp} {hostname} {tag}[{pid}]: "),
        SyslogFormat::Rfc5424 => rfc5424(0),
        SyslogFormat::Rfc5424Micro => rfc5424(6),
    };
    let length = head.len() + record.text.len() + 1;
    let count = if *counted { format!("{length} ") } else { String::new() };
    [count.as_bytes(), head.as_bytes(), &record.text, b"\n"].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(stream: LogStream, partial: bool, text: &str) -> Record {
        Record { timestamp_ns: 1_234_567_891, stream, partial, text: text.into() }
    }

    #[test]
    fn syslog_messages_have_dockers_formats() {
        let check = |format, counted, stream, expected: &str| {
            let (hostname, tag) = ("n1".into(), "web".into());
            let header = Syslog { format, facility: 3, hostname, tag, counted };
            let record = record(stream, false, "hi");
            let message = syslog(&record, &header, Offset::UTC, 7);
            assert_eq!(String::from_utf8(message).unwrap(), expected);
        };
        let (out, err) = (LogStream::Stdout, LogStream::Stderr);
        check(SyslogFormat::Unix, false, out, "<30>Jan  1 00:00:01 web[7]: hi\n");
        check(SyslogFormat::Rfc3164, false, err, "<27>Jan  1 00:00:01 n1 web[7]: hi\n");
        check(
            SyslogFormat::Rfc5424,
            true,
            out,
            "45 <30>1 1970-01-01T00:00:01Z n1 web 7 web - hi\n",
        );
        let micro = "<30>1 1970-01-01T00:00:01.234567Z n1 web 7 web - hi\n";
        check(SyslogFormat::Rfc5424Micro, false, out, micro);
    }

    #[test]
    fn journal_entries_are_numbered_and_name_the_pieces_of_a_line() {
        let fields = [("NOTE".to_owned(), "a\nB=b".to_owned())].into();
        let mut encoder = Encoder::new(Protocol::Journal { fields });
        let mut check = |record: Record, priority: u8, middle: &str| {
            let text = String::from_utf8_lossy(&record.text);
            let expected = format!(
                "MESSAGE={text}\nPRIORITY={priority}\n\
                 SYSLOG_TIMESTAMP=1970-01-01T00:00:01.234567891Z\nCONTAINER_LOG_ORDINAL={middle}\n\
                 NOTE\n\x05\0\0\0\0\0\0\0a\nB=b\n"
            );
            assert_eq!(String::from_utf8(encoder.encode(&record).unwrap()).unwrap(), expected);
        };
        let piece = "CONTAINER_PARTIAL_ID=1234567891\nCONTAINER_PARTIAL_ORDINAL";
        let goes_on = "CONTAINER_PARTIAL_LAST=false\nCONTAINER_PARTIAL_MESSAGE=true";
        check(record(LogStream::Stdout, true, "a"), 6, &format!("1\n{piece}=1\n{goes_on}"));
        check(record(LogStream::Stderr, false, "b"), 3, "2");
        let last = format!("3\n{piece}=2\nCONTAINER_PARTIAL_LAST=true");
        check(record(LogStream::Stdout, false, "c"), 6, &last);
        check(record(LogStream::Stdout, false, ""), 6, "4");
    }
}
