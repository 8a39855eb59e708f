//! `cargo xtask lab`: the lab library from the command line.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Subcommand;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use shoal_tests::lab::faults::Traffic;
use shoal_tests::lab::underlay::Underlay;
use shoal_tests::lab::{DEFAULT_PREFIX, Lab, command_line, registry};
use shoal_tests::machines;

use crate::shell::{need_root, root, target};
use crate::table::Table;
use crate::{build, setup};

/// Hosts on one switch.
#[derive(clap::Args)]
pub struct Args {
    /// Which lab, where several are up.
    #[arg(long, global = true, default_value = DEFAULT_PREFIX)]
    prefix: String,
    #[command(subcommand)]
    verb: Verb,
    /// Run this `shoal` instead of building one.
    #[arg(long, global = true, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// With `up`: give the nodes no firewall.
    #[arg(long, global = true)]
    no_firewall: bool,
}

#[derive(Subcommand)]
enum Verb {
    /// Make the hosts, start their daemons and form one cluster, joined by tokens.
    Up {
        /// How many hosts run a daemon.
        #[arg(long, default_value_t = 3)]
        nodes: usize,
        /// How many of them are managers, the others are workers [default: all of up to 3 hosts, 3
        /// of up to 6, 5 of more].
        #[arg(long, conflicts_with = "bare")]
        managers: Option<usize>,
        /// Make only the hosts and their links: no daemon, docker0, secondary address or firewall.
        #[arg(long)]
        bare: bool,
        /// The network between the nodes; docs/testing.md describes each.
        #[arg(long, default_value = "lan", value_parser = underlays())]
        underlay: Underlay,
    },
    /// Show hosts, links, daemons, nodes and faults.
    Status,
    /// Run a command on a host; `shoal` and its socket are on its path.
    Exec {
        /// `n1`, `n2`, … or `client`.
        host: String,
        /// The command and its arguments.
        #[arg(last = true, required = true)]
        command: Vec<String>,
    },
    /// Take a host's link away.
    Cut {
        /// `n1`, `n2`, … or `client`.
        host: String,
    },
    /// Bring a host's link back.
    Heal {
        /// `n1`, `n2`, … or `client`.
        host: String,
    },
    /// Drop what one host sends to another, and not what comes back.
    Block {
        /// The sender: `n1`, `n2`, … or `client`.
        from: String,
        /// The receiver.
        to: String,
        /// Only the tunnels between nodes.
        #[arg(long, conflicts_with = "control")]
        data_path: bool,
        /// Only connections with managers.
        #[arg(long)]
        control: bool,
    },
    /// End every block from one host to another.
    Unblock {
        /// The sender.
        from: String,
        /// The receiver.
        to: String,
    },
    /// Add latency between each two of these nodes, until Ctrl-C.
    Delay {
        /// The round-trip time in milliseconds.
        #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=10_000))]
        rtt: u64,
        /// `n1`, `n2`, …
        #[arg(num_args = 2.., required = true)]
        nodes: Vec<String>,
    },
    /// Kill a host's daemon; its tasks live on.
    Kill {
        /// Kill the whole host instead: its link, processes, BPF maps and interfaces go.
        #[arg(long)]
        host: bool,
        /// `n1`, `n2`, …
        #[arg(value_name = "HOST")]
        name: String,
    },
    /// Start a host's daemon again.
    Start {
        /// `n1`, `n2`, …
        host: String,
    },
    /// Kill a host, then bring up its link and start its daemon. Its disk and its own network
    /// configuration are kept; all that Shoal put into the kernel is lost.
    Reboot {
        /// `n1`, `n2`, …
        host: String,
    },
    /// Open a port in the firewalls of all nodes, for TCP and UDP.
    Open {
        /// The port of a host's own server, or of a task on the host network.
        #[arg(value_parser = clap::value_parser!(u16).range(1..))]
        port: u16,
    },
    /// Take the lab away, and those that crashed runs left behind.
    Down {
        /// Only those that crashed runs left behind.
        #[arg(long)]
        orphans: bool,
    },
}

/// Runs one verb.
pub fn run(args: Args) -> Result<ExitCode> {
    let given =
        args.binary.map(|binary| binary.canonicalize().context("no such binary")).transpose()?;
    let built = || target().join("debug/shoal");
    let open = || {
        need_root("a lab")?;
        let binary = given.clone().unwrap_or_else(built);
        Lab::open(&root(), &args.prefix).map(|lab| lab.with_binary(binary))
    };
    match args.verb {
        Verb::Up { nodes, bare: true, underlay, .. } => bare(&args.prefix, nodes, underlay)?,
        Verb::Up { nodes, managers, bare: false, underlay } => {
            let managers = managers.unwrap_or_else(|| managers_of(nodes));
            up(&args.prefix, (nodes, managers), underlay, given, !args.no_firewall)?;
        }
        Verb::Status => print!("{}", status(&open()?)),
        Verb::Exec { host, command } => return exec(&open()?, &host, &command),
        Verb::Cut { host } => open()?.cut(&host)?,
        Verb::Heal { host } => open()?.heal(&host)?,
        Verb::Block { from, to, data_path, control } => {
            let traffic = match (data_path, control) {
                (true, _) => Traffic::DataPath,
                (_, true) => Traffic::Control,
                _ => Traffic::All,
            };
            open()?.block(&from, &to, traffic)?;
        }
        Verb::Unblock { from, to } => open()?.unblock(&from, &to)?,
        Verb::Delay { rtt, nodes } => delay(&open()?, &nodes, Duration::from_millis(rtt))?,
        Verb::Kill { host: true, name } => open()?.kill_host(&name)?,
        Verb::Kill { host: false, name } => open()?.kill(&name)?,
        Verb::Start { host } => open()?.start(&host)?,
        Verb::Reboot { host } => {
            let lab = open()?;
            lab.kill_host(&host)?;
            lab.boot(&host)?;
        }
        Verb::Open { port } => {
            let lab = open()?;
            if lab.sh("n1", "nft list table inet firewall").is_err() {
                eprintln!("lab: the nodes have no firewall, so every port is open already");
            }
            lab.open_port(port)?;
        }
        Verb::Down { orphans: true } => down_orphans()?,
        Verb::Down { orphans: false } => {
            Lab::new(&root(), &args.prefix, 1)?.down()?;
            down_orphans()?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Takes away the labs and machines of this workspace whose owner is gone; the user's own stay.
pub fn down_orphans() -> Result<()> {
    for lab in registry::orphans(&root())? {
        eprintln!("lab: taking away {}, left behind by a run that ended early", lab.prefix());
        lab.down()?;
    }
    machines::sweep()
}

/// How many managers a lab has unless told otherwise: an odd number, since one more would bear no
/// more losses, and few, since each of them stores every write.
fn managers_of(nodes: usize) -> usize {
    match nodes {
        0..=3 => nodes,
        4..=6 => 3,
        _ => 5,
    }
}

fn underlays() -> impl TypedValueParser<Value = Underlay> {
    PossibleValuesParser::new(Underlay::ALL.map(Underlay::name)).try_map(|name| name.parse())
}

fn delay(lab: &Lab, nodes: &[String], round_trip: Duration) -> Result<()> {
    let _latency = lab.delay(&nodes.iter().map(String::as_str).collect::<Vec<_>>(), round_trip)?;
    eprintln!("lab: {round_trip:?} of round trip between {}; Ctrl-C ends it", nodes.join(", "));
    loop {
        std::thread::park();
    }
}

fn bare(prefix: &str, nodes: usize, underlay: Underlay) -> Result<()> {
    need_root("a lab")?;
    setup::for_underlay(underlay)?;
    let mut lab = Lab::new(&root(), prefix, nodes)?;
    lab.up()?;
    lab.use_underlay(underlay).map_err(|error| stays_up(prefix, &error))?;
    print!("{}", status(&lab));
    Ok(())
}

fn up(
    prefix: &str,
    (nodes, managers): (usize, usize),
    underlay: Underlay,
    binary: Option<PathBuf>,
    has_firewalls: bool,
) -> Result<()> {
    need_root("a lab")?;
    // Said before anything is built or made.
    let lab = Lab::new(&root(), prefix, nodes)?;
    ensure!(
        (1..=nodes).contains(&managers),
        "{managers} of {nodes} hosts cannot be managers: give --managers from 1 to {nodes}"
    );
    setup::for_underlay(underlay)?;
    let binary = binary.map_or_else(|| build::shoal(false), Ok)?;
    let mut lab = lab.with_binary(binary);
    lab.up()?;
    eprintln!("lab: the hosts stay up until `{}`", command_line(prefix, "down"));
    let formed = if has_firewalls { lab.add_firewalls() } else { Ok(()) };
    let formed =
        formed.and_then(|()| lab.add_extra_addresses()).and_then(|()| lab.use_underlay(underlay));
    let formed = formed.and_then(|()| lab.form_with(managers, nodes - managers));
    formed.map_err(|error| stays_up(prefix, &error))?;
    print!("{}", status(&lab));
    Ok(())
}

fn stays_up(prefix: &str, error: &anyhow::Error) -> anyhow::Error {
    let down = command_line(prefix, "down");
    anyhow::anyhow!("{error:#}\nThe hosts stay up: `{down}` removes them.")
}

fn status(lab: &Lab) -> String {
    let mut nodes = Vec::new();
    for host in lab.nodes() {
        if lab.daemon_pid(&host).is_some()
            && let Ok(listed) = lab.shoal_json(&host, &["node", "ls", "--format", "json"])
        {
            nodes = listed;
            break;
        }
    }
    let mut table =
        Table::new(&["HOST", "ADDRESSES", "LINK", "DAEMON", "NODE", "MANAGER", "TASKS"]);
    let tasks = lab.tasks();
    for host in lab.hosts() {
        let addresses = match lab.cluster_addr(&host) {
            own if own == lab.addr(&host) => format!("{own} {}", lab.addr6(&host)),
            other => other.to_string(),
        };
        let link = match lab.is_linked(&host) {
            Ok(true) => "up",
            Ok(false) => "cut",
            Err(_) => "gone",
        };
        let daemon = lab.daemon_pid(&host).map_or_else(|| "-".to_owned(), |pid| pid.to_string());
        let node = nodes.iter().find(|node| node["Hostname"] == host.as_str());
        let field = |name: &str| {
            let value = node.and_then(|node| node[name].as_str()).unwrap_or_default();
            if value.is_empty() { "-".to_owned() } else { value.to_owned() }
        };
        let own: Vec<&str> =
            tasks.iter().filter(|task| task.host == host).map(|task| &*task.name).collect();
        table.row(vec![
            host.clone(),
            addresses,
            link.to_owned(),
            daemon,
            field("Status"),
            field("ManagerStatus"),
            if own.is_empty() { "-".to_owned() } else { own.join(" ") },
        ]);
    }
    let faults = lab.faults().unwrap_or_default();
    faults.iter().fold(table.render(), |text, fault| format!("{text}fault: {fault}\n"))
}

fn exec(lab: &Lab, host: &str, command: &[String]) -> Result<ExitCode> {
    lab.check_host(host)?;
    let (program, args) = command.split_first().context("a command is missing")?;
    let mut child = lab.command(host, program);
    child.args(args);
    let status = lab.inside(host, || child.status())?;
    let status = status.with_context(|| format!("cannot run {program} on {host}"))?;
    ensure!(status.code().is_some(), "{program}: {status}");
    Ok(ExitCode::from(u8::try_from(status.code().unwrap_or(1)).unwrap_or(1)))
}

#[cfg(test)]
mod tests {
    use super::managers_of;

    #[test]
    fn a_lab_of_many_hosts_has_few_managers() {
        let managers = [1, 2, 3, 4, 5, 6, 7, 64].map(managers_of);
        assert_eq!(managers, [1, 2, 3, 3, 3, 3, 5, 5]);
    }
}
