//! What a shim is told about its task's output. The daemon has read the log driver's options and
//! filled in its templates: nothing here is left to parse.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::files::Limits;
use super::tls::Tls;

/// Where a task's output goes. An earlier release wrote only the limits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// How much is kept.
    #[serde(flatten)]
    pub limits: Limits,
    /// Full files are compressed.
    #[serde(default)]
    pub compress: bool,
    /// The form of the lines in the files.
    #[serde(default)]
    pub format: Format,
    /// What log shippers find of the task.
    #[serde(default)]
    pub entry: Option<Entry>,
    /// Who gets the lines besides the files.
    #[serde(default)]
    pub receiver: Option<Receiver>,
}

/// The form of the lines in a task's files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Format {
    /// That of `record.rs`.
    #[default]
    Records,
    /// That of Docker's driver `json-file`.
    Json {
        /// Part of every line.
        attrs: BTreeMap<String, String>,
    },
}

/// A task's directory among those that look like `/var/lib/docker/containers`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// An absolute path; the shim makes it.
    pub dir: PathBuf,
    /// The text of its `config.v2.json`.
    pub description: String,
    /// The file in it that takes the output; `None` leaves that in the task's own directory.
    pub output: Option<PathBuf>,
}

/// A journal or a syslog server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receiver {
    /// The first that takes a connection counts.
    pub addresses: Vec<Address>,
    /// What it understands.
    pub protocol: Protocol,
}

/// Where a receiver listens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Address {
    /// A stream socket of the host.
    Unix(PathBuf),
    /// A datagram socket of the host.
    Unixgram(PathBuf),
    /// Host and port.
    Udp(String, u16),
    /// Host and port.
    Tcp(String, u16),
    /// Host and port, and whom to trust there.
    Tls(String, u16, Tls),
}

/// What a receiver understands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    /// The native protocol of systemd's journal.
    Journal {
        /// Part of every entry.
        fields: BTreeMap<String, String>,
    },
    /// One of syslog's formats.
    Syslog(Syslog),
}

/// What the header of a syslog message is made of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Syslog {
    /// How it is laid out.
    pub format: SyslogFormat,
    /// From 0 to 23.
    pub facility: u8,
    /// The node's.
    pub hostname: String,
    /// In the place of a program's name.
    pub tag: String,
    /// A message begins with its length, as RFC 5425 wants it.
    pub counted: bool,
}

/// The layout of a syslog message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SyslogFormat {
    /// As syslog(3) writes it: RFC 3164 without the host name.
    Unix,
    /// RFC 3164.
    Rfc3164,
    /// RFC 5424, with whole seconds.
    Rfc5424,
    /// RFC 5424, with microseconds.
    Rfc5424Micro,
}

impl Config {
    /// Whether the shim has work that must not hold up the task's output.
    pub(crate) fn needs_threads(&self) -> bool {
        self.compress || self.receiver.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_an_earlier_release_wrote_means_records_in_the_tasks_directory() {
        let config: Config = serde_json::from_str(r#"{"max_bytes":7,"max_files":3}"#).unwrap();
        let limits = Limits { max_bytes: 7, max_files: 3 };
        assert_eq!(config, Config { limits, ..Config::default() });
    }
}
