//! One measurement each: `wrk` for requests, `iperf3` for bulk, an own loop for latency.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::ValueEnum;
use serde_json::Value;
use shoal_tests::lab::{CLIENT, Lab, http, netns, wait_for, wrk};

use super::peers::Target;

/// What is measured on each way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Metric {
    /// Requests a second, each on a new connection.
    NewConnections,
    /// Requests a second on connections that stay.
    KeepAlive,
    /// Megabits a second from the client to the task.
    BulkUp,
    /// Megabits a second from the task to the client.
    BulkDown,
    /// Microseconds until a connection stands, the median.
    ConnectP50,
    /// The same, of which one in a hundred takes longer.
    ConnectP99,
    /// Microseconds from the first packet to the answer of the task, the median.
    AnswerP50,
    /// The same, of which one in a hundred takes longer.
    AnswerP99,
}

impl Metric {
    /// All of them, in the order of the table.
    pub const ALL: [Self; 8] = [
        Self::NewConnections,
        Self::KeepAlive,
        Self::BulkUp,
        Self::BulkDown,
        Self::ConnectP50,
        Self::ConnectP99,
        Self::AnswerP50,
        Self::AnswerP99,
    ];

    /// Whether it is a time.
    pub fn less_is_better(self) -> bool {
        matches!(self, Self::ConnectP50 | Self::ConnectP99 | Self::AnswerP50 | Self::AnswerP99)
    }

    /// Its name with its unit.
    pub fn name(self) -> &'static str {
        match self {
            Self::NewConnections => "new connections/s",
            Self::KeepAlive => "keep-alive requests/s",
            Self::BulkUp => "bulk up, Mbit/s",
            Self::BulkDown => "bulk down, Mbit/s",
            Self::ConnectP50 => "connect p50, us",
            Self::ConnectP99 => "connect p99, us",
            Self::AnswerP50 => "connect to answer p50, us",
            Self::AnswerP99 => "connect to answer p99, us",
        }
    }
}

/// How hard and how long.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Of one measurement.
    pub seconds: u32,
    /// That `wrk` keeps busy.
    pub connections: u32,
}

/// Connections of one latency measurement: enough for a 99th percentile.
pub const SAMPLES: usize = 1_000;

/// The wanted figures of one way in one round.
pub fn measure(
    lab: &Lab,
    target: Target,
    load: &Load,
    wanted: &[Metric],
) -> Result<Vec<(Metric, f64)>> {
    let client = lab.netns(CLIENT);
    // Four figures come from one series of connections.
    let mut series: Option<Latency> = None;
    let mut figures = Vec::new();
    for metric in wanted {
        let value = match metric {
            Metric::NewConnections => wrk(&client, target.web, load, true)?,
            Metric::KeepAlive => wrk(&client, target.web, load, false)?,
            Metric::BulkUp => iperf(&client, target.bulk, load, false)?,
            Metric::BulkDown => iperf(&client, target.bulk, load, true)?,
            Metric::ConnectP50 | Metric::ConnectP99 | Metric::AnswerP50 | Metric::AnswerP99 => {
                let times = match series.take() {
                    Some(times) => times,
                    None => latency(&client, target.web, SAMPLES)?,
                };
                let value = match metric {
                    Metric::ConnectP50 => percentile(&times.connect, 50),
                    Metric::ConnectP99 => percentile(&times.connect, 99),
                    Metric::AnswerP50 => percentile(&times.answer, 50),
                    _ => percentile(&times.answer, 99),
                };
                series = Some(times);
                value
            }
        };
        figures.push((*metric, value));
    }
    Ok(figures)
}

/// Times of connections made one after the other, the shortest first.
#[derive(Debug, Default)]
pub struct Latency {
    /// Until each stood.
    pub connect: Vec<Duration>,
    /// Until its answer was there.
    pub answer: Vec<Duration>,
}

/// Opens `samples` connections in turn from a network namespace and asks once on each.
pub fn latency(from: &Path, target: SocketAddr, samples: usize) -> Result<Latency> {
    // What is lost is sent again after one second and three, and shows among the slowest.
    let timeout = Duration::from_secs(10);
    netns::inside(from, || {
        let mut latency = Latency::default();
        for _ in 0..samples {
            let started = Instant::now();
            let mut stream = TcpStream::connect_timeout(&target, timeout)?;
            latency.connect.push(started.elapsed());
            http::get_on(&mut stream, "/", timeout, false)?;
            latency.answer.push(started.elapsed());
        }
        latency.connect.sort_unstable();
        latency.answer.sort_unstable();
        Ok(latency)
    })?
}

/// Microseconds.
pub fn percentile(sorted: &[Duration], percent: usize) -> f64 {
    let at = (sorted.len() * percent / 100).min(sorted.len().saturating_sub(1));
    sorted.get(at).map_or(0.0, |duration| duration.as_secs_f64() * 1e6)
}

/// Requests a second from a network namespace.
///
/// * `close` - each on a new connection.
pub fn wrk(from: &Path, target: SocketAddr, load: &Load, close: bool) -> Result<f64> {
    let &Load { connections, seconds } = load;
    rate(&wrk::Load { threads: 2, connections, seconds, close }.run(from, target)?)
}

/// Requests a second, if hardly one failed.
fn rate(report: &wrk::Report) -> Result<f64> {
    ensure!(report.rate > 0.0, "wrk got no answer: {report:?}");
    // A closed connection may be counted as a read error although its answer was complete.
    let failed = report.connect + report.timeout + report.status;
    ensure!(failed == 0, "wrk could not connect, waited in vain or got errors: {report:?}");
    Ok(report.rate)
}

fn iperf(from: &Path, target: SocketAddr, load: &Load, down: bool) -> Result<f64> {
    let more = if down { &["--reverse"][..] } else { &[] };
    bulk(from, target, load.seconds, more)
}

/// What `iperf3` sends from a namespace to a server, in megabits a second.
pub fn bulk(from: &Path, target: SocketAddr, seconds: u32, more: &[&str]) -> Result<f64> {
    let mut iperf = Command::new("iperf3");
    iperf.args(["--json", "--client", &target.ip().to_string()]);
    iperf.args(["--port", &target.port().to_string(), "--time", &seconds.to_string()]);
    iperf.args(more);
    // After a test, the server refuses or resets clients for a moment.
    let report = wait_for("iperf3 to begin", Duration::from_secs(10), || {
        let output = netns::inside(from, || iperf.output())?.context("cannot run iperf3")?;
        report_of_begun_test(&output.stdout)
    })?;
    received(&report)
}

/// What `iperf3` printed, if it got as far as to open a stream.
fn report_of_begun_test(printed: &[u8]) -> Result<Value> {
    let report: Value = serde_json::from_slice(printed).context("iperf3 printed no JSON")?;
    let has_begun = report["start"]["connected"].get(0).is_some();
    ensure!(has_begun, "iperf3: {}", report["error"].as_str().unwrap_or("no stream"));
    Ok(report)
}

/// Megabits a second as the receiver counted them.
fn received(report: &Value) -> Result<f64> {
    if let Some(error) = report["error"].as_str() {
        bail!("iperf3: {error}");
    }
    let rate = report["end"]["sum_received"]["bits_per_second"].as_f64();
    Ok(rate.context("iperf3 printed no rate")? / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_with_failures_is_none() {
        let good = wrk::Report { requests: 9, rate: 4.5, read: 2, ..wrk::Report::default() };
        assert_eq!(rate(&good).unwrap(), 4.5);
        assert!(rate(&wrk::Report { timeout: 3, ..good }).is_err());
        assert!(rate(&wrk::Report { status: 4, ..good }).is_err());
        assert!(rate(&wrk::Report::default()).is_err());
    }

    #[test]
    fn the_rate_of_iperf_is_the_receivers() {
        let report = serde_json::json!({"end": {"sum_received": {"bits_per_second": 2e9}}});
        assert_eq!(received(&report).unwrap(), 2000.0);
    }

    #[test]
    fn only_a_test_that_never_began_is_tried_again() {
        let busy = br#"{"start":{"connected":[]},"error":"the server is busy"}"#;
        let error = report_of_begun_test(busy).unwrap_err();
        assert_eq!(error.to_string(), "iperf3: the server is busy");
        let broken = br#"{"start":{"connected":[{"socket":5}]},"error":"reset"}"#;
        let error = received(&report_of_begun_test(broken).unwrap()).unwrap_err();
        assert_eq!(error.to_string(), "iperf3: reset");
    }

    #[test]
    fn percentiles_are_taken_from_the_sorted_times() {
        let times: Vec<Duration> = (1..=100).map(Duration::from_micros).collect();
        assert!((percentile(&times, 50) - 51.0).abs() < 1e-6);
        assert!((percentile(&times, 99) - 100.0).abs() < 1e-6);
        assert!(percentile(&[], 99).abs() < 1e-6);
    }
}
