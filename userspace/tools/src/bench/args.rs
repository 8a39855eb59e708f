//! The flags of `shoal bench`.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use shoal_api::Protocol;
use shoal_docker_model::human::parse_duration;
use shoal_terminal::listing::Format;

/// Flags of `shoal bench`.
#[derive(clap::Args)]
pub struct Args {
    /// Node that runs the server, or a task of --service [default: another node than this one].
    #[arg(long, value_name = "NODE")]
    pub(super) node: Option<String>,
    /// Ingress node, which forwards to the server's [default: a third node, else this one].
    #[arg(long, value_name = "NODE")]
    pub(super) via: Option<String>,
    /// Duration of each measurement, from 100ms to 1m. A round has up to six for each path.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_step)]
    pub(super) duration: Duration,
    /// Number of rounds, of which the median is shown; at most 20.
    #[arg(long, value_name = "NUMBER", default_value_t = 3,
        value_parser = clap::value_parser!(u32).range(1..=20))]
    pub(super) rounds: u32,
    /// Concurrent connections for requests and new connections; at most 512. UDP uses as many
    /// flows, but at most 32.
    #[arg(long, value_name = "NUMBER", default_value_t = 32,
        value_parser = clap::value_parser!(u32).range(1..=512))]
    pub(super) connections: u32,
    /// TCP and UDP port, from 1024, of the server that is reached directly; its node's firewall
    /// must allow it [default: random, from 20000 to 29999].
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1024..))]
    pub(super) direct_port: Option<u16>,
    /// Path of the shoal binary on the server's node [default: the same as on this host].
    #[arg(long, value_name = "FILE")]
    pub(super) binary: Option<PathBuf>,
    /// Do not measure UDP, and open no UDP port.
    #[arg(long)]
    pub(super) no_udp: bool,
    /// Do not measure the nodes' CPU time, which takes 3 to 15 seconds of load on each path.
    #[arg(long)]
    pub(super) no_cpu: bool,
    /// Measure this service through its published port, instead of temporary servers.
    #[arg(long, value_name = "SERVICE", conflicts_with_all = ["direct_port", "binary", "no_udp"])]
    pub(super) service: Option<String>,
    /// Published port of --service, such as 8080 or 53/udp [default: its only one].
    #[arg(long, value_name = "PORT", requires = "service")]
    pub(super) port: Option<Port>,
    /// Path that is requested from --service with GET [default: /].
    #[arg(long, value_name = "PATH", requires = "service", value_parser = parse_path)]
    pub(super) http_path: Option<String>,
    /// Host header of those requests [default: the address that is connected to].
    #[arg(long, value_name = "HOST", requires = "service", value_parser = parse_word)]
    pub(super) http_host: Option<String>,
    /// Send no data to the TCP port of --service, and measure only handshakes.
    #[arg(long, requires = "service", conflicts_with_all = ["http_path", "http_host"])]
    pub(super) no_http: bool,
    /// File with one request, to which the UDP port of --service responds.
    #[arg(long, value_name = "FILE", requires = "service",
        conflicts_with_all = ["http_path", "http_host", "no_http"])]
    pub(super) datagram: Option<PathBuf>,
    /// Print Markdown for a bug report, without addresses and without names of nodes or services.
    #[arg(long, conflicts_with = "format")]
    pub(super) report: bool,
    /// Output format: table, json, or a Go template such as '{{.Path}} {{.RequestsPerSecond}}'.
    #[arg(long, default_value = "table", value_name = "FORMAT")]
    pub(super) format: Format,
}

/// A published port, as a user names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Port {
    pub number: u16,
    pub protocol: Option<Protocol>,
}

impl FromStr for Port {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const USAGE: &str = "use a port such as 8080, 8080/tcp or 53/udp";
        let (number, protocol) = match text.split_once('/') {
            None => (text, None),
            Some((number, "tcp")) => (number, Some(Protocol::Tcp)),
            Some((number, "udp")) => (number, Some(Protocol::Udp)),
            Some(_) => return Err(USAGE),
        };
        Ok(Self { number: number.parse().map_err(|_| USAGE)?, protocol })
    }
}

impl fmt::Display for Port {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = match self.protocol {
            None => "",
            Some(Protocol::Tcp) => "/tcp",
            Some(Protocol::Udp) => "/udp",
        };
        write!(out, "{}{suffix}", self.number)
    }
}

fn parse_step(text: &str) -> Result<Duration, String> {
    let range = Duration::from_millis(100)..=Duration::from_secs(60);
    let duration = parse_duration(text)?;
    range.contains(&duration).then_some(duration).ok_or_else(|| "use 100ms to 1m".to_owned())
}

fn parse_path(text: &str) -> Result<String, &'static str> {
    if text.starts_with('/') { parse_word(text) } else { Err("a path begins with /") }
}

/// Accepts what cannot break the head of a request.
fn parse_word(text: &str) -> Result<String, &'static str> {
    let is_word = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
    is_word.then(|| text.to_owned()).ok_or("use printable ASCII characters without spaces")
}
