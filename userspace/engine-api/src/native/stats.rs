//! `docker stats`: what a task takes, by its cgroup and its interfaces.

use std::convert::Infallible;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use serde_json::{Map, Value, json};
use shoal_docker_model::time;

use super::inventory::{Container, Depth, one};
use crate::body::ok;
use crate::daemon::Daemon;
use crate::error::Error;
use crate::request::{Query, Word};
use crate::stall::IsStream;

/// Between two readings, whose difference is what a client shows.
const PERIOD: Duration = Duration::from_secs(1);

pub async fn stats(
    State(daemon): State<Daemon>,
    Word(id): Word,
    query: Query,
) -> Result<Response, Error> {
    let task = one(&daemon, &id, Depth::Details).await?;
    let first = read(&task);
    if !query.get("stream").is_empty() && !query.is_true("stream") {
        if query.is_true("one-shot") {
            return Ok(ok(&with(first, &Value::Null)));
        }
        tokio::time::sleep(PERIOD).await;
        return Ok(ok(&with(read(&task), &first)));
    }
    // Until the task has ended, or the client hears no more.
    let readings = futures::stream::unfold((task, first), |(task, before)| async move {
        tokio::time::sleep(PERIOD).await;
        let now = read(&task);
        fs::metadata(format!("/proc/{}", task.pid())).ok()?;
        let line = format!("{}\n", with(now.clone(), &before));
        Some((Ok::<_, Infallible>(line), (task, now)))
    });
    let kind = [(CONTENT_TYPE, "application/json")];
    let mut response = (kind, Body::from_stream(readings)).into_response();
    response.extensions_mut().insert(IsStream);
    Ok(response)
}

/// Adds the reading before.
fn with(mut now: Value, before: &Value) -> Value {
    now["preread"] = before["read"].clone();
    now["precpu_stats"] = before["cpu_stats"].clone();
    now
}

fn read(container: &Container) -> Value {
    let (task, pid) = (&container.task, u64::from(container.pid()));
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let cgroup = cgroup(pid).unwrap_or_default();
    let file = |name: &str| fs::read_to_string(cgroup.join(name)).ok();
    let number = |name: &str| file(name)?.trim().parse::<u64>().ok();
    let used = file("cpu.stat").and_then(|text| field(&text, "usage_usec"));
    let processes = file("cgroup.procs").unwrap_or_default();
    let count = || processes.lines().count() as u64;
    // Where the kernel counts no memory for it, its processes say what they have.
    let resident = || {
        let status = |pid: &str| fs::read_to_string(format!("/proc/{pid}/status")).ok();
        let own = processes.lines().filter_map(|pid| field(&status(pid)?, "VmRSS:"));
        own.sum::<u64>() * 1_024
    };
    // Clients take it off: the kernel can have it back.
    let cache = file("memory.stat").and_then(|text| field(&text, "inactive_file"));
    let resources = task.spec.as_ref().and_then(|spec| spec.resources.clone()).unwrap_or_default();
    let limit = resources.limits.map_or(0, |limits| limits.memory_bytes);
    let total = fs::read_to_string("/proc/meminfo").ok().and_then(|it| field(&it, "MemTotal:"));
    json!({
        "read": time::rfc3339(time::now()),
        "name": format!("/{}", container.name()),
        "id": task.id,
        "num_procs": 0,
        "pids_stats": { "current": number("pids.current").unwrap_or_else(count) },
        "cpu_stats": {
            "cpu_usage": { "total_usage": used.unwrap_or_default() * 1_000 },
            "system_cpu_usage": passed() * cpus as u64,
            "online_cpus": cpus,
        },
        "memory_stats": {
            "usage": number("memory.current").unwrap_or_else(resident),
            "limit": if limit == 0 { total.unwrap_or_default() * 1_024 } else { limit },
            "stats": { "inactive_file": cache.unwrap_or_default() },
        },
        "blkio_stats": { "io_service_bytes_recursive": null },
        "networks": networks(pid),
    })
}

/// Time that each CPU had until now, in nanoseconds.
fn passed() -> u64 {
    let uptime = fs::read_to_string("/proc/uptime").unwrap_or_default();
    let digits: String = uptime.split(' ').next().unwrap_or_default().replace('.', "");
    // It has hundredths.
    digits.parse::<u64>().unwrap_or_default() * 10_000_000
}

/// Where a process's cgroup is.
fn cgroup(pid: u64) -> Option<PathBuf> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let path = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
    let mounts = fs::read_to_string("/proc/self/mounts").ok()?;
    let mut mounts = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    let mount = mounts.find(|fields| fields.get(2) == Some(&"cgroup2"))?;
    Some(PathBuf::from(mount[1]).join(path))
}

/// The number behind a name in lines such as `NAME 12`.
fn field(text: &str, name: &str) -> Option<u64> {
    let lines = text.lines().filter_map(|line| line.split_once(char::is_whitespace));
    let mut values = lines.filter(|(key, _)| *key == name);
    values.next()?.1.split_whitespace().next()?.parse().ok()
}

/// Bytes of each interface in the task's network.
fn networks(pid: u64) -> Value {
    let table = fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap_or_default();
    let mut networks = Map::new();
    for (name, counters) in table.lines().skip(2).filter_map(|line| line.split_once(':')) {
        let counters: Vec<u64> =
            counters.split_whitespace().filter_map(|it| it.parse().ok()).collect();
        if let (name, [received, _, _, _, _, _, _, _, sent, ..]) = (name.trim(), &counters[..])
            && name != "lo"
        {
            networks.insert(name.into(), json!({ "rx_bytes": received, "tx_bytes": sent }));
        }
    }
    networks.into()
}
