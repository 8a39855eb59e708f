//! Measures what size costs the leader.
//!
//! Each size runs in a process of its own, so that one's memory is not the other's.

use std::process::{ExitCode, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use xtask::shell::cargo;
use xtask::table::Table;

use super::report::Format;

/// Which sizes.
#[derive(clap::Args)]
pub struct Args {
    /// Nodes of the one size to measure; without it and `--tasks`, a series of sizes.
    #[arg(long, requires = "tasks", value_parser = clap::value_parser!(u32).range(2..))]
    nodes: Option<u32>,
    /// Tasks of the one size to measure.
    #[arg(long, requires = "nodes", value_parser = clap::value_parser!(u32).range(1..))]
    tasks: Option<u32>,
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// Nodes and tasks.
const SERIES: [(u32, u32); 5] =
    [(1_000, 1_000), (1_000, 10_000), (1_000, 100_000), (100_000, 100_000), (10_000, 1_000_000)];

/// Runs the sizes.
pub fn run(args: &Args) -> Result<ExitCode> {
    let sizes: Vec<_> = match (args.nodes, args.tasks) {
        (Some(nodes), Some(tasks)) => vec![(nodes, tasks)],
        _ => SERIES.to_vec(),
    };
    let mut rows = Vec::new();
    for (nodes, tasks) in sizes {
        eprintln!("bench: {tasks} tasks on {nodes} nodes");
        rows.push(measure(nodes, tasks)?);
    }
    match args.format {
        Format::Json => println!("{}", json!({ "scale": rows })),
        Format::Table => print!("{}", table(&rows)),
    }
    Ok(ExitCode::SUCCESS)
}

fn measure(nodes: u32, tasks: u32) -> Result<Value> {
    let mut bench = cargo();
    bench.args(["run", "--release", "--package", "shoal-simulation", "--bin", "scale", "--"]);
    bench.args(["--nodes", &nodes.to_string(), "--tasks", &tasks.to_string()]);
    let output = bench.stderr(Stdio::inherit()).output().context("cannot run the benchmark")?;
    ensure!(output.status.success(), "the benchmark failed: {}", output.status);
    serde_json::from_slice(&output.stdout).context("the benchmark's figures cannot be read")
}

fn table(rows: &[Value]) -> String {
    let mut sizes = Table::new(&[
        "NODES",
        "TASKS",
        "ALL RUN S",
        "CPU S",
        "SCHED S",
        "TASKS/S",
        "PEAK MIB",
        "BYTES/NODE",
    ]);
    let mut parts = Table::new(&[
        "NODES",
        "TASKS",
        "DECIDE S",
        "STORE S",
        "DISPATCH S",
        "AGENTS S",
        "FOLLOWER S",
        "BATCHES",
        "LOG MIB",
    ]);
    let mut events = Table::new(&[
        "NODES",
        "TASKS",
        "EVENT",
        "TASKS MOVED",
        "MS",
        "BATCHES",
        "LOG BYTES",
        "MESSAGES",
        "SENT BYTES",
    ]);
    for row in rows {
        let size = [row["nodes"].to_string(), row["tasks"].to_string()];
        let create = &row["create"];
        let all = number(&create["seconds"]);
        let alone = number(&row["schedule_seconds"]);
        let mut cells = size.to_vec();
        let cpu = number(&create["cpu_seconds"]);
        cells.extend([format!("{all:.2}"), format!("{cpu:.2}")]);
        cells.push(format!("{alone:.3}"));
        cells.push(format!("{:.0}", number(&row["tasks"]) / alone));
        let mib = |bytes: &Value| format!("{:.0}", number(bytes) / f64::from(1 << 20));
        cells.extend([mib(&row["peak_rss_bytes"]), row["node_bytes"].to_string()]);
        sizes.row(cells);

        let mut cells = size.to_vec();
        let keys = ["step", "store", "dispatch", "agents"];
        let seconds = keys.map(|part| number(&create[format!("{part}_seconds")]));
        cells.extend(seconds.map(|seconds| format!("{seconds:.2}")));
        cells.push(format!("{:.2}", number(&row["follower_seconds"])));
        cells.extend([create["batches"].to_string(), mib(&create["batch_bytes"])]);
        parts.row(cells);

        let (none, one) = (json!(0), json!(1));
        for (event, moved, cost) in [
            ("node fails", &row["failed_tasks"], &row["node_failure"]),
            ("task ends", &one, &row["task_move"]),
            ("update without room", &none, &row["stuck_update"]),
        ] {
            let mut cells = size.to_vec();
            cells.extend([event.to_owned(), moved.to_string()]);
            cells.push(format!("{:.1}", number(&cost["seconds"]) * 1_000.0));
            let keys = ["batches", "batch_bytes", "messages", "message_bytes"];
            cells.extend(keys.map(|key| cost[key].to_string()));
            events.row(cells);
        }
    }
    format!(
        "\nOne leader, from a service's creation until all its tasks run (ALL RUN) and scheduling \
         alone (SCHED).\nCPU is what leader and agents had of their core; the follower has another. \
         One process holds leader,\nfollower and simulated agents; Raft's disk and wires are left \
         out. Nodes are put straight into the\nstore, all but one without a number in the data \
         plane.\n\n{}\nWhere the time to ALL RUN goes\n\n{}\nFrom the event as the leader hears of it \
         until all that it moved runs again; an update that\nno node has room for, for five minutes\n\n{}",
        sizes.render(),
        parts.render(),
        events.render()
    )
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_size_has_its_times_its_parts_and_its_events() {
        let cost = json!({"seconds": 3.78, "cpu_seconds": 3.5, "step_seconds": 2.0, "store_seconds": 0.5,
            "dispatch_seconds": 0.125, "agents_seconds": 0.1,
            "batches": 201, "batch_bytes": 42_991_616, "messages": 9, "message_bytes": 88});
        let row = json!({"nodes": 1_000, "tasks": 100_000, "create": cost, "task_move": cost,
            "node_failure": cost, "stuck_update": cost, "failed_tasks": 100, "follower_seconds": 0.25, "node_bytes": 24_740,
            "schedule_seconds": 0.9, "peak_rss_bytes": 419_430_400});
        let text = table(&[row]);
        let rows: Vec<Vec<&str>> = text
            .lines()
            .filter(|line| line.starts_with("1000"))
            .map(|line| line.split_whitespace().collect())
            .collect();
        let size = ["1000", "100000", "3.78", "3.50", "0.900", "111111", "400", "24740"];
        assert_eq!(rows[0], size);
        assert_eq!(rows[1][2..], ["2.00", "0.50", "0.12", "0.10", "0.25", "201", "41"]);
        assert_eq!(rows[2][2..], ["node", "fails", "100", "3780.0", "201", "42991616", "9", "88"]);
        assert_eq!(rows[3][2..5], ["task", "ends", "1"]);
        assert_eq!(rows[4][2..6], ["update", "without", "room", "0"]);
    }
}
