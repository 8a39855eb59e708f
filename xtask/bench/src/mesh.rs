//! Requests through one host to a task on another, by each way in interleaved rounds.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use serde_json::json;
use shoal_tests::lab::{CLIENT, Lab};
use xtask::build;

use super::exchange::{self, Exchange, Round};
use super::lab::with_lab;
use super::locality::{self, Gain};
use super::measure::{self, Metric};
use super::nics::Model;
use super::report::{Format, Report};
use super::ways::{self, Way, Ways};
use super::{chart, programs};

#[derive(clap::Args)]
pub struct Args {
    /// Only the exchanges on one core, by default in the lab and cloud models.
    #[arg(long, conflicts_with_all = ["rounds", "load_ways", "metrics"])]
    quick: bool,
    /// Rounds of exchanges on one core; each measures every way once.
    #[arg(long, default_value_t = 20)]
    exchanges: u32,
    /// Rounds of rates and times under load.
    #[arg(long, default_value_t = 12)]
    rounds: u32,
    /// Seconds per measurement.
    #[arg(long, default_value_t = 1)]
    seconds: u32,
    /// Connections that `wrk` keeps busy.
    #[arg(long, default_value_t = 32)]
    connections: u32,
    /// Only these ways.
    #[arg(long, value_enum, value_delimiter = ',')]
    ways: Vec<Way>,
    /// Of those, only these under load.
    #[arg(long, value_enum, value_delimiter = ',')]
    load_ways: Vec<Way>,
    /// Only these NIC models.
    #[arg(long, value_enum, value_delimiter = ',')]
    nics: Vec<Model>,
    /// Only these figures under load.
    #[arg(long, value_enum, value_delimiter = ',')]
    metrics: Vec<Metric>,
    /// Bytes that the hosts' links carry; the client's carries 1500. From 1550 on, a tunnel makes
    /// no segment smaller.
    #[arg(long, default_value_t = 1500)]
    mtu: u16,
    /// Measure this `shoal` instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Write a bar chart of the exchanges to this SVG file.
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
    /// Leave out the programs' nanoseconds per packet.
    #[arg(long)]
    no_programs: bool,
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// Measures and prints.
pub fn run(args: &Args) -> Result<ExitCode> {
    let shoal = match &args.binary {
        Some(binary) => binary.canonicalize().context("no such binary")?,
        None => build::shoal(true)?,
    };
    with_lab(ways::HOSTS, shoal, |mut lab| {
        let measured = measure_all(&mut lab, args);
        if measured.is_err() {
            eprintln!("{}\n{}", lab.log_tail("n1"), lab.log_tail("n2"));
        }
        let (exchanges, report, gains) = measured?;
        match args.format {
            Format::Table => print!(
                "{}{}{}",
                exchange::table(&exchanges),
                report.table(),
                locality::lines(&gains)
            ),
            Format::Json => println!(
                "{}",
                json!({
                    "exchanges": exchange::json(&exchanges),
                    "mesh": report.json(),
                    "locality": locality::json(&gains),
                })
            ),
        }
        drop(lab);
        if let Some(file) = &args.chart {
            let svg = chart::svg(&exchanges)
                .context("a chart needs the ways direct and shoal, in the lab or cloud model")?;
            std::fs::write(file, svg)
                .with_context(|| format!("cannot write {}", file.display()))?;
        }
        if !args.no_programs && !args.quick {
            programs::run(args.format)?;
        }
        Ok(ExitCode::SUCCESS)
    })
}

fn measure_all(lab: &mut Lab, args: &Args) -> Result<(Vec<Round>, Report, Vec<Gain>)> {
    let wanted = chosen(&args.ways, &Way::ALL);
    let metrics = chosen(&args.metrics, &Metric::ALL);
    let models =
        chosen(&args.nics, if args.quick { &[Model::Lab, Model::Cloud] } else { &Model::ALL });
    let rounds = if args.quick { 0 } else { args.rounds };
    let mut loaded = chosen(&args.load_ways, &wanted);
    loaded.retain(|way| rounds > 0 && wanted.contains(way));
    for host in lab.nodes() {
        lab.set_mtu(&host, args.mtu)?;
    }
    lab.make_switch_lean(&["n7", "n8"])?;
    let mut ways = Ways::build(lab, &wanted, &loaded)?;
    let lab = ways.lab;
    let load = measure::Load { seconds: args.seconds, connections: args.connections };
    let mut report = Report::default();
    let mut exchanges = Vec::new();
    for model in models {
        ways.set_model(model)?;
        let before = ways.bypassed()?;
        let mut order: Vec<Way> = wanted.iter().copied().filter(|way| way.runs_in(model)).collect();
        for round in 1..=args.exchanges {
            eprintln!("bench: {}, exchanges, round {round} of {}", model.name(), args.exchanges);
            exchanges.extend(exchange_round(&mut ways, &order, model)?);
            // So that no way always runs in the wake of the same other one.
            order.reverse();
        }
        for round in 1..=rounds {
            eprintln!("bench: {}, load, round {round} of {rounds}", model.name());
            for way in loaded.iter().filter(|way| way.runs_in(model)) {
                ways.enter(*way)?;
                let target = ways.target(*way)?;
                // So that no way pays for neighbours and caches.
                measure::latency(&lab.netns(CLIENT), target.web, 50)
                    .with_context(|| way.failed())?;
                for (metric, value) in
                    measure::measure(lab, target, &load, &metrics).with_context(|| way.failed())?
                {
                    report.add(model, *way, metric, value);
                }
                ways.leave(*way)?;
            }
        }
        for ((way, now), (_, before)) in ways.bypassed()?.into_iter().zip(before) {
            eprintln!("bench: {}, {}: bypass_sent {}", model.name(), way.name(), now - before);
        }
        ways.nics.print_counters(lab)?;
    }
    // Last, so that its services cost the others nothing, and on the first cluster of two.
    let mut gains = Vec::new();
    if loaded.contains(&Way::Shoal) {
        ways.set_model(Model::Lab)?;
        gains = locality::measure(lab, &load, rounds, &metrics)?;
    }
    lab.check_checksums()?;
    Ok((exchanges, report, gains))
}

fn chosen<T: Clone>(given: &[T], default: &[T]) -> Vec<T> {
    if given.is_empty() { default } else { given }.to_vec()
}

/// Every kind of exchange by every wanted way.
fn exchange_round(ways: &mut Ways<'_>, wanted: &[Way], model: Model) -> Result<Vec<Round>> {
    let client = ways.lab.netns(CLIENT);
    let near = ways.near();
    let mut rounds = Vec::new();
    for exchange in Exchange::ALL {
        let near = exchange::time(&client, near, exchange)?;
        rounds.push(Round { model, exchange, near, ways: Vec::new() });
    }
    for way in wanted {
        ways.enter(*way)?;
        let target = ways.target(*way)?.exchange;
        for round in &mut rounds {
            let time = exchange::time(&client, target, round.exchange);
            round.ways.push((*way, time.with_context(|| way.failed())?));
        }
        ways.leave(*way)?;
    }
    Ok(rounds)
}
