//! `bench failover`: what clients see when the host that has their address is cut off.
//!
//! Hosts 2 and 3 can have the address, and the server is a task on host 1. keepalived moves the
//! address by VRRP, and nftables translates it to the task, without conntrackd.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use shoal_tests::lab::floating::FLOATING;
use shoal_tests::lab::plain::{TASK, TASK_ADDR};
use shoal_tests::lab::streams::{STREAM_PORT, StreamServer};
use shoal_tests::lab::wait::{PAUSE_MIN, poll};
use shoal_tests::lab::{CLIENT, Lab, wait_for};
use xtask::table::Table;
use xtask::{build, setup};

use super::lab::with_lab;
use super::report::median;
use super::server::Server;

const EDGES: [&str; 2] = ["n2", "n3"];
const DEADLINE: Duration = Duration::from_secs(20);

/// How often.
#[derive(clap::Args)]
pub struct Args {
    /// Cuts for each way.
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// Measure this `shoal` instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// Seconds and counts of all rounds.
#[derive(Default)]
struct Figures {
    until_new: Vec<f64>,
    pauses: Vec<f64>,
    broken: usize,
}

/// Measures each way and prints a table.
pub fn run(args: &Args) -> Result<ExitCode> {
    setup::for_failover()?;
    let shoal = match &args.binary {
        Some(binary) => binary.canonicalize().context("no such binary")?,
        None => build::shoal(true)?,
    };
    with_lab(3, shoal, |lab| {
        let mut table = Table::new(&["", "new connections, s", "longest pause, s", "broken"]);
        let server = plain_task(&lab)?;
        for (name, interval) in [("keepalived, default", "1"), ("keepalived, 0.1 s", "0.1")] {
            let daemons = EDGES.iter().map(|host| keepalived(&lab, host, interval));
            let _daemons = daemons.collect::<Result<Vec<_>>>()?;
            table.row(measure(&lab, &server, FLOATING[0], args.rounds)?.row(name));
        }
        for host in EDGES {
            lab.sh(host, &format!("nft flush ruleset; ip address flush to {}", FLOATING[0]))?;
        }
        let server = shoal_task(&lab)?;
        for (name, ip) in ["Shoal, IPv4", "Shoal, IPv6"].into_iter().zip(FLOATING) {
            table.row(measure(&lab, &server, ip, args.rounds)?.row(name));
        }
        print!("\nMedians, and in brackets the worst\n\n{}", table.render());
        Ok(ExitCode::SUCCESS)
    })
}

fn plain_task(lab: &Lab) -> Result<StreamServer> {
    lab.add_plain_task(EDGES[0], "n1")?;
    for host in EDGES {
        let script = format!(
            "echo 1 >/proc/sys/net/ipv4/ip_forward; ip route replace {TASK_ADDR} via {}
             nft 'table ip bench {{
                 chain pre {{ type nat hook prerouting priority dstnat; ip daddr {} dnat to {TASK_ADDR}; }}
                 chain post {{ type nat hook postrouting priority srcnat; ip daddr {TASK_ADDR} masquerade; }}
             }}'",
            lab.addr("n1"),
            FLOATING[0]
        );
        lab.sh(host, &script)?;
    }
    StreamServer::start(&lab.netns(TASK))
}

fn keepalived(lab: &Lab, host: &str, interval: &str) -> Result<Server> {
    let file = |name: &str| lab.host_dir(host).join(format!("keepalived-{interval}.{name}"));
    let config = format!(
        "global_defs {{\n vrrp_version 3\n}}\nvrrp_instance bench {{\n interface eth0\n \
         virtual_router_id 80\n nopreempt\n advert_int {interval}\n \
         virtual_ipaddress {{\n  {}\n }}\n}}\n",
        FLOATING[0]
    );
    std::fs::write(file("conf"), config)?;
    let mut command = Command::new("keepalived");
    command.args(["--dont-fork", "--vrrp", "--log-console", "--no-syslog"]);
    command.arg("--use-file").arg(file("conf")).arg("--pid").arg(file("pid"));
    Server::spawn(lab, &lab.netns(host), command.arg("--vrrp_pid").arg(file("vrrp")))
}

fn shoal_task(lab: &Lab) -> Result<StreamServer> {
    lab.sh("n1", &format!("ip link del plain0; ip route del {}", lab.addr(CLIENT)))?;
    lab.form_with(1, 2)?;
    let [ipv4, ipv6] = FLOATING.map(|ip| ip.to_string());
    let create = ["address", "create", "--constraint", "node.role==worker", "bench"];
    lab.shoal("n1", &[&create[..], &[&ipv4, &ipv6]].concat())?;
    let publish = format!("{STREAM_PORT}:{STREAM_PORT}");
    lab.stream_service(&["--constraint", "node.role==manager", "--publish", &publish])
}

fn measure(lab: &Lab, server: &StreamServer, ip: IpAddr, rounds: u32) -> Result<Figures> {
    let (target, mut figures) = (SocketAddr::new(ip, STREAM_PORT), Figures::default());
    for round in 1..=rounds {
        eprintln!("bench: cut {round} of {rounds} of {ip}");
        // The host that was cut last has to find its place again.
        let since = Instant::now();
        let holder = wait_for("one host to keep the address", DEADLINE, || {
            ensure!(since.elapsed() > DEADLINE / 4, "it is too early to tell");
            lab.holder(ip)
        })?;
        let streams = wait_for("the task", DEADLINE, || server.open(lab, target))?;
        lab.cut(&holder)?;
        let cut = Instant::now();
        let connect = || Ok(TcpStream::connect_timeout(&target, PAUSE_MIN)?);
        lab.inside(CLIENT, || poll("a new connection", DEADLINE, PAUSE_MIN, connect))??;
        figures.until_new.push(cut.elapsed().as_secs_f64());
        // TCP has retransmitted by then, however long the address was away.
        let end = Instant::now() + cut.elapsed() + DEADLINE / 4;
        for stream in streams {
            let left = end.saturating_duration_since(Instant::now());
            match stream.longest_pause(left.max(DEADLINE / 20)) {
                Ok(pause) => figures.pauses.push(pause.as_secs_f64()),
                Err(_) => figures.broken += 1,
            }
        }
        lab.heal(&holder)?;
    }
    Ok(figures)
}

impl Figures {
    fn row(self, name: &str) -> Vec<String> {
        let streams = self.pauses.len() + self.broken;
        let cell = |values: Vec<f64>| {
            let worst = values.iter().copied().fold(0.0, f64::max);
            median(values).map_or_else(String::new, |median| format!("{median:.2} ({worst:.2})"))
        };
        let broken = format!("{} of {streams}", self.broken);
        vec![name.to_owned(), cell(self.until_new), cell(self.pauses), broken]
    }
}
