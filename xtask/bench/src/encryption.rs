//! `bench encryption`: exchanges through one host to a task on another, inside `wireguard-go`.
//!
//! Shoal with `--encrypt all` has hosts 1 and 2. Hosts 3 and 4 route over a tunnel of their own.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use shoal_tests::lab::plain::{TASK, TASK_ADDR};
use shoal_tests::lab::{CLIENT, Lab};
use xtask::build;
use xtask::table::Table;

use super::exchange::{self, Exchange};
use super::lab::with_lab;
use super::peers::EXCHANGE;
use super::report::median;
use super::server::{HOLDER, Server};

#[derive(clap::Args)]
pub struct Args {
    /// Rounds; each measures both ways once.
    #[arg(long, default_value_t = 40)]
    rounds: u32,
    /// Measure this `shoal` instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// Measures both ways in turn, and prints what Shoal reaches of plain routing.
pub fn run(args: &Args) -> Result<ExitCode> {
    let shoal = match &args.binary {
        Some(binary) => binary.canonicalize().context("no such binary")?,
        None => build::shoal(true)?,
    };
    with_lab(4, shoal, |mut lab| {
        lab.set("SHOAL_WIREGUARD", "userspace");
        let _servers = servers(&lab)?;
        let ways = [TASK_ADDR, lab.addr("n1")].map(|ip| SocketAddr::from((ip, EXCHANGE)));
        let mut table = Table::new(&["", "routed, us", "shoal, us", "share of its speed"]);
        for exchange in Exchange::BASIC {
            eprintln!("bench: {}", exchange.name());
            let time = |way| exchange::time(&lab.netns(CLIENT), way, exchange);
            let rounds = (0..args.rounds).map(|_| Ok([time(ways[0])?, time(ways[1])?]));
            let rounds = rounds.collect::<Result<Vec<_>>>()?;
            let of = |figure: fn(&[f64; 2]) -> f64| {
                median(rounds.iter().map(figure).collect()).unwrap_or_default()
            };
            table.row(vec![
                exchange.name().to_owned(),
                format!("{:.0}", of(|it| it[0])),
                format!("{:.0}", of(|it| it[1])),
                format!("{:.2}", of(|it| it[0] / it[1])),
            ]);
        }
        lab.check_checksums()?;
        print!("Medians of the rounds, both ways inside wireguard-go\n\n{}", table.render());
        Ok(ExitCode::SUCCESS)
    })
}

fn servers(lab: &Lab) -> Result<[Server; 2]> {
    lab.add_plain_task("n3", "n4")?;
    lab.encrypt_plain_task("n3", "n4")?;
    lab.form_with(1, 1)?;
    lab.shoal("n1", &["update", "--encrypt", "all"])?;
    let create = format!(
        "service create --name small --update-monitor 0s --constraint node.hostname==n2 \
         --publish {EXCHANGE}:{EXCHANGE}"
    );
    lab.shoal("n1", &create.split_whitespace().chain(HOLDER).collect::<Vec<_>>())?;
    let task = lab.tasks().pop().context("the task is not there")?;
    Ok([Server::of_exchanges(lab, &lab.netns(TASK))?, Server::of_exchanges(lab, &task.netns())?])
}
