//! `bench overlay`: exchanges on one core, bulk, or connections, from a task to one on another
//! host.
//!
//! Beside a Shoal network, by the task's own address and by its service's, stand the kernel's VXLAN
//! with a bridge on each host, which is what Docker's overlay networks are made of, and the two
//! hosts without any tasks. Shoal has hosts 1 and 2, the others 3 and 4.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use shoal_tests::lab::{Lab, switch};
use xtask::build;
use xtask::table::Table;

use super::exchange::{self, Exchange};
use super::lab::with_lab;
use super::measure;
use super::peers::EXCHANGE;
use super::report::median;
use super::server::{HOLDER, Server};

const PORT: u16 = 5201;
/// Where the responders listen.
const WEB: u16 = 80;
/// Fits into a task's packets with all headers: nothing is cut up.
const DATAGRAM: &str = "1400";

/// How long and how often.
#[derive(clap::Args)]
pub struct Args {
    /// Rounds; each measures every way once. By default 60 of exchanges, and 5 of the others.
    #[arg(long)]
    rounds: Option<u32>,
    /// Seconds per measurement.
    #[arg(long, default_value_t = 2)]
    seconds: u32,
    /// Measure this `shoal` instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// What to measure.
    #[arg(long, value_enum, default_value_t = Kind::Exchanges)]
    kind: Kind,
    /// The same as `--kind connections`.
    #[arg(long, hide = true)]
    connections: bool,
}

impl Args {
    fn kind(&self) -> Kind {
        if self.connections { Kind::Connections } else { self.kind }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// One client and one server on one core, which noise hardly changes.
    Exchanges,
    /// As much data as goes through.
    Bulk,
    /// As many connections as it takes.
    Connections,
}

/// What is measured on each way, in the order of the table.
const FIGURES: [&str; 9] = [
    "TCP, Mbit/s",
    "UDP, Mbit/s",
    "new connections/s",
    "answer p50, us",
    "answer p99, us",
    "kept/s",
    "new/s",
    "1 MB up/s",
    "1 MB down/s",
];

/// From where to where.
struct Way {
    name: &'static str,
    from: PathBuf,
    /// Addresses of the `iperf3` server, the responder, and the server of exchanges.
    to: [IpAddr; 3],
    /// What it reached, by figure and round.
    figures: [Vec<f64>; FIGURES.len()],
}

impl Way {
    fn new(name: &'static str, from: PathBuf, to: [IpAddr; 3]) -> Self {
        Self { name, from, to, figures: Default::default() }
    }

    fn measure(&mut self, args: &Args) -> Result<()> {
        let [bulk, web, small] = self.to;
        let (bulk, web) = (SocketAddr::new(bulk, PORT), SocketAddr::new(web, WEB));
        let [tcp, udp, connections, p50, p99, exchanges @ ..] = &mut self.figures;
        let kind = args.kind();
        if kind == Kind::Exchanges {
            for (exchange, figures) in Exchange::BASIC.into_iter().zip(exchanges) {
                let server = SocketAddr::new(small, EXCHANGE);
                figures.push(1e6 / exchange::time(&self.from, server, exchange)?);
            }
            return Ok(());
        }
        if kind == Kind::Bulk {
            let datagrams = ["--udp", "--bitrate", "0", "--length", DATAGRAM];
            tcp.push(measure::bulk(&self.from, bulk, args.seconds, &[])?);
            udp.push(measure::bulk(&self.from, bulk, args.seconds, &datagrams)?);
            return Ok(());
        }
        let load = measure::Load { seconds: args.seconds, connections: 32 };
        connections.push(measure::wrk(&self.from, web, &load, true)?);
        let times = measure::latency(&self.from, web, measure::SAMPLES)?.answer;
        p50.push(measure::percentile(&times, 50));
        p99.push(measure::percentile(&times, 99));
        Ok(())
    }
}

/// Measures all ways in turn and prints what each reaches of the kernel's VXLAN.
pub fn run(args: &Args) -> Result<ExitCode> {
    let shoal = match &args.binary {
        Some(binary) => binary.canonicalize().context("no such binary")?,
        None => build::shoal(true)?,
    };
    with_lab(4, shoal, |lab| {
        let (mut ways, _servers) = ways(&lab)?;
        let usual = if args.kind() == Kind::Exchanges { 60 } else { 5 };
        let rounds = args.rounds.unwrap_or(usual);
        for round in 1..=rounds {
            eprintln!("bench: round {round} of {rounds}");
            for way in &mut ways {
                way.measure(args).with_context(|| format!("{} failed", way.name))?;
            }
        }
        lab.check_checksums()?;
        print!("{}", table(&ways));
        Ok(ExitCode::SUCCESS)
    })
}

/// The kernel's VXLAN comes first: the others are compared with it.
fn ways(lab: &Lab) -> Result<(Vec<Way>, Vec<Server>)> {
    for host in lab.nodes() {
        // As on a NIC; a veth has it off at first.
        lab.inside(&host, || switch::offloads("eth0", &[("gro", true)]))??;
    }
    let [(left, _), (right, address)] = lab.add_bridged_tasks(["n3", "n4"])?;
    let serve = |host: &str| {
        let mut iperf = Command::new("iperf3");
        iperf.args(["--server", "--port", &PORT.to_string()]);
        let mut responder = Command::new(lab.binary());
        responder.args(["responder", "--port", &WEB.to_string()]);
        responder.env("SHOAL_TASK_NAME", "plain.1").env("SHOAL_NODE_NAME", host);
        let netns = lab.netns(host);
        let servers = [iperf, responder].map(|mut it| Server::spawn(lab, &netns, &mut it));
        servers.into_iter().chain([Server::of_exchanges(lab, &netns)])
    };
    let mut servers = serve(right).chain(serve("n4")).collect::<Result<Vec<_>>>()?;

    lab.form_with(2, 0)?;
    lab.shoal("n1", &["network", "create", "back"])?;
    let service = |name: &str, host: &str, argv: &[&str]| {
        let on = format!("node.hostname=={host}");
        let create = ["service", "create", "--name", name, "--network", "back"];
        let more = ["--update-monitor", "0s", "--constraint", &on];
        lab.shoal("n1", &[&create, &more[..], argv].concat())
    };
    let (image, binary) = lab.image()?;
    service("sink", "n2", &["rootfs:/", "/usr/bin/iperf3", "--server", "--port", "5201"])?;
    service("web", "n2", &[&image, &binary, "responder", "--port", "80"])?;
    service("small", "n2", &HOLDER)?;
    // Each way has its own: by both addresses of a task, a client's connections are the same to the
    // task, which refuses one at first that it has just closed.
    service("source", "n1", &[&["--replicas", "2"][..], &HOLDER].concat())?;
    let tasks = lab.tasks();
    let task = |name: &str| {
        let found = tasks.iter().find(|task| task.name == name);
        found.with_context(|| format!("{name} is not there"))
    };
    let (direct, by_service) = (task("source.1")?, task("source.2")?);
    servers.push(Server::of_exchanges(lab, &task("small.1")?.netns())?);
    let address_of = |name: &str| -> Result<IpAddr> {
        let text = lab.run_in(direct, &["getent", "ahostsv4", name])?;
        text.split_whitespace().next().unwrap_or_default().parse().context("getent gave no address")
    };
    let tasks = [address_of("tasks.sink")?, address_of("tasks.web")?, address_of("tasks.small")?];
    let services = [address_of("sink")?, address_of("web")?, address_of("small")?];
    let ways = vec![
        Way::new("kernel VXLAN and bridges", lab.netns(left), [address.into(); 3]),
        Way::new("host to host", lab.netns("n3"), [lab.addr("n4").into(); 3]),
        Way::new("Shoal, the task's address", direct.netns(), tasks),
        Way::new("Shoal, the service's address", by_service.netns(), services),
    ];
    Ok((ways, servers))
}

fn table(ways: &[Way]) -> String {
    let measured = (0..FIGURES.len()).filter(|at| !ways[0].figures[*at].is_empty());
    let measured: Vec<usize> = measured.collect();
    let head = measured.iter().map(|at| FIGURES[*at]);
    let mut table = Table::new(&std::iter::once("").chain(head).collect::<Vec<_>>());
    for way in ways {
        let cell = |at: &usize| {
            let own = median(way.figures[*at].clone()).unwrap_or_default();
            format!("{own:.0} ({:.2})", ratio(way, &ways[0], *at))
        };
        let cells = measured.iter().map(cell);
        table.row(std::iter::once(way.name.to_owned()).chain(cells).collect());
    }
    let mut text =
        format!("\nMedians; in brackets the ratio to the kernel's VXLAN\n\n{}", table.render());
    if let [.., task, service] = ways {
        let ratio = |at: &usize| format!("{} {:.3}", FIGURES[*at], ratio(service, task, *at));
        let ratios: Vec<String> = measured.iter().map(ratio).collect();
        text += &format!("\nThe service's address to the task's: {}\n", ratios.join("; "));
    }
    text
}

/// The median of the rounds' ratios of one way to another.
fn ratio(own: &Way, other: &Way, figure: usize) -> f64 {
    let rounds = own.figures[figure].iter().zip(&other.figures[figure]);
    median(rounds.map(|(own, other)| own / other).collect()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_way_is_compared_with_the_first_round_by_round() {
        let way = |name, tcp: [f64; 3]| {
            let mut way = Way::new(name, PathBuf::new(), [[10, 0, 0, 1].into(); 3]);
            (way.figures[0], way.figures[1]) = (tcp.to_vec(), vec![10.0]);
            way
        };
        let text =
            table(&[way("kernel", [100.0, 200.0, 50.0]), way("shoal", [150.0, 200.0, 100.0])]);
        assert!(text.contains("kernel   100 (1.00)    10 (1.00)"), "{text}");
        assert!(text.contains("shoal    150 (1.50)    10 (1.00)"), "{text}");
        assert!(text.contains("to the task's: TCP, Mbit/s 1.500; UDP, Mbit/s 1.000"), "{text}");
    }
}
