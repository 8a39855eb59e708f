//! Measures: whole requests through a lab, and single programs in the kernel.
//!
//! `bench mesh` sends the same load from one client over five ways to a task behind two hosts, in
//! interleaved rounds, and prints what each way reaches of plain routing: of exchanges on one core,
//! which noise hardly changes, and of rates under load. `bench programs` runs each program on one
//! packet many times. `bench overlay` compares networks between tasks with what the kernel has for
//! them, and `bench names` asks a task's name server. `bench start` starts services beside a stock
//! Docker Swarm, and `bench commands` compares the two under Docker's own command. `bench raft`
//! measures the managers' writes, and a backup and restore; `bench scale` what size costs the
//! leader. Absolute figures of a lab mean little: all hosts share the machine's cores. Ratios of
//! one run mean something.

mod commands;
mod exchange;
mod measure;
mod names;
mod overlay;
mod raft;
mod report;
mod scale;
mod start;
mod ways;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::{Subcommand, ValueEnum};
use serde_json::json;
use shoal_tests::lab::{CLIENT, Lab};

use crate::shell::{cargo, need_root, root, run as run_command};
use crate::{build, ebpf, guard, setup};

use exchange::{Exchange, Round};
use measure::Metric;
use report::Report;
use ways::{Way, Ways};

const PREFIX: &str = "bench";

/// What to measure.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand)]
enum What {
    /// Docker's own command with Shoal, beside a stock Docker Swarm.
    Commands(commands::Args),
    /// Requests through one host to a task on another: routed, Shoal both ways, nftables, HAProxy.
    Mesh(Mesh),
    /// Bulk from task to task on two hosts: host to host, the kernel's VXLAN and bridges, Shoal.
    Overlay(overlay::Args),
    /// Questions a second and latency of a task's name server.
    Names(names::Args),
    /// Nanoseconds per packet, and packets a second, of each program for the kernel.
    #[command(visible_alias = "packets")]
    Programs {
        #[arg(long, value_enum, default_value_t = Format::Table)]
        format: Format,
    },
    /// Committed writes of one and three managers, and a backup and restore.
    Raft(raft::Args),
    /// From a service's creation until all its tasks run, at sizes up to a million tasks.
    Scale(scale::Args),
    /// From a service's creation until all its tasks run, beside a stock Docker Swarm.
    Start(start::Args),
    /// The server of `mesh`'s exchanges, as tasks run it.
    #[command(hide = true)]
    Serve { port: u16 },
}

#[derive(clap::Args)]
struct Mesh {
    /// Rounds of exchanges on one core; each measures every way once.
    #[arg(long, default_value_t = 60)]
    exchanges: u32,
    /// Rounds of rates and times under load.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Seconds per measurement.
    #[arg(long, default_value_t = 2)]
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

/// How results are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    Table,
    Json,
}

/// What the ends of the way do to packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offload {
    /// Segmentation and merging as the kernel does by default: few, big packets.
    On,
    /// Neither at the ends nor at the hosts: every packet crosses alone, as on a wire.
    WireLike,
}

impl Offload {
    fn name(self) -> &'static str {
        match self {
            Self::On => "segmentation and merging as the kernel does by default",
            Self::WireLike => "segmentation and merging off at the ends and hosts",
        }
    }
}

/// Runs one benchmark.
pub fn run(args: Args) -> Result<ExitCode> {
    if !matches!(args.what, What::Raft(_) | What::Scale(_) | What::Serve { .. }) {
        need_root("a benchmark")?;
        setup::for_bench()?;
    }
    match args.what {
        What::Programs { format } => programs(format)?,
        What::Serve { port } => exchange::serve(port)?,
        What::Raft(args) => return raft::run(&args),
        What::Scale(args) => return scale::run(&args),
        What::Overlay(args) => return overlay::run(&args),
        What::Names(args) => return names::run(&args),
        What::Start(args) => return start::run(&args),
        What::Commands(args) => return commands::run(&args),
        What::Mesh(mesh) => {
            let shoal = match &mesh.binary {
                Some(binary) => binary.canonicalize().context("no such binary")?,
                None => build::shoal(true)?,
            };
            return guard::guarded(PREFIX, || {
                let mut lab = lab(ways::HOSTS, shoal)?;
                let measured = self::mesh(&mut lab, &mesh);
                if measured.is_err() {
                    eprintln!("{}\n{}", lab.log_tail("n1"), lab.log_tail("n2"));
                }
                let (exchanges, report) = measured?;
                match mesh.format {
                    Format::Table => print!("{}{}", exchange::table(&exchanges), report.table()),
                    Format::Json => println!(
                        "{}",
                        json!({ "exchanges": exchange::json(&exchanges), "mesh": report.json() })
                    ),
                }
                drop(lab);
                if !mesh.no_programs {
                    programs(mesh.format)?;
                }
                Ok(ExitCode::SUCCESS)
            });
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// A lab whose daemons choose as users' do, where the environment does not say otherwise: for
/// tests, labs take XDP wherever it runs.
fn lab(hosts: usize, shoal: PathBuf) -> Result<Lab> {
    let mut lab = Lab::owned(&root(), PREFIX, hosts)?.with_binary(shoal);
    if std::env::var_os("SHOAL_XDP").is_none() {
        lab.set("SHOAL_XDP", "auto");
    }
    Ok(lab)
}

fn mesh(lab: &mut Lab, args: &Mesh) -> Result<(Vec<Round>, Report)> {
    let wanted = if args.ways.is_empty() { Way::ALL.to_vec() } else { args.ways.clone() };
    let metrics = if args.metrics.is_empty() { Metric::ALL.to_vec() } else { args.metrics.clone() };
    for host in lab.nodes() {
        lab.set_mtu(&host, args.mtu)?;
    }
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
    lab.check_checksums()?;
    Ok((exchanges, report))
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

/// The programs' cost needs the packet test bed, which is a program of its own.
fn programs(format: Format) -> Result<()> {
    ebpf::build(&root())?;
    let mut nspp = cargo();
    nspp.args(["run", "--quiet", "--release", "--package", "shoal-tests", "--bin", "programs"]);
    nspp.args(["--", "nspp", "--format", if format == Format::Json { "json" } else { "table" }]);
    run_command(&mut nspp)
}
