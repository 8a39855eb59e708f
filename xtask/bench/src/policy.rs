//! `bench policy`: exchanges from a task to one on another host, with and without network policies.
//!
//! The same tasks are measured in both states, and the order of the states alternates between the
//! rounds. A change takes long enough for the machine's speed to drift. Each measurement therefore
//! alternates with one of a control, a pair of tasks that never has a policy.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use aya::maps::{LpmTrie, Map, MapData};
use shoal_datapath::abi::{RuleBytes, maps};
use shoal_tests::lab::{Lab, switch, wait_for};
use xtask::build;
use xtask::table::Table;

use super::exchange::{self, Exchange};
use super::lab::with_lab;
use super::peers::EXCHANGE;
use super::report::{median, quantile};
use super::server::{HOLDER, START_TIMEOUT, Server};

const RULES: usize = 1_000;
/// Services that only stand in the rules. A caller without a task would get no entries.
const OTHERS: [&str; 3] = ["other-1", "other-2", "other-3"];
/// The services with a policy, each with its host and the service that it talks to.
const GUARDED: [[&str; 3]; 2] = [["server", "n2", "client"], ["client", "n1", "server"]];
const EXCHANGES: [Exchange; 2] = [Exchange::Kept, Exchange::New];
/// Measurements of each way in one state of one round.
const REPEATS: usize = 3;

#[derive(clap::Args)]
pub struct Args {
    /// Rounds; each measures with and without the policies.
    #[arg(long, default_value_t = 40)]
    rounds: u32,
    /// Measure this `shoal` instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
}

struct Way {
    name: &'static str,
    from: PathBuf,
    to: SocketAddr,
}

/// Microseconds of an exchange, and that time as a multiple of the control's.
#[derive(Clone, Copy)]
struct Time {
    micros: f64,
    relative: f64,
}

/// The times of one way and exchange, by round.
#[derive(Default)]
struct Series {
    without: Vec<Time>,
    with: Vec<Time>,
}

/// Measures both states in turn, and prints what share of their speed exchanges keep.
pub fn run(args: &Args) -> Result<ExitCode> {
    let shoal = match &args.binary {
        Some(binary) => binary.canonicalize().context("no such binary")?,
        None => build::shoal(true)?,
    };
    with_lab(2, shoal, |lab| {
        let ([control, ways @ ..], _servers) = ways(&lab)?;
        let rows = EXCHANGES.iter().flat_map(|it| ways.iter().map(move |way| (*it, way)));
        let mut rows = Vec::from_iter(rows.map(|(it, way)| (it, way, Series::default())));
        let outsider = Way { name: "outsider", from: control.from.clone(), to: ways[0].to };
        let (mut has_policy, mut entries) = (false, [0; 2]);
        for round in 1..=args.rounds {
            eprintln!("bench: round {round} of {}", args.rounds);
            for changes in [false, true] {
                if changes {
                    has_policy = !has_policy;
                    entries = entries.max(set_policies(&lab, has_policy)?);
                    let passes = outsider.time(Exchange::Kept).is_ok();
                    ensure!(passes != has_policy, "the policy does not decide who may call");
                }
                for (exchange, way, series) in &mut rows {
                    let times = if has_policy { &mut series.with } else { &mut series.without };
                    times.push(way.time_beside(&control, *exchange)?);
                }
            }
        }
        lab.check_checksums()?;
        let head = ["", "to", "no policy, us", "policy, us", "added, ns", "share", "corrected"];
        let mut table = Table::new(&head);
        for (exchange, way, series) in &rows {
            let names = [exchange.name(), way.name].map(str::to_owned);
            table.row(names.into_iter().chain(series.cells()).collect());
        }
        println!(
            "\n{RULES} rules on each side, as {} entries on the server's host and {} on the \
             client's.\nMedians of the rounds, with their middle half. The corrected share of the \
             speed, and the added time,\nleave out what changed for the control too.\n\n{}",
            entries[0],
            entries[1],
            table.render()
        );
        Ok(ExitCode::SUCCESS)
    })
}

impl Way {
    fn time(&self, exchange: Exchange) -> Result<f64> {
        exchange::time(&self.from, self.to, exchange).context(self.name)
    }

    fn time_beside(&self, control: &Self, exchange: Exchange) -> Result<Time> {
        let pairs = (0..REPEATS).map(|_| Ok([self.time(exchange)?, control.time(exchange)?]));
        let pairs = pairs.collect::<Result<Vec<_>>>()?;
        let of = |figure: fn(&[f64; 2]) -> f64| {
            median(pairs.iter().map(figure).collect()).unwrap_or_default()
        };
        Ok(Time { micros: of(|it| it[0]), relative: of(|it| it[0] / it[1]) })
    }
}

impl Series {
    fn cells(&self) -> [String; 5] {
        let spread = |digits: usize, figure: fn(&Time, &Time) -> f64| {
            let rounds = self.without.iter().zip(&self.with);
            let all = Vec::from_iter(rounds.map(|(without, with)| figure(without, with)));
            let [low, middle, high] =
                [25, 50, 75].map(|percent| quantile(all.clone(), percent).unwrap_or_default());
            format!("{middle:.digits$} ({low:.digits$} to {high:.digits$})")
        };
        [
            spread(1, |without, _| without.micros),
            spread(1, |_, with| with.micros),
            spread(0, |without, with| {
                (with.relative / without.relative - 1.0) * without.micros * 1e3
            }),
            spread(3, |without, with| without.micros / with.micros),
            spread(3, |without, with| without.relative / with.relative),
        ]
    }
}

/// The control comes first.
fn ways(lab: &Lab) -> Result<([Way; 3], [Server; 2])> {
    for host in lab.nodes() {
        // As on a NIC; a veth has it off at first.
        lab.inside(&host, || switch::offloads("eth0", &[("gro", true)]))??;
    }
    lab.form_with(1, 1)?;
    lab.shoal("n1", &["network", "create", "back"])?;
    // Each way has a client of its own, for the same reason as in `bench overlay`.
    let services = [("server", "n2", 1), ("plain-server", "n2", 1), ("client", "n1", 2)];
    let others = OTHERS.into_iter().chain(["plain-client"]).map(|name| (name, "n1", 1));
    for (name, host, replicas) in services.into_iter().chain(others) {
        let create = format!(
            "service create --name {name} --network back --replicas {replicas} \
             --update-monitor 0s --constraint node.hostname=={host}"
        );
        lab.shoal("n1", &create.split_whitespace().chain(HOLDER).collect::<Vec<_>>())?;
    }
    let tasks = lab.tasks();
    let task = |name: &str| {
        let found = tasks.iter().find(|task| task.name == name);
        found.with_context(|| format!("{name} is not there"))
    };
    let serve = |name| Server::of_exchanges(lab, &task(name)?.netns());
    let servers = [serve("server.1")?, serve("plain-server.1")?];
    let way = |name, client, server| {
        let client = task(client)?;
        // Else the client's ports would fill up with closed connections, and slow it down.
        client.inside(|| Ok(std::fs::write("/proc/sys/net/ipv4/tcp_tw_reuse", "1")?))?;
        wait_for(server, START_TIMEOUT, || {
            let text = lab.run_in(client, &["getent", "ahostsv4", server])?;
            let address = text.split_whitespace().next().unwrap_or_default().parse()?;
            let way = Way { name, from: client.netns(), to: SocketAddr::new(address, EXCHANGE) };
            way.time(Exchange::Kept).map(|_| way)
        })
    };
    let ways = [
        way("control", "plain-client.1", "plain-server")?,
        way("virtual IP", "client.1", "server")?,
        way("task IP", "client.2", "tasks.server")?,
    ];
    Ok((ways, servers))
}

/// Sets or lifts both policies. Returns the entries that the kernels then hold of them.
fn set_policies(lab: &Lab, has_policy: bool) -> Result<[usize; 2]> {
    let mut counts = [0; 2];
    for ([service, host, peer], count) in GUARDED.into_iter().zip(&mut counts) {
        let list = if has_policy { rules(peer).join(",") } else { "all".to_owned() };
        lab.shoal("n1", &["service", "update", "--allow", &list, service])?;
        let pin = lab.host_dir(host).join("bpf/maps").join(maps::RULES);
        let trie: LpmTrie<_, RuleBytes, u64> =
            Map::from_map_data(MapData::from_pin(pin)?)?.try_into()?;
        *count = trie.keys().count();
        let is_as_wanted = if has_policy { *count >= RULES } else { *count == 0 };
        ensure!(is_as_wanted, "{host} holds {count} entries of rules");
    }
    Ok(counts)
}

/// No two ports touch, and no two callers have the same, so each rule needs an entry of its own.
fn rules(peer: &str) -> Vec<String> {
    let callers = std::iter::once(peer).chain(OTHERS).cycle();
    let ports = (EXCHANGE..).step_by(2);
    callers.zip(ports).take(RULES).map(|(caller, port)| format!("{caller}:{port}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_corrected_share_leaves_out_what_has_slowed_the_control_too() {
        let series = Series {
            without: vec![Time { micros: 20.0, relative: 1.0 }],
            with: vec![Time { micros: 50.0, relative: 1.25 }],
        };
        let [.., added, share, corrected] = series.cells();
        assert_eq!(added, "5000 (5000 to 5000)");
        assert_eq!(share, "0.400 (0.400 to 0.400)");
        assert_eq!(corrected, "0.800 (0.800 to 0.800)");
    }
}
