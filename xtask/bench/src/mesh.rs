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
use super::programs;
use super::report::{Format, Report};
use super::ways::{self, Offload, Way, Ways};

#[derive(clap::Args)]
pub struct Args {
    /// Rounds of exchanges on one core; each measures every way once.
    #[arg(long, default_value_t = 60)]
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
    /// Only these figures.
    #[arg(long, value_enum, value_delimiter = ',')]
    metrics: Vec<Metric>,
    /// Bytes that the hosts' links carry; the client's carries 1500. From 1550 on, a tunnel makes
    /// no segment smaller.
    #[arg(long, default_value_t = 1500)]
    mtu: u16,
    /// Measure this `shoal` instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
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
        if !args.no_programs {
            programs::run(args.format)?;
        }
        Ok(ExitCode::SUCCESS)
    })
}

fn measure_all(lab: &mut Lab, args: &Args) -> Result<(Vec<Round>, Report, Vec<Gain>)> {
    let wanted = if args.ways.is_empty() { Way::ALL.to_vec() } else { args.ways.clone() };
    let metrics = if args.metrics.is_empty() { Metric::ALL.to_vec() } else { args.metrics.clone() };
    for host in lab.nodes() {
        lab.set_mtu(&host, args.mtu)?;
    }
    lab.make_switch_lean(&["n7", "n8"])?;
    let mut ways = Ways::build(lab, &wanted)?;
    let lab = ways.lab;
    let load = measure::Load { seconds: args.seconds, connections: args.connections };
    let mut report = Report::default();
    let mut exchanges = Vec::new();
    for offload in [Offload::On, Offload::WireLike] {
        ways.set_offload(offload)?;
        // One short request each, so that no way pays for neighbours and caches in round one.
        for way in &wanted {
            ways.enter(*way)?;
            measure::latency(&lab.netns(CLIENT), ways.target(*way)?.web, 50)
                .with_context(|| way.failed())?;
            ways.leave(*way)?;
        }
        for round in 1..=args.exchanges {
            eprintln!("bench: {offload:?}, exchanges, round {round} of {}", args.exchanges);
            exchanges.extend(exchange_round(&mut ways, &wanted, offload)?);
        }
        for round in 1..=args.rounds {
            eprintln!("bench: {offload:?}, round {round} of {}", args.rounds);
            for way in &wanted {
                ways.enter(*way)?;
                let target = ways.target(*way)?;
                for (metric, value) in
                    measure::measure(lab, target, &load, &metrics).with_context(|| way.failed())?
                {
                    report.add(offload, *way, metric, value);
                }
                ways.leave(*way)?;
            }
        }
    }
    // Last, so that its services cost the others nothing, and on the first cluster of two.
    let gains = match wanted.contains(&Way::Shoal) {
        true => locality::measure(lab, &load, args.rounds, &metrics)?,
        false => Vec::new(),
    };
    lab.check_checksums()?;
    Ok((exchanges, report, gains))
}

/// Every kind of exchange by every wanted way.
fn exchange_round(ways: &mut Ways<'_>, wanted: &[Way], offload: Offload) -> Result<Vec<Round>> {
    let client = ways.lab.netns(CLIENT);
    let near = ways.near();
    let mut rounds = Vec::new();
    for exchange in Exchange::ALL {
        let near = exchange::time(&client, near, exchange)?;
        rounds.push(Round { offload, exchange, near, ways: Vec::new() });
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
