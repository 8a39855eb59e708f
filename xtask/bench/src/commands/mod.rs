//! `bench commands`: what each command that moves data or lists objects costs, through `shoal` and
//! through `docker`, beside a stock Docker Swarm or the plain tool.
//!
//! The sides take turns in each round. CPU time is that of their hosts' cgroups, so other work on
//! the machine changes it less than the time on the clock.

mod cases;
mod distance;
mod rig;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::builder::PossibleValuesParser;
use xtask::table::Table;
use xtask::{build, setup};

use self::cases::{Case, GROUPS, Group, Line};
use self::rig::{Cost, HOSTS, Rig, Side};
use super::lab::with_lab;
use super::report::median;

/// The group that is measured against TCP, by the clock.
const DISTANCE: &str = "distance";

/// What is measured, and how often.
#[derive(clap::Args)]
pub struct Args {
    /// Measure only these groups of commands.
    #[arg(long, value_delimiter = ',',
          value_parser = PossibleValuesParser::new(GROUPS.iter().map(|it| it.name).chain([DISTANCE])))]
    only: Vec<String>,
    /// Multiples of the usual sizes.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 10])]
    scales: Vec<u32>,
    /// Times that each command runs on each side.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Measure this `shoal` instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// Measures all sides and prints medians.
pub fn run(args: &Args) -> Result<ExitCode> {
    setup::for_test()?;
    let shoal = match &args.binary {
        Some(binary) => binary.canonicalize().context("no such binary")?,
        None => build::shoal(true)?,
    };
    let is_wanted = |name: &str| args.only.is_empty() || args.only.iter().any(|it| it == name);
    with_lab(HOSTS.len(), shoal, |lab| {
        let mut rig = Rig::new(lab)?;
        for scale in &args.scales {
            rig.scale = *scale;
            for group in GROUPS.iter().filter(|group| is_wanted(group.name)) {
                let table = measure(&rig, group, args.rounds)?;
                println!(
                    "\n{}, sizes times {scale}: ms of CPU time (and on the clock)\n\n{}",
                    group.name,
                    table.render()
                );
            }
            if is_wanted(DISTANCE) {
                let mut table =
                    Table::new(&["100 ms away", "shoal, s", "TCP, s", "share of TCP's rate"]);
                distance::measure(&rig)?.into_iter().for_each(|row| table.row(row));
                println!("\n{}", table.render());
            }
        }
        Ok(ExitCode::SUCCESS)
    })
}

fn measure(rig: &Rig, group: &Group, rounds: usize) -> Result<Table> {
    rig.clear_inputs()?;
    rig.run(Side::Shoal, "", group.inputs)?;
    for side in [Side::Shoal, Side::Stock] {
        rig.run(side, "", group.set_up)?;
    }
    let stock_task = rig.run(Side::Stock, "", "task")?;
    let mut table =
        Table::new(&["command", "shoal", "docker on Shoal", "peer", "peer is", "CPU / peer"]);
    for case in group.cases {
        eprintln!("bench: {}", case.name);
        let (lines, mut costs) = (case.lines(), [const { Vec::new() }; 3]);
        for _ in 0..rounds {
            for (line, costs) in lines.iter().zip(&mut costs) {
                let Some((side, line)) = *line else { continue };
                let task = if side == Side::Stock { stock_task.trim() } else { "app.1" };
                rig.attempt(
                    if side == Side::Plain { Side::Shoal } else { side },
                    task,
                    case.reset,
                )?;
                costs.push(rig.measure(side, task, line)?);
            }
        }
        table.row(row(case.name, lines[2].map(|(side, _)| side), &costs));
    }
    for side in [Side::Shoal, Side::Stock] {
        rig.attempt(side, "", group.tear_down)?;
    }
    Ok(table)
}

impl Case {
    /// What runs for each column: `shoal`, `docker` on Shoal, and the peer.
    fn lines(&self) -> [Option<(Side, &'static str)>; 3] {
        let docker =
            |shoal, line| [shoal, Some((Side::DockerOnShoal, line)), Some((Side::Stock, line))];
        match self.line {
            Line::Shared(line) => docker(Some((Side::Shoal, line)), line),
            Line::Each(shoal, line) => docker(Some((Side::Shoal, shoal)), line),
            Line::Docker(line) => docker(None, line),
            Line::Plain(shoal, plain) => {
                [Some((Side::Shoal, shoal)), None, Some((Side::Plain, plain))]
            }
            Line::Alone(shoal) => [Some((Side::Shoal, shoal)), None, None],
        }
    }
}

/// The ratios are medians of those of each round.
fn row(name: &str, peer: Option<Side>, costs: &[Vec<Cost>; 3]) -> Vec<String> {
    let shown = |costs: &Vec<Cost>| {
        let cpu_ms = median(costs.iter().map(|it| it.cpu_ms).collect())?;
        let wall_ms = median(costs.iter().map(|it| it.wall_ms).collect())?;
        Some(format!("{cpu_ms:.0} ({wall_ms:.0})"))
    };
    let ratios = costs[..2].iter().filter_map(|own| {
        median(own.iter().zip(&costs[2]).map(|(own, peer)| own.cpu_ms / peer.cpu_ms).collect())
    });
    let ratios = Vec::from_iter(ratios.map(|ratio| format!("{ratio:.2}"))).join(", ");
    let peer = peer.map_or("", |side| if side == Side::Stock { "Docker" } else { "tar" });
    let cells = costs.iter().map(|costs| shown(costs).unwrap_or_default());
    [name.to_owned()].into_iter().chain(cells).chain([peer.to_owned(), ratios]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_side_is_compared_with_its_peer_round_by_round() {
        let costs = |all: [f64; 3]| all.map(|cpu_ms| Cost { cpu_ms, wall_ms: 7.0 }).to_vec();
        let costs = [Vec::new(), costs([10.0, 20.0, 90.0]), costs([40.0, 40.0, 100.0])];
        assert_eq!(
            row("cp", Some(Side::Stock), &costs),
            ["cp", "", "20 (7)", "40 (7)", "Docker", "0.50"]
        );
    }
}
