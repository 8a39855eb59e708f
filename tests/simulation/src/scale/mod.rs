//! The cost of scale: one leader, a follower's store and thousands of simulated agents in one
//! process.
//!
//! Control, its store, the batches' bytes and the messages to agents are the real ones; Raft, its
//! disk and the wires are left out, and agents run their tasks in no time. Nodes are put straight
//! into the store, all but the first without a number in the data plane, which has 4,095.

mod agents;
mod cluster;
mod follower;
mod overview;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;
use shoal_api::{NodeState, TaskState};
use shoal_control::Store;

use cluster::{Cluster, Spent};

/// How long an update waits for room that there is not.
const STUCK: Duration = Duration::from_secs(300);

/// How large.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// Nodes, each with an agent.
    pub nodes: usize,
    /// Tasks of one service.
    pub tasks: usize,
}

/// What a size costs. Times in seconds of wall clock, simulated agents included.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Row {
    /// As asked for.
    pub nodes: usize,
    /// As asked for.
    pub tasks: usize,
    /// From the user's request until the leader has committed that all tasks run.
    pub create: Cost,
    /// From the step that finds the node silent until all its tasks run elsewhere.
    pub node_failure: Cost,
    /// From a task's end until its replacement runs.
    pub task_move: Cost,
    /// Five minutes of an update that asks for more than any node has.
    pub stuck_update: Cost,
    /// The leader takes one sample from each node.
    pub samples_seconds: f64,
    /// It answers the dashboard's first request.
    pub overview_seconds: f64,
    /// Tasks that ran on the failed node.
    pub failed_tasks: usize,
    /// What each node was sent from its session's start, on the average and at most.
    pub node_bytes: u64,
    /// To the node that was sent the most.
    pub node_bytes_most: u64,
    /// What the follower, on a core of its own, has worked in all.
    pub follower_seconds: f64,
    /// Scheduling alone: from a store with all tasks pending until all have a node. Comparable with
    /// `SwarmKit`'s own benchmark.
    pub schedule_seconds: f64,
    /// The largest that the process ever was: leader, follower and agents.
    pub peak_rss_bytes: u64,
}

/// What one event costs.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Cost {
    /// All of it.
    pub seconds: f64,
    /// What leader and agents had of their core: what is left when others use the machine, too.
    pub cpu_seconds: f64,
    /// Of these: the leader decides.
    pub step_seconds: f64,
    /// The longest that it decided at a time.
    pub longest_step_seconds: f64,
    /// The leader encodes its batches and applies them.
    pub store_seconds: f64,
    /// The leader finds out what to send to whom.
    pub dispatch_seconds: f64,
    /// Messages are encoded, decoded and acted on.
    pub agents_seconds: f64,
    /// Batches committed.
    pub batches: u64,
    /// Their bytes, encoded.
    pub batch_bytes: u64,
    /// Messages to agents.
    pub messages: u64,
    /// Their bytes, encoded.
    pub message_bytes: u64,
}

/// Runs one size.
///
/// # Errors
/// When the leader does what it must not, or does not get done.
pub fn run(size: Size) -> Result<Row> {
    let Size { nodes, tasks } = size;
    ensure!(nodes >= 2 && tasks >= 1, "two nodes and one task are the least");
    let mut cluster = Cluster::new(nodes)?;
    let mut row = Row { nodes, tasks, ..Row::default() };

    row.create = measure(&mut cluster, "all tasks run", tasks, |cluster| {
        cluster.create(tasks);
        Ok(())
    })?;
    row.node_bytes = cluster.agents.bytes().sum::<u64>() / nodes as u64;
    row.node_bytes_most = cluster.agents.bytes().max().unwrap_or_default();
    [row.samples_seconds, row.overview_seconds] =
        overview::cost(&cluster.leader, tasks)?.map(|took| took.as_secs_f64());

    let task = cluster.leader.tasks().next().context("there are tasks")?.clone();
    row.task_move = measure(&mut cluster, "the task's replacement runs", 1, |cluster| {
        let killed = cluster.agents.kill(&task)?;
        cluster.push(killed);
        Ok(())
    })?;

    let node = cluster.leader.nodes().last().context("there are nodes")?.id.clone();
    row.failed_tasks = cluster.agents.fail(&node);
    let is_down = |cluster: &Cluster| {
        cluster.leader.node(&node).is_some_and(|node| node.state() == NodeState::Down)
    };
    let (mut before, mut at) = (cluster.spent, Clock::now()?);
    while !is_down(&cluster) {
        (before, at) = (cluster.spent, Clock::now()?);
        cluster.advance()?;
    }
    let wanted = before.running + row.failed_tasks;
    cluster.until("the node's tasks run elsewhere", |cluster| cluster.spent.running >= wanted)?;
    row.node_failure = cost(&before, &cluster.spent, &at)?;

    let at = Clock::now()?;
    cluster.spent.longest_step = Duration::ZERO;
    let before = cluster.spent;
    cluster.ask_for_too_much()?;
    cluster.pass(STUCK)?;
    row.stuck_update = cost(&before, &cluster.spent, &at)?;

    row.peak_rss_bytes = peak_rss_bytes()?;
    let (leader, follower, took) = cluster.end()?;
    row.follower_seconds = took.as_secs_f64();
    check(&leader, &node, tasks)?;
    ensure!(leader == follower, "the follower's store is the leader's");
    drop((leader, follower));
    row.schedule_seconds = cluster::schedule(nodes, tasks)?.as_secs_f64();
    Ok(row)
}

/// What it costs until so many more tasks run.
fn measure(
    cluster: &mut Cluster,
    what: &str,
    more: usize,
    event: impl FnOnce(&mut Cluster) -> Result<()>,
) -> Result<Cost> {
    let before = cluster.spent;
    let at = Clock::now()?;
    event(cluster)?;
    cluster.until(what, |cluster| cluster.spent.running >= before.running + more)?;
    cost(&before, &cluster.spent, &at)
}

fn cost(before: &Spent, after: &Spent, since: &Clock) -> Result<Cost> {
    let now = Clock::now()?;
    let cost = Cost {
        seconds: (now.wall - since.wall).as_secs_f64(),
        cpu_seconds: (now.cpu - since.cpu).as_secs_f64(),
        step_seconds: (after.step - before.step).as_secs_f64(),
        longest_step_seconds: after.longest_step.as_secs_f64(),
        store_seconds: (after.store - before.store).as_secs_f64(),
        dispatch_seconds: (after.dispatch - before.dispatch).as_secs_f64(),
        agents_seconds: (after.agents - before.agents).as_secs_f64(),
        batches: after.batches - before.batches,
        batch_bytes: after.batch_bytes - before.batch_bytes,
        messages: after.messages - before.messages,
        message_bytes: after.message_bytes - before.message_bytes,
    };
    Ok(cost)
}

/// An instant by both clocks.
struct Clock {
    wall: Instant,
    cpu: Duration,
}

impl Clock {
    /// What this thread has had of a core comes from the kernel's scheduler.
    fn now() -> Result<Self> {
        let told = std::fs::read_to_string("/proc/thread-self/schedstat").context("it tells")?;
        let on_core = told.split_whitespace().next().context("time on a core comes first")?;
        let cpu = Duration::from_nanos(on_core.parse().context("in nanoseconds")?);
        Ok(Self { wall: Instant::now(), cpu })
    }
}

/// The figures mean something only if all is as it should be.
fn check(leader: &Store, failed: &str, tasks: usize) -> Result<()> {
    let running = leader.tasks().filter(|task| {
        task.state() == TaskState::Running && task.desired_state() == TaskState::Running
    });
    let mut slots: Vec<u64> = Vec::new();
    for task in running {
        ensure!(task.node_id != failed, "task {} is on the node that failed", task.id);
        slots.push(task.slot);
    }
    slots.sort_unstable();
    slots.dedup();
    ensure!(slots.len() == tasks, "{} of {tasks} slots run", slots.len());
    Ok(())
}

fn peak_rss_bytes() -> Result<u64> {
    let status = std::fs::read_to_string("/proc/self/status").context("the kernel tells")?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = peak.and_then(|peak| peak.trim().strip_suffix(" kB")).context("in kB")?;
    Ok(kib.trim().parse::<u64>().context("a number")? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_cluster_runs_its_tasks_and_bears_failures() {
        let row = run(Size { nodes: 100, tasks: 1_000 }).unwrap();
        assert!(row.failed_tasks >= 9, "{row:?}");
        assert!(row.create.messages >= 100 && row.create.batch_bytes > 100_000, "{row:?}");
        assert!(row.node_bytes_most < 3 * row.node_bytes, "{row:?}");
    }
}
