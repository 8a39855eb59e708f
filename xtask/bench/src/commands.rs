//! `bench commands`: how long Docker's own command takes with Shoal and with a stock Docker Swarm,
//! beside a thousand services that are there already.
//!
//! Both have one node, on hosts of one lab, and are asked in turn. The command itself takes most of
//! the time of a small answer, with either.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use shoal_tests::lab::engine::{IMAGE, STOCK};
use shoal_tests::lab::{Lab, checked, wait_for};
use xtask::table::Table;
use xtask::{build, setup};

use super::lab::with_lab;
use super::report::median;

/// Shoal's host and the stock engine's.
const HOSTS: [&str; 2] = ["n1", "n2"];
/// Services of the stack that is timed.
const STACK: usize = 50;

/// How much and how often.
#[derive(clap::Args)]
pub struct Args {
    /// Services that are there already.
    #[arg(long, default_value_t = 1_000)]
    services: usize,
    /// Times that each command runs with each.
    #[arg(long, default_value_t = 9)]
    rounds: usize,
    /// Measure this `shoal` instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// Runs `docker` against a host's daemon or engine; gives what it said and the seconds it took.
fn docker(lab: &Lab, host: &str, args: &[&str]) -> Result<(String, f64)> {
    let socket = if host == HOSTS[0] { lab.api_socket(host) } else { lab.engine_socket(host) };
    let mut command = Command::new("docker");
    command.env("DOCKER_CONFIG", lab.dir().join("docker-config"));
    command.arg("--host").arg(format!("unix://{}", socket.display())).args(args);
    let started = Instant::now();
    let output = command.output()?;
    let seconds = started.elapsed().as_secs_f64();
    Ok((checked(&format!("docker {}", args.join(" ")), &output)?, seconds))
}

/// Waits until so many containers run on a host.
fn containers(lab: &Lab, host: &str, wanted: usize) -> Result<()> {
    wait_for(&format!("{wanted} containers on {host}"), Duration::from_secs(120), || {
        let running = docker(lab, host, &["ps", "--quiet"])?.0.lines().count();
        ensure!(running == wanted, "{running} run");
        Ok(())
    })
}

/// A stack of services that are alike.
fn stack(lab: &Lab, name: &str, services: usize, deploy: &str) -> Result<String> {
    let service = |number: usize| {
        format!(
            "  s{number}:\n    image: {IMAGE}\n    command: sleep 1d\n    stop_signal: SIGKILL\n    \
             deploy: {{{deploy}}}\n"
        )
    };
    let text: String = (0..services).map(service).collect();
    let path = lab.dir().join(format!("{name}.yml"));
    fs::write(&path, format!("version: '3.8'\nservices:\n{text}"))?;
    Ok(path.display().to_string())
}

/// Measures both and prints medians.
pub fn run(args: &Args) -> Result<ExitCode> {
    setup::for_test()?;
    let shoal = match &args.binary {
        Some(binary) => binary.canonicalize()?,
        None => build::shoal(true)?,
    };
    with_lab(HOSTS.len(), shoal, |lab| {
        lab.form_among(&[HOSTS[0].to_owned()], 1)?;
        lab.start_engine(HOSTS[1], &STOCK)?;
        lab.import_image(HOSTS[1])?;
        let archive = lab.dir().join("image.saved").display().to_string();
        lab.docker(HOSTS[1], &["save", "--output", &archive, IMAGE])?;
        lab.shoal(HOSTS[0], &["image", "load", "--input", &archive])?;
        let addr = lab.addr(HOSTS[1]).to_string();
        lab.docker(HOSTS[1], &["swarm", "init", "--advertise-addr", &addr])?;
        // Without addresses, of which a network has too few.
        let many = stack(&lab, "many", args.services, "replicas: 0, endpoint_mode: dnsrr")?;
        let few = stack(&lab, "few", STACK, "replicas: 1")?;
        // Its tasks take no CPU time from the command.
        let idle = stack(&lab, "idle", STACK, "replicas: 0")?;
        let deploy = ["stack", "deploy", "--resolve-image", "never", "--compose-file"];
        for host in HOSTS {
            docker(&lab, host, &[&deploy[..], &[&many, "many"]].concat())?;
        }
        let create = ["service", "create", "--detach", "--no-resolve-image", "--replicas", "0"];
        let mut times = [const { [const { Vec::new() }; 5] }; HOSTS.len()];
        for round in 0..args.rounds {
            eprintln!("bench: round {} of {}", round + 1, args.rounds);
            for (host, times) in HOSTS.into_iter().zip(&mut times) {
                times[0].push(docker(&lab, host, &["service", "ls"])?.1);
                let name = format!("one{round}");
                let create = [&create[..], &["--name", &name, IMAGE]].concat();
                times[1].push(docker(&lab, host, &create)?.1);
                times[2].push(docker(&lab, host, &[&deploy[..], &[&idle, "idle"]].concat())?.1);
                docker(&lab, host, &["stack", "rm", "idle"])?;
                let started = Instant::now();
                times[3].push(docker(&lab, host, &[&deploy[..], &[&few, "few"]].concat())?.1);
                containers(&lab, host, STACK)?;
                times[4].push(started.elapsed().as_secs_f64());
                docker(&lab, host, &["stack", "rm", "few"])?;
                containers(&lab, host, 0)?;
            }
        }
        let mut table = Table::new(&["command", "Shoal, s", "stock, s"]);
        let [ours, stock] = times;
        let commands = [
            "service ls",
            "service create",
            "stack deploy, 50 services without tasks",
            "stack deploy, 50 services with a task each",
            "the same, until all tasks run",
        ];
        for ((command, ours), stock) in commands.into_iter().zip(ours).zip(stock) {
            let shown = |times| format!("{:.2}", median(times).unwrap_or_default());
            table.row(vec![command.to_owned(), shown(ours), shown(stock)]);
        }
        println!("\nMedians, beside {} services\n\n{}", args.services, table.render());
        Ok(ExitCode::SUCCESS)
    })
}
