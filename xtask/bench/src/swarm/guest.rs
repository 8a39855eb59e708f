//! What `bench swarm` runs in its guest: a lab with two hosts each for Shoal, routing and Swarm.
//!
//! The daemons keep running. The 10th percentile leaves out their periodic work, and the lowest of
//! the rounds leaves out their bursts. The lab is not removed: it ends with the guest.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use shoal_tests::lab::engine::{IMAGE, STOCK};
use shoal_tests::lab::plain::{TASK, TASK_ADDR};
use shoal_tests::lab::wait::poll;
use shoal_tests::lab::{CLIENT, CLIENT_ADDR, Lab};

use crate::bypass;
use crate::exchange::{self, Exchange};
use crate::nics::{Model, Nics};
use crate::peers::{self, EXCHANGE, Ports};
use crate::server::{self, HOLDER, Server};

/// Begins the line with the results.
pub const REPORT: &str = "report: ";
pub const MODELS: [Model; 2] = [Model::Lab, Model::Cloud];
/// The row of Shoal with its defaults.
pub const SHOAL: &str = "shoal";

// The ingress host and the task's host.
const NODES: [&str; 2] = ["n1", "n2"];
const ROUTERS: [&str; 2] = ["n3", "n4"];
const ENGINES: [&str; 2] = ["n5", "n6"];

/// Until a task runs, on the guest's clock. Pauses are free there, and tries are not.
const TIMEOUT: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_secs(2);

/// Measures every way, and prints the report.
pub fn run(rounds: u32) -> Result<()> {
    let own = std::env::current_exe()?;
    ensure!(own.starts_with("/usr/local/bin"), "this runs only in the guest of `bench swarm`");
    eprintln!("bench: creating the hosts");
    let lab = &Lab::new(Path::new("/var"), "bench", 6)?.with_binary(own.with_file_name("shoal"));
    lab.up()?;
    lab.make_switch_lean(&[])?;
    lab.add_plain_task(ROUTERS[0], ROUTERS[1])?;
    let mut bench = Bench { lab, rounds, rows: Vec::new() };

    // First, because what Docker enables in the kernel costs every way some instructions.
    eprintln!("bench: starting Docker Swarm");
    let container = swarm_task(lab)?;
    let routed = Ports::DIRECT.at(TASK_ADDR).exchange;
    bench.measure("routing", ROUTERS, &lab.netns(TASK), routed)?;
    peers::add_nftables(lab, ROUTERS[0])?;
    let translated = Ports::NFTABLES.at(lab.addr(ROUTERS[0])).exchange;
    bench.measure("nftables", ROUTERS, &lab.netns(TASK), translated)?;
    bench.measure("docker swarm", ENGINES, &container, (lab.addr(ENGINES[0]), EXCHANGE).into())?;

    eprintln!("bench: starting Shoal");
    bench.shoal().inspect_err(|_| eprintln!("{}", NODES.map(|it| lab.log_tail(it)).join("\n")))?;
    lab.check_checksums()?;
    let report = json!({
        "linux": fs::read_to_string("/proc/sys/kernel/osrelease")?.trim(),
        "docker": docker(lab, ENGINES[0], "version --format {{.Server.Version}}")?,
        "rows": bench.rows,
    });
    println!("{REPORT}{report}");
    Ok(())
}

struct Bench<'a> {
    lab: &'a Lab,
    rounds: u32,
    rows: Vec<Value>,
}

impl Bench<'_> {
    /// One cluster serves all of Shoal's rows, because loading the programs takes long here.
    fn shoal(&mut self) -> Result<()> {
        let lab = self.lab;
        lab.form_with(1, 1)?;
        bypass::wait_until_open(lab, NODES)?;
        self.service(SHOAL, 8001, bypass::SENT)?;
        bypass::turn_off(lab, NODES)?;
        self.service("shoal, bypass off", 8002, bypass::SENT)?;
        lab.shoal(NODES[0], &["update", "--encrypt", "all"])?;
        self.service("shoal, kernel wireguard", 8003, "wireguard_sent")
    }

    /// Measures a new service, and prints the counter that shows which path its packets took.
    fn service(&mut self, way: &str, port: u16, counter: &str) -> Result<()> {
        let (lab, [ingress, backend]) = (self.lab, NODES);
        let create = format!(
            "service create --detach --name s{port} --constraint node.hostname=={backend} \
             --publish {port}:{EXCHANGE}"
        );
        lab.shoal(ingress, &create.split_whitespace().chain(HOLDER).collect::<Vec<_>>())?;
        let name = format!("s{port}.1");
        let task = poll(&name, TIMEOUT, PAUSE, || {
            lab.tasks().into_iter().find(|task| task.name == name).context("it is not there")
        })?;
        let before = bypass::counted(lab, NODES, counter)?;
        self.measure(way, NODES, &task.netns(), (lab.addr(ingress), port).into())?;
        eprintln!("bench: {way}: {counter} {}", bypass::counted(lab, NODES, counter)? - before);
        Ok(())
    }

    /// Adds a row for each model, with a server in the network namespace `task`.
    fn measure(
        &mut self,
        way: &str,
        hosts: [&'static str; 2],
        task: &Path,
        target: SocketAddr,
    ) -> Result<()> {
        let lab = self.lab;
        let _server = Server::of_exchanges(lab, task)?;
        let mut nics = Nics::default();
        nics.add_hosts(lab, hosts, if hosts == ROUTERS { &[CLIENT_ADDR, TASK_ADDR] } else { &[] });
        for model in MODELS {
            nics.set(lab, model)?;
            server::wait_until_listens(lab, target)?;
            // The daemons react to the model's new interfaces.
            std::thread::sleep(Duration::from_secs(1));
            let mut counts = BTreeMap::new();
            for exchange in (0..self.rounds).flat_map(|_| Exchange::ALL) {
                let micros = exchange::time(&lab.netns(CLIENT), target, exchange);
                let micros = micros.with_context(|| format!("{way}, {}", exchange.name()))?;
                let lowest = counts.entry(exchange.name()).or_insert(f64::INFINITY);
                *lowest = lowest.min((micros * 1e3).round());
            }
            let row = json!({ "way": way, "nics": model.name(), "instructions": counts });
            eprintln!("bench: {row}");
            nics.print_counters(lab)?;
            self.rows.push(row);
        }
        nics.set(lab, Model::Lab)
    }
}

/// Forms a swarm with one published task, and gives that task's network namespace.
fn swarm_task(lab: &Lab) -> Result<PathBuf> {
    let [manager, worker] = ENGINES;
    // Swarm's ingress namespace inherits this from the first namespace, where a dockerd sets it.
    fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
    ENGINES.into_iter().try_for_each(|host| lab.start_engine(host, &STOCK))?;
    lab.sh(worker, "tar -C /bin -cf /var/image.tar busybox")?;
    docker(lab, worker, &format!("import /var/image.tar {IMAGE}"))?;
    let address = lab.addr(manager);
    docker(lab, manager, &format!("swarm init --advertise-addr {address}"))?;
    let token = docker(lab, manager, "swarm join-token --quiet worker")?;
    docker(lab, worker, &format!("swarm join --token {token} {address}"))?;
    let create = format!(
        "service create --detach --no-resolve-image --name held --publish {EXCHANGE}:{EXCHANGE} \
         --constraint node.hostname=={worker} {IMAGE} /busybox sleep 86400"
    );
    docker(lab, manager, &create)?;
    let pid = poll("Swarm's task", TIMEOUT, PAUSE, || {
        let id = docker(lab, worker, "ps --quiet")?;
        ensure!(!id.is_empty(), "{}", docker(lab, manager, "service ps --no-trunc held")?);
        docker(lab, worker, &format!("inspect --format {{{{.State.Pid}}}} {id}"))
    })?;
    Ok(format!("/proc/{pid}/ns/net").into())
}

fn docker(lab: &Lab, host: &str, line: &str) -> Result<String> {
    Ok(lab.docker(host, &line.split_whitespace().collect::<Vec<_>>())?.trim().to_owned())
}
