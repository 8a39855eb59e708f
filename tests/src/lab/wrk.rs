//! `wrk`, on the client or elsewhere: a load, and what it says became of it.
//!
//! It prints a line about errors only where there were some. A test of a rolling update wants none
//! of any kind; a benchmark may bear a connection that was closed early.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{CLIENT, Lab, checked, netns};

/// A load that a test ends itself runs on where it forgets to; no test takes so long.
const FOREVER: u32 = 600;

/// What makes `wrk` a number of clients and no benchmark.
const CLIENTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/lab/clients.lua");

/// What `wrk` is to do.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Threads of `wrk`.
    pub threads: u32,
    /// Connections that it keeps busy.
    pub connections: u32,
    /// How long.
    pub seconds: u32,
    /// A new connection for each request.
    pub close: bool,
}

/// What `wrk` counted.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Report {
    /// Requests that were answered.
    pub requests: u64,
    /// Requests a second.
    pub rate: f64,
    /// Connections that were not established.
    pub connect: u64,
    /// Connections that ended before the answer did.
    pub read: u64,
    /// Requests that could not be sent.
    pub write: u64,
    /// Requests without an answer for two seconds.
    pub timeout: u64,
    /// Answers that are errors by their HTTP status.
    pub status: u64,
}

/// Loads from the client with their names, none of which may fail.
#[derive(Debug)]
pub struct Loads(Vec<(String, Child)>);

impl Load {
    fn command(&self, target: SocketAddr) -> Command {
        let mut wrk = Command::new("wrk");
        wrk.args(["--threads", &self.threads.to_string()]);
        wrk.args(["--connections", &self.connections.to_string()]);
        wrk.args(["--duration", &format!("{}s", self.seconds), "--timeout", "2s"]);
        if self.close {
            wrk.args(["--header", "Connection: close"]);
        }
        wrk.arg(format!("http://{target}/"));
        wrk
    }

    /// Loads the target from a network namespace.
    ///
    /// # Errors
    /// `wrk` is missing or fails.
    pub fn run(&self, from: &Path, target: SocketAddr) -> Result<Report> {
        let mut command = self.command(target);
        let output = netns::inside(from, || command.output())?.context("cannot run wrk")?;
        Report::parse(&checked("wrk", &output)?)
    }
}

impl Loads {
    /// Starts loads of both kinds, on new connections and on kept ones, through every host and by
    /// both versions of IP. They go on until they are asked how they went.
    ///
    /// # Errors
    /// `wrk` is missing.
    pub fn start(lab: &Lab, ports: &[u16]) -> Result<Self> {
        let mut loads = Self(Vec::new());
        let addresses = lab.nodes().into_iter().flat_map(|host| lab.addrs(&host));
        let targets =
            addresses.flat_map(|ip| ports.iter().map(move |port| SocketAddr::new(ip, *port)));
        for (target, close) in targets.flat_map(|target| [(target, true), (target, false)]) {
            let load = Load { threads: 1, connections: 4, seconds: FOREVER, close };
            let mut wrk = load.command(target);
            wrk.args(["--script", CLIENTS]);
            wrk.stdout(Stdio::piped()).stderr(Stdio::piped());
            let wrk = lab.inside(CLIENT, || wrk.spawn())?.context("cannot run wrk")?;
            let kind = if close { "new" } else { "kept" };
            loads.0.push((format!("{kind} connections to {target}"), wrk));
        }
        Ok(loads)
    }

    /// Ends all.
    ///
    /// # Errors
    /// One had ended before, or a request failed.
    pub fn none_failed(mut self) -> Result<()> {
        for (what, wrk) in &mut self.0 {
            if let Some(status) = wrk.try_wait()? {
                bail!("{what}: wrk ended before the test's events did: {status}");
            }
            // It stops as if its time were up.
            kill(Pid::from_raw(wrk.id().try_into()?), Signal::SIGINT)?;
        }
        // The check must also pass on a machine that is slow or busy.
        let least = if std::env::var_os("SHOAL_FULL_LOAD").is_some() { 100 } else { 10 };
        let mut failed = Vec::new();
        for (what, wrk) in self.0 {
            let report = Report::parse(&checked("wrk", &wrk.wait_with_output()?)?)?;
            println!("{what}: {report:?}");
            ensure!(report.requests > least, "{what}: hardly a load: {report:?}");
            if report.failed() > 0 {
                failed.push(format!("{what}: {report:?}"));
            }
        }
        ensure!(failed.is_empty(), "{}", failed.join("\n"));
        Ok(())
    }
}

impl Report {
    /// Reads what `wrk` printed.
    ///
    /// # Errors
    /// There is no count of requests in it.
    pub fn parse(text: &str) -> Result<Self> {
        let after = |label: &str| text.lines().find_map(|line| line.trim().strip_prefix(label));
        let rate = after("Requests/sec:").and_then(|rest| rest.trim().parse().ok());
        let requests = text
            .lines()
            .find_map(|line| line.trim().split_once(" requests in ")?.0.parse().ok())
            .with_context(|| format!("wrk printed no count: {text}"))?;
        let errors = after("Socket errors:").unwrap_or_default();
        let count = |kind: &str| {
            let of_kind = errors.split(',').find_map(|part| part.trim().strip_prefix(kind));
            of_kind.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
        };
        Ok(Self {
            requests,
            rate: rate.with_context(|| format!("wrk printed no rate: {text}"))?,
            connect: count("connect"),
            read: count("read"),
            write: count("write"),
            timeout: count("timeout"),
            status: after("Non-2xx or 3xx responses:")
                .and_then(|count| count.trim().parse().ok())
                .unwrap_or(0),
        })
    }

    /// Requests that failed, of whatever kind.
    pub fn failed(&self) -> u64 {
        self.connect + self.read + self.write + self.timeout + self.status
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_without_errors_has_none() {
        let text = "Running 2s test\n  12 requests in 2.00s, 1.2MB read\nRequests/sec:   6543.21\n";
        let report = Report::parse(text).unwrap();
        assert_eq!(report, Report { requests: 12, rate: 6543.21, ..Report::default() });
        assert_eq!(report.failed(), 0);
    }

    #[test]
    fn every_kind_of_failure_counts() {
        let text = "  12 requests in 2.00s, 1.2MB read\n  \
                    Socket errors: connect 1, read 2, write 3, timeout 4\n  \
                    Non-2xx or 3xx responses: 5\nRequests/sec:   6.00\n";
        let report = Report::parse(text).unwrap();
        let kinds = (report.connect, report.read, report.write, report.timeout, report.status);
        assert_eq!(kinds, (1, 2, 3, 4, 5));
        assert_eq!(report.failed(), 15);
    }

    #[test]
    fn what_is_no_report_is_refused() {
        assert!(Report::parse("").is_err());
        assert!(Report::parse("Requests/sec: 1.0\n").is_err());
    }
}
