//! Measures: whole requests through a lab, and single programs in the kernel.
//!
//! `bench mesh` sends the same load from one client by each way to a task behind two hosts, in
//! interleaved rounds, and prints what each way reaches of plain routing: of exchanges on one core,
//! which noise hardly changes, and of rates under load. `bench flows` sends small packets through
//! one node, and `bench programs` times each program alone. `bench overlay` compares networks
//! between tasks with what the kernel has for them, and `bench names` asks a task's name server.
//! `bench start` starts services beside a stock Docker Swarm, and `bench commands` compares what
//! their commands cost. `bench raft` measures the managers' writes, and a backup and
//! restore; `bench scale` what size costs the leader. `bench failover` cuts off the host that has a
//! floating IP, and `bench encryption` compares Shoal with plain routing inside WireGuard.
//! `bench swarm` counts the instructions of exchanges, beside Docker Swarm's own mesh.
//! `bench builds` compares the daemons of two binaries. `bench ingress` counts the instructions of
//! an ingress node with an emulated NIC, beside the kernel's balancers. `bench policy` compares
//! exchanges on an overlay network with and without a network policy.
//!
//! Absolute figures of a lab mean little: all hosts share the machine's cores. Ratios of one run
//! mean something.

mod builds;
mod bypass;
mod chart;
mod commands;
mod encryption;
mod exchange;
mod failover;
mod flows;
mod ingress;
mod lab;
mod locality;
mod measure;
mod mesh;
mod names;
mod nics;
mod overlay;
mod packet_socket;
mod peers;
mod policy;
mod programs;
mod raft;
mod redirect;
mod report;
mod scale;
mod server;
mod sink;
mod start;
mod swarm;
mod ways;

use std::process::ExitCode;

use anyhow::Result;
use clap::Subcommand;
use xtask::setup;
use xtask::shell::need_root;

use self::report::Format;

/// The benchmarks of the Shoal workspace.
#[derive(clap::Parser)]
#[command(name = "cargo xtask bench", bin_name = "cargo xtask bench")]
struct Args {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand)]
enum What {
    /// The daemons of two binaries under the same work: Raft writes, tasks, the API and DNS.
    Builds(builds::Args),
    /// Commands that move data or list objects, beside a stock Docker Swarm or the plain tool.
    Commands(commands::Args),
    /// Requests inside wireguard-go: Shoal with --encrypt all, beside plain routing.
    Encryption(encryption::Args),
    /// What clients see when a floating IP moves, beside keepalived with nftables.
    Failover(failover::Args),
    /// Small packets and new flows through one node, at up to a million flows.
    Flows(flows::Args),
    /// Instructions of an ingress node in QEMU: TC and XDP, routing, the flowtable and IPVS.
    Ingress(ingress::Args),
    /// What `ingress` runs in its guest.
    #[command(hide = true)]
    IngressGuest,
    /// Requests through one host to a task on another: routed, Shoal both ways, nftables, HAProxy.
    Mesh(mesh::Args),
    /// Bulk from task to task on two hosts: host to host, the kernel's VXLAN and bridges, Shoal.
    Overlay(overlay::Args),
    /// Questions a second and latency of a task's name server.
    Names(names::Args),
    /// Exchanges from task to task with a network policy of 1,000 rules, beside those without one.
    Policy(policy::Args),
    /// Nanoseconds per packet, and packets a second, of each program for the kernel.
    #[command(visible_alias = "packets")]
    Programs {
        #[arg(long, value_enum, default_value_t = Format::Table)]
        format: Format,
    },
    /// Committed writes of one and three managers, and a backup and restore.
    Raft(raft::Args),
    /// From a service's creation until all its tasks run, at sizes up to a million tasks.
    Scale(scale::Args),
    /// From a service's creation until all its tasks run, beside a stock Docker Swarm.
    Start(start::Args),
    /// Instruction counts in QEMU: Docker Swarm's mesh, routing, nftables, Shoal, and WireGuard.
    Swarm(swarm::Args),
    /// What `swarm` runs in its guest.
    #[command(hide = true)]
    SwarmGuest { rounds: u32 },
    /// The server of `mesh`'s exchanges, as tasks run it.
    #[command(hide = true)]
    Serve { port: u16 },
}

fn main() -> ExitCode {
    xtask::parse_and_run(run)
}

fn run(args: Args) -> Result<ExitCode> {
    if !matches!(
        args.what,
        What::Raft(_)
            | What::Scale(_)
            | What::Serve { .. }
            | What::SwarmGuest { .. }
            | What::IngressGuest
    ) {
        need_root("a benchmark")?;
        setup::for_bench()?;
    }
    match args.what {
        What::Programs { format } => programs::run(format).map(|()| ExitCode::SUCCESS),
        What::Serve { port } => exchange::serve(port).map(|()| ExitCode::SUCCESS),
        What::Raft(args) => raft::run(&args),
        What::Scale(args) => scale::run(&args),
        What::Overlay(args) => overlay::run(&args),
        What::Names(args) => names::run(&args),
        What::Policy(args) => policy::run(&args),
        What::Start(args) => start::run(&args),
        What::Swarm(args) => swarm::run(&args),
        What::SwarmGuest { rounds } => swarm::guest::run(rounds).map(|()| ExitCode::SUCCESS),
        What::Builds(args) => builds::run(&args),
        What::Commands(args) => commands::run(&args),
        What::Encryption(args) => encryption::run(&args),
        What::Failover(args) => failover::run(&args),
        What::Flows(args) => flows::run(&args),
        What::Ingress(args) => ingress::run(&args),
        What::IngressGuest => ingress::ways::call_bare_program().map(|()| ExitCode::SUCCESS),
        What::Mesh(args) => mesh::run(&args),
    }
}
