//! `cargo xtask vm`: virtual machines from the command line, with the verbs of `lab`.

use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::Subcommand;
use shoal_tests::debian;
use shoal_tests::machines::{CARDS, CLIENT, CLIENT_ADDR, Machines};

use crate::shell::need_root;
use crate::table::Table;
use crate::{dist, setup};

/// Debian's own kernel, systemd and NICs, emulated by QEMU.
#[derive(clap::Args)]
pub struct Args {
    /// Which machines, where several groups are up.
    #[arg(long, global = true, default_value = "vm")]
    name: String,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Make and boot machines, with Shoal's package installed and its daemon started.
    Up {
        /// How many.
        #[arg(long, default_value_t = 3)]
        nodes: usize,
        /// Their NICs, one after the other, by QEMU's names [default: e1000e, igb,
        /// virtio-net-pci].
        #[arg(long, value_name = "CARD")]
        card: Vec<String>,
    },
    /// Show the machines.
    Status,
    /// Run a line of shell on a machine, or on the client.
    Exec {
        /// `n1`, `n2`, … or `client`.
        host: String,
        /// The line.
        #[arg(last = true, required = true)]
        command: Vec<String>,
    },
    /// Pull a machine's cable.
    Cut {
        /// `n1`, `n2`, …
        host: String,
    },
    /// Put it back.
    Heal {
        /// `n1`, `n2`, …
        host: String,
    },
    /// Take a machine's power away.
    Kill {
        /// `n1`, `n2`, …
        host: String,
    },
    /// Boot it again.
    Start {
        /// `n1`, `n2`, …
        host: String,
    },
    /// Take the machines away.
    Down,
}

/// Runs one verb.
pub fn run(args: Args) -> Result<ExitCode> {
    let machines = Machines::named(&args.name);
    match args.verb {
        Verb::Up { nodes, card } => up(&machines, nodes, &card)?,
        Verb::Status => print!("{}", status(&machines)),
        Verb::Exec { host, command } => {
            let (status, said) = machines.try_run(&host, &command.join(" "))?;
            println!("{said}");
            return Ok(ExitCode::from(u8::try_from(status).unwrap_or(1)));
        }
        Verb::Cut { host } => machines.cut(&host)?,
        Verb::Heal { host } => machines.heal(&host)?,
        Verb::Kill { host } => machines.kill(&host)?,
        Verb::Start { host } => {
            machines.start(&host)?;
            machines.wait(&host)?;
        }
        Verb::Down => machines.down()?,
    }
    Ok(ExitCode::SUCCESS)
}

fn up(machines: &Machines, nodes: usize, cards: &[String]) -> Result<()> {
    need_root("virtual machines")?;
    ensure!(
        (1..=9).contains(&nodes),
        "{nodes} machines are not to be had: give --nodes from 1 to 9"
    );
    setup::for_machines()?;
    dist::for_test(true)?;
    let cards: Vec<&str> = cards.iter().map(String::as_str).collect();
    let cards = if cards.is_empty() { &CARDS[..] } else { &cards };
    machines.up(nodes, cards, &debian::package()?)?;
    for name in machines.names() {
        machines.provision(&name)?;
    }
    print!("{}", status(machines));
    Ok(())
}

fn status(machines: &Machines) -> String {
    let mut table = Table::new(&["HOST", "ADDRESS", "PROCESS"]);
    for name in machines.names() {
        let pid = machines.pid(&name).map_or_else(|| "-".to_owned(), |pid| pid.to_string());
        table.row(vec![name.clone(), Machines::addr(&name), pid]);
    }
    table.row(vec![CLIENT.to_owned(), CLIENT_ADDR.to_owned(), "-".to_owned()]);
    table.render()
}
