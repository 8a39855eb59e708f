//! A Shoal cluster of two nodes beside a stock Docker Swarm, and the cost of a line of shell.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context as _, Result};
use shoal_tests::images::Registry;
use shoal_tests::lab::engine::{IMAGE, STOCK};
use shoal_tests::lab::{CLIENT, Lab, checked};

use super::cases::PRELUDE;

/// Shoal's manager and worker, and the host of the stock Swarm.
pub const HOSTS: [&str; 3] = ["n1", "n2", "n3"];

/// Who is asked, and with which command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Shoal,
    DockerOnShoal,
    Stock,
    /// Plain tools, on the host of the stock Swarm.
    Plain,
}

/// What one run of a line has taken.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// Of all processes of the side's hosts: client, daemons and tasks.
    pub cpu_ms: f64,
    pub wall_ms: f64,
}

pub struct Rig {
    pub lab: Lab,
    registry: Registry,
    /// 1 for the usual sizes.
    pub scale: u32,
}

impl Side {
    fn hosts(self) -> &'static [&'static str] {
        match self {
            Self::Shoal | Self::DockerOnShoal => &HOSTS[..2],
            Self::Stock | Self::Plain => &HOSTS[2..],
        }
    }
}

impl Rig {
    pub fn new(mut lab: Lab) -> Result<Self> {
        let [manager, worker, stock] = HOSTS;
        let addr = SocketAddr::new(lab.addr(CLIENT).into(), 5000);
        let registry = lab.inside(CLIENT, || Registry::start_at(addr, false))??;
        lab.set("SHOAL_INSECURE_REGISTRIES", &addr.to_string());
        lab.form_among(&[manager.to_owned(), worker.to_owned()], 1)?;
        let insecure = format!("--insecure-registry={addr}");
        lab.start_engine(stock, &[&STOCK[..], &[&insecure]].concat())?;
        lab.import_image(stock)?;
        let archive = lab.dir().join("image.saved").display().to_string();
        lab.docker(stock, &["save", "--output", &archive, IMAGE])?;
        lab.shoal(manager, &["image", "load", "--all-nodes", "--input", &archive])?;
        lab.docker(stock, &["swarm", "init", "--advertise-addr", &lab.addr(stock).to_string()])?;
        Ok(Self { lab, registry, scale: 1 })
    }

    /// The directory in which the lines run.
    pub fn inputs(&self) -> PathBuf {
        self.lab.dir().join("inputs")
    }

    /// Empties that directory.
    pub fn clear_inputs(&self) -> Result<()> {
        if self.inputs().exists() {
            fs::remove_dir_all(self.inputs())?;
        }
        Ok(fs::create_dir(self.inputs())?)
    }

    /// Runs a line, which ends at its first error, and returns its output.
    ///
    /// * `task` - the value of `$TASK`.
    pub fn run(&self, side: Side, task: &str, line: &str) -> Result<String> {
        self.shell(side, task, &format!("set -eo pipefail\n{line}"), Stdio::piped())
    }

    /// Runs each command of a line, whether or not the one before it fails.
    pub fn attempt(&self, side: Side, task: &str, line: &str) -> Result<()> {
        self.shell(side, task, &format!("{line}\nsync -f ."), Stdio::null()).map(drop)
    }

    /// Runs a line, and discards its output.
    pub fn measure(&self, side: Side, task: &str, line: &str) -> Result<Cost> {
        let (cpu_ms, began) = (self.cpu_ms(side)?, Instant::now());
        self.shell(side, task, &format!("set -eo pipefail\n{line}"), Stdio::null())?;
        let wall_ms = began.elapsed().as_secs_f64() * 1e3;
        Ok(Cost { cpu_ms: self.cpu_ms(side)? - cpu_ms, wall_ms })
    }

    fn shell(&self, side: Side, task: &str, script: &str, output: Stdio) -> Result<String> {
        let (lab, host) = (&self.lab, side.hosts()[0]);
        let mut bash = lab.command(host, "bash");
        // The client is counted with its host.
        let procs = self.cgroup(host)?.join("daemon/cgroup.procs");
        bash.arg("-c").arg(format!("echo $$ >{}\n{PRELUDE}\n{script}", procs.display()));
        bash.env("N", self.scale.to_string()).env("IMAGE", IMAGE).env("TASK", task);
        bash.env("CLI", if side == Side::Shoal { "shoal" } else { "docker" });
        bash.env("ARCH", if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" });
        bash.env("REGISTRY", self.registry.addr.to_string()).env("WORKER", lab.socket(HOSTS[1]));
        if side == Side::Stock {
            bash.env("DOCKER_HOST", format!("unix://{}", lab.engine_socket(host).display()));
            // Unlike Shoal's default driver, Docker's takes no options unless it is named.
            bash.env("LOG_DRIVER", "--log-driver=json-file");
        }
        bash.current_dir(self.inputs()).stdin(Stdio::null()).stdout(output);
        checked(&format!("{script} ({side:?})"), &lab.output(host, &mut bash)?)
    }

    fn cpu_ms(&self, side: Side) -> Result<f64> {
        let of_host = |host: &&str| -> Result<f64> {
            let stat = fs::read_to_string(self.cgroup(host)?.join("cpu.stat"))?;
            let usage = stat.lines().find_map(|line| line.strip_prefix("usage_usec "));
            Ok(usage.context("cpu.stat has no usage")?.parse::<f64>()? / 1e3)
        };
        side.hosts().iter().map(of_host).sum()
    }

    fn cgroup(&self, host: &str) -> Result<PathBuf> {
        self.lab.cgroup(host).context("the benchmark needs cgroups of version 2")
    }
}
