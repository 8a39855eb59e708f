//! The commands of Swarm mode, word for word, at stock Docker Engines and at Shoal: both say the
//! same.
//!
//! Two hosts of each have the same names for the commands, and what differs from run to run is
//! masked (`mask`). Where Shoal says something else on purpose, [`OTHERWISE`] has it, and
//! `docs/swarm.md` the reason.

use std::time::{Duration, Instant};

use shoal_tests::cluster::Cluster;
use shoal_tests::lab::engine::{IMAGE, STOCK};
use shoal_tests::needs_root;

use super::mask::mask;
use super::{DOCKER, image, load};

/// A line each, for a shell: what `docker` is told on the first host, or after `worker:` on the
/// second.
const COMMANDS: &str = include_str!("commands.txt");

/// What stock Docker says, and what Shoal says there.
const OTHERWISE: [(&str, &str); 5] = [
    // Raft's timing follows the latency until somebody sets it.
    ("Heartbeat Tick: 1", "Heartbeat Tick: 0"),
    ("Election Tick: 10", "Election Tick: 0"),
    // Nodes are missed sooner.
    ("Heartbeat Period: 5 seconds", "Heartbeat Period: 1 second"),
    // Names instead of ids.
    ("network ID is in use by service ID", "network back is in use by service web"),
    // Users' templates look there, whoever made the service.
    ("\"Resources\":{}", "\"Resources\":{\"Limits\":{},\"Reservations\":{}}"),
];

/// Words of commands that only read: what they show may need a moment.
const READS: [&str; 8] = ["ls", "ps", "inspect", "logs", "info", "events", "services", "ca"];
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a line may take, as `timeout` reads it. Its exit code then tells which side hung.
const LONGEST: &str = "90s";

/// One of the two clusters.
struct Side<'a> {
    cluster: &'a Cluster,
    hosts: [&'a str; 2],
    is_stock: bool,
}

impl Side<'_> {
    fn socket(&self, host: &str) -> String {
        let lab = &self.cluster.lab;
        let path = if self.is_stock { lab.engine_socket(host) } else { lab.api_socket(host) };
        format!("unix://{}", path.display())
    }

    /// What a line says, masked. As its user would, it asks again where the managers wrote between
    /// its read and its write.
    fn say(&self, line: &str) -> String {
        let mut tries = (0..3).map(|_| self.say_once(line));
        let said = tries.find(|said| !said.contains("update out of sequence"));
        said.unwrap_or_else(|| self.say_once(line))
    }

    fn say_once(&self, line: &str) -> String {
        let lab = &self.cluster.lab;
        let (host, line) = match line.strip_prefix("worker: ") {
            Some(line) => (self.hosts[1], line),
            None => (self.hosts[0], line),
        };
        let path = std::env::var("PATH").unwrap_or_default();
        let directory = DOCKER.trim_end_matches("/docker");
        let mut shell = lab.command(host, "timeout");
        shell.env("PATH", format!("{directory}:{path}")).env("DOCKER_HOST", self.socket(host));
        shell.env("FIRST", self.socket(self.hosts[0])).env("IMAGE", IMAGE);
        shell.env("ADDR", lab.addr(host).to_string()).env("MANAGER", self.hosts[0]);
        shell.env("MANAGER_ADDR", lab.addr(self.hosts[0]).to_string());
        shell.env("WORKER", self.hosts[1]).env("STACK", lab.dir().join("stack.yml"));
        shell.args([LONGEST, "sh", "-c", &format!("exec 2>&1; {line}")]);
        let output = self.cluster.must(lab.output(host, &mut shell));
        let mut said = mask(&String::from_utf8_lossy(&output.stdout));
        // Behind the ids, in which such short names can occur.
        for (host, name) in self.hosts.iter().zip(["MANAGER", "WORKER"]) {
            said = said.replace(host, name);
        }
        if self.is_stock {
            said = OTHERWISE.iter().fold(said, |said, (stock, ours)| said.replace(stock, ours));
        }
        format!("{said}exit {:?}\n", output.status.code())
    }
}

/// What both say, once it is the same, or when it is clear that it will not be.
fn both(sides: &[Side<'_>; 2], line: &str) -> [String; 2] {
    let reads = line.split_whitespace().any(|word| READS.contains(&word));
    let started = Instant::now();
    loop {
        let said = std::thread::scope(|scope| {
            let saying = sides.each_ref().map(|side| scope.spawn(|| side.say(line)));
            saying.map(|side| side.join().expect("it said why"))
        });
        if said[0] == said[1] || !reads || started.elapsed() > COMMAND_TIMEOUT {
            return said;
        }
        std::thread::sleep(Duration::from_millis(250));
    }
}

#[test]
fn every_command_of_swarm_mode_says_what_it_says_with_a_stock_engine() {
    needs_root!();
    let cluster = Cluster::hosts("es", 4);
    // Swarm's gossip.
    cluster.must(cluster.lab.open_port(7946));
    for host in ["n3", "n4"] {
        cluster.must(cluster.lab.start_engine(host, &STOCK));
        load(&cluster, host);
    }
    for host in ["n1", "n2"] {
        cluster.must(cluster.lab.start(host));
        image(&cluster, host);
    }
    std::fs::write(cluster.lab.dir().join("stack.yml"), STACK).unwrap();
    let sides = [(["n3", "n4"], true), (["n1", "n2"], false)].map(|(hosts, is_stock)| Side {
        cluster: &cluster,
        hosts,
        is_stock,
    });
    let (mut differences, started) = (String::new(), Instant::now());
    for line in COMMANDS.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        // For whoever reads a run that its time limit has ended.
        println!("{:.0?}: {line}", started.elapsed());
        let [stock, ours] = both(&sides, line);
        if stock != ours {
            differences += &format!("$ {line}\n--- stock\n{stock}--- Shoal\n{ours}\n");
        }
    }
    assert!(differences.is_empty(), "{differences}");
}

pub const STACK: &str = "
version: '3.8'
services:
  web:
    image: localhost:1/busybox:latest
    command: httpd -f -p 80
    ports: ['8081:80']
    configs: [motd]
    secrets: [key]
    environment: {A: b}
    deploy: {replicas: 2, labels: {tier: front}}
configs: {motd: {file: ./stack.yml}}
secrets: {key: {file: ./stack.yml}}
";
