//! `bench ingress`: the instructions that an ingress node needs for a packet, with a real driver.
//!
//! The node runs alone in QEMU, and its clients and tasks are outside. Each burst of frames is in
//! its ring before it polls, as on a node under load, so the counts do not depend on the host's
//! speed. They leave out cache misses, DMA and VM exits.

mod counter;
mod guest;
mod traffic;
pub mod ways;
mod wire;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use serde_json::json;
use shoal_tests::lab::{CLIENT, Lab};
use xtask::shell::{self, cargo, target};
use xtask::table::Table;
use xtask::{build, setup};

use self::counter::{Counter, Counts, Symbols};
use self::guest::{Guest, Nic, Parts};
use self::traffic::{Kind, Neighbours, Traffic};
use self::ways::{NODE, Way};
use self::wire::Wire;
use super::lab::with_lab;
use super::redirect::mac;
use super::report::Format;

/// Functions in the profile of a row.
const PROFILED: usize = 12;

#[derive(clap::Args)]
pub struct Args {
    /// The emulated NIC.
    #[arg(long, value_enum, default_value_t = Nic::Igb)]
    nic: Nic,
    /// What forwards.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Way::ALL)]
    ways: Vec<Way>,
    /// The traffic.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Kind::ALL)]
    rows: Vec<Kind>,
    /// Rounds after the one that warms up; the lowest count is reported.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Also print the functions that take the most instructions.
    #[arg(long)]
    profile: bool,
    /// Measure this `shoal` instead of building one. Only its BPF programs count.
    #[arg(long)]
    binary: Option<PathBuf>,
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// The result of one way and row, per packet or connection.
struct Figure {
    way: Way,
    kind: Kind,
    instructions: u64,
    /// Empty without `--profile`.
    functions: Vec<(String, u64)>,
}

/// Boots the guest, measures and prints.
pub fn run(args: &Args) -> Result<ExitCode> {
    let shoal = match &args.binary {
        Some(binary) => binary.canonicalize().context("no such binary")?,
        None => build::shoal(false)?,
    };
    shell::run(cargo().args(["build", "--release", "--package", "shoal-counter"]))?;
    let plugin = target().join("release/libshoal_counter.so");
    let parts = Parts { kernel: setup::for_ingress()?, plugin };
    with_lab(1, shoal, |lab| {
        lab.make_switch_lean(&[])?;
        ways::form_cluster(&lab)?;
        eprintln!("bench: booting the guest");
        let guest = Guest::boot(&lab, &parts, args.nic)?;
        let (linux, figures) = (guest.sh("uname -r")?, measure(&lab, &guest, args)?);
        match args.format {
            Format::Table => print!("{}", table(&figures, args.nic, &linux)),
            Format::Json => println!("{}", to_json(&figures, args.nic, &linux)),
        }
        Ok(ExitCode::SUCCESS)
    })
}

fn measure(lab: &Lab, guest: &Guest, args: &Args) -> Result<Vec<Figure>> {
    let mut wire = Wire::new(lab, Counter::start(guest)?)?;
    let mac_of = |host| mac(&lab.netns(host), "eth0");
    let neighbours = Neighbours { gateway: mac_of(CLIENT)?, node: (lab.addr(NODE), mac_of(NODE)?) };
    let (mut figures, mut first_client) = (Vec::new(), 0);
    for way in Way::ALL.into_iter().filter(|way| args.ways.contains(way)) {
        eprintln!("bench: setting up {}", way.name());
        way.enter(lab, guest)?;
        guest.wait_for_link()?;
        let symbols = args.profile.then(|| Symbols::read(guest)).transpose()?;
        for kind in args.rows.iter().copied().filter(|kind| kind.applies_to(way)) {
            let traffic = Traffic { way, kind, neighbours, first_client, snat_ports: Vec::new() };
            first_client += Traffic::CLIENTS * args.rounds;
            let rounds = || lowest(&mut wire, traffic, args.rounds);
            let outcome = match kind {
                Kind::FloodedSyn => ways::with_flood(lab, guest, rounds),
                _ if kind.is_external() => ways::with_external(lab, rounds),
                _ => rounds(),
            };
            let (counts, units) =
                outcome.with_context(|| format!("{}, {}", way.name(), kind.name()))?;
            let each = |count| count / u64::from(units);
            let functions = symbols.iter().flat_map(|it| counts.by_function(it)).take(PROFILED);
            let functions = functions.map(|(name, count)| (name, each(count))).collect();
            let instructions = each(counts.total());
            eprintln!("bench: {}: {instructions}", kind.name());
            figures.push(Figure { way, kind, instructions, functions });
        }
    }
    Ok(figures)
}

/// The cheapest round, which the daemon's own packets have disturbed least, and its units.
fn lowest(wire: &mut Wire<'_>, mut traffic: Traffic, rounds: u32) -> Result<(Counts, u32)> {
    if traffic.kind.is_external() {
        for burst in traffic.syns() {
            let left = wire.exchange(burst.frames, traffic::is_for_external)?;
            traffic.snat_ports.extend(left.iter().map(traffic::source_port));
        }
    }
    traffic.opening().into_iter().try_for_each(|burst| wire.send(burst))?;
    let stream = (traffic.kind == Kind::LocalUpload).then(|| wire.connect()).transpose()?;
    let mut all = Vec::new();
    for round in 0..=rounds {
        let (bursts, mut units) = traffic.round(round);
        wire.counter.take()?;
        match &stream {
            Some(stream) => units = wire.upload(stream)?,
            None if traffic.kind == Kind::FloodedSyn => {
                for burst in bursts {
                    wire.exchange(burst.frames, traffic::is_cookie)?;
                }
            }
            None => bursts.into_iter().try_for_each(|burst| wire.send(burst))?,
        }
        all.push((wire.counter.take()?, units));
    }
    all.into_iter().skip(1).min_by_key(|(counts, _)| counts.total()).context("no round has run")
}

fn table(figures: &[Figure], nic: Nic, linux: &str) -> String {
    let find = |way, kind| figures.iter().find(|it| (it.way, it.kind) == (way, kind));
    let ways = Way::ALL.into_iter().filter(|way| figures.iter().any(|it| it.way == *way));
    let head: Vec<&str> = std::iter::once("").chain(ways.clone().map(Way::name)).collect();
    let mut table = Table::new(&head);
    for kind in Kind::ALL.into_iter().filter(|kind| figures.iter().any(|it| it.kind == *kind)) {
        let cell =
            |way| find(way, kind).map_or_else(|| "-".to_owned(), |it| it.instructions.to_string());
        table.row(std::iter::once(kind.name().to_owned()).chain(ways.clone().map(cell)).collect());
    }
    let mut text = format!(
        "Instruction counts, not times, of the ingress node alone. Lower is better.\n\
         Linux {linux} in QEMU, with an emulated {}.\n\n{}",
        nic.name(),
        table.render()
    );
    for Figure { way, kind, functions, .. } in figures.iter().filter(|it| !it.functions.is_empty())
    {
        text += &format!("\n{}, {}\n", way.name(), kind.name());
        text.extend(functions.iter().map(|(name, count)| format!("{count:>8}  {name}\n")));
    }
    text
}

fn to_json(figures: &[Figure], nic: Nic, linux: &str) -> serde_json::Value {
    let figure = |Figure { way, kind, instructions, functions }: &Figure| {
        let (way, row) = (way.name(), kind.name());
        json!({ "way": way, "row": row, "instructions": instructions, "functions": functions })
    };
    let figures: Vec<_> = figures.iter().map(figure).collect();
    json!({ "nic": nic.name(), "linux": linux, "ingress": figures })
}
