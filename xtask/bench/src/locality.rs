//! What `--prefer node` gains: two hosts with a task each, and the same load through both.

use std::net::SocketAddr;

use anyhow::Result;
use serde_json::{Value, json};
use shoal_tests::lab::{CLIENT, Lab};

use super::measure::{Load, Metric, wrk};
use super::report::median;

const HOSTS: [&str; 2] = ["n1", "n2"];
/// The published ports of a service without a preference, and of one with it.
const SERVICES: [(u16, &str); 2] = [(8081, "none"), (8082, "node")];
const METRICS: [Metric; 2] = [Metric::NewConnections, Metric::KeepAlive];

/// The medians of one metric.
pub struct Gain {
    metric: Metric,
    spread: f64,
    local: f64,
    /// Of the rounds' ratios.
    ratio: f64,
}

/// Measures both services in turn, on the cluster that the hosts form.
pub fn measure(lab: &Lab, load: &Load, rounds: u32, wanted: &[Metric]) -> Result<Vec<Gain>> {
    let (image, binary) = lab.image()?;
    for (port, prefer) in SERVICES {
        let create = format!(
            "service create --name prefer-{prefer} --mode global --update-monitor 0s \
             --publish {port}:80 --prefer {prefer}"
        );
        let words = create.split_whitespace().chain([&image, &binary, "responder"]);
        lab.shoal(HOSTS[0], &words.collect::<Vec<_>>())?;
    }
    let (client, load) =
        (lab.netns(CLIENT), Load { connections: load.connections.div_ceil(2), ..*load });
    let rate = |port, metric| {
        let through = |target| wrk(&client, target, &load, metric == Metric::NewConnections);
        let [one, other] = HOSTS.map(|host| SocketAddr::from((lab.addr(host), port)));
        std::thread::scope(|scope| {
            let beside = scope.spawn(|| through(other));
            anyhow::Ok(through(one)? + beside.join().expect("wrk does not panic")?)
        })
    };
    let gain = |metric: Metric| {
        eprintln!("bench: locality, {}", metric.name());
        let round = |_| Ok([rate(SERVICES[0].0, metric)?, rate(SERVICES[1].0, metric)?]);
        let rounds = (0..rounds).map(round).collect::<Result<Vec<_>>>()?;
        let of = |figure: fn(&[f64; 2]) -> f64| {
            median(rounds.iter().map(figure).collect()).unwrap_or(0.0)
        };
        Ok(Gain {
            metric,
            spread: of(|it| it[0]),
            local: of(|it| it[1]),
            ratio: of(|it| it[1] / it[0]),
        })
    };
    METRICS.into_iter().filter(|metric| rounds > 0 && wanted.contains(metric)).map(gain).collect()
}

/// A line for each.
pub fn lines(gains: &[Gain]) -> String {
    let line = |Gain { metric, spread, local, ratio }: &Gain| {
        let name = metric.name();
        format!("two hosts, {name}: {spread:.0}, and {local:.0} with --prefer node ({ratio:.2})\n")
    };
    gains.iter().map(line).collect()
}

/// An object for each.
pub fn json(gains: &[Gain]) -> Value {
    let object = |Gain { metric, spread, local, ratio }: &Gain| json!({ "metric": metric.name(), "spread": spread, "local": local, "ratio": ratio });
    gains.iter().map(object).collect()
}
