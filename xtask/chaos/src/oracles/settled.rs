//! After a step the cluster must settle: `service ls`, the processes and the responses agree, and
//! load is even.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use shoal_tests::lab::wait::poll;

use crate::clients::wire::{self, Source, TIMEOUT};
use crate::cluster::{Cluster, Tasks};
use crate::plan::{Action, Feature, Host, Service, Step, join};

/// A rolling update of the most replicas takes about half of it.
const DEADLINE: Duration = Duration::from_secs(75);
/// Nodes avoid a host that flaps for up to 30 s.
const FLAPPING: Duration = Duration::from_secs(35);
/// Requests for each task to find all tasks, and to compare their shares.
const SAMPLES: [usize; 2] = [25, 300];
/// Over five standard deviations of the larger sample.
const TOLERANCE_PERCENT: usize = 30;

/// Waits until the cluster has settled after these steps.
pub fn settle(cluster: &Cluster, steps: &[Step]) -> Result<()> {
    poll("the cluster to settle", DEADLINE, Duration::from_secs(1), || {
        let tasks = listed(cluster, steps)?;
        for service in [Service::Web, Service::Edge] {
            let silent =
                shares(cluster, &tasks, service, SAMPLES[0])?.into_iter().find(|(_, it)| *it == 0);
            ensure!(
                silent.is_none(),
                "a task of {service} is listed and gets no request: {silent:?}"
            );
        }
        for entry in cluster.entries(Service::Legacy) {
            let ask = |_| Source::fresh().ask(entry.address, "");
            let all: Vec<_> =
                (0..SAMPLES[0]).map(ask).collect::<Result<_>>().context(entry.address)?;
            ensure!(
                all.iter().any(|it| it.version != all[0].version),
                "{} has one backend",
                entry.address
            );
            let is_direct = |host: Host| all.iter().all(|it| it.task == host.name());
            ensure!(
                entry.host.is_none_or(is_direct) || cluster.has(Feature::ScarcePorts),
                "{} forwards through another node",
                entry.address
            );
        }
        for entry in cluster.entries(Service::Db) {
            let stream = Source::fresh().connect(entry.address, TIMEOUT);
            let response =
                stream.and_then(|it| wire::exchange(&it, "PING")).context(entry.address)?;
            ensure!(response == "+PONG", "db responds with {response}");
        }
        Ok(())
    })
}

/// The replicas that the operator has asked for.
fn wanted(cluster: &Cluster, service: Service, steps: &[Step]) -> RangeInclusive<usize> {
    let scaled = steps.iter().flat_map(|it| &it.actions).rev().find_map(|it| match it {
        Action::Scale(replicas) => Some(*replicas),
        _ => None,
    });
    let web = scaled.unwrap_or(3);
    match service {
        Service::Web if cluster.has(Feature::Autoscaling) => web..=web + 2,
        Service::Web => web..=web,
        Service::Edge => Host::ALL.len()..=Host::ALL.len(),
        Service::Db => 1..=1,
        Service::Legacy => 0..=0,
    }
}

/// The tasks' processes, if they are what the operator wants and the managers list.
fn listed(cluster: &Cluster, steps: &[Step]) -> Result<Tasks> {
    let (operator, tasks) = (cluster.operator(None), cluster.tasks());
    let services = operator.ask("service ls --format {{.Name}}={{.Replicas}}")?;
    for service in Service::WITH_TASKS {
        let state = operator.update_state(service)?;
        // A fault may have killed a new task, so the operator has to resume the update.
        if state == "paused" && steps.last().is_some_and(Step::loses_packets) {
            operator.ask(&format!("service update -d {service}"))?;
        }
        ensure!(
            state.is_empty() || state.ends_with("completed"),
            "the update of {service} is {state}"
        );
        let running = tasks.values().filter(|it| it.service == service).count();
        let wanted = wanted(cluster, service, steps);
        ensure!(
            wanted.contains(&running)
                && services
                    .split_whitespace()
                    .any(|it| it == format!("{service}={running}/{running}")),
            "{running} tasks of {service} run, {wanted:?} are wanted, and `service ls` has {}",
            join(services.lines(), ", ")
        );
    }
    let nodes = operator.ask("node ls --format {{.Hostname}}={{.Status}},{{.ManagerStatus}}")?;
    let is_well = |line: &str| line.contains("=Ready,") && !line.contains("Unreachable");
    ensure!(nodes.lines().all(is_well), "`node ls` has {}", join(nodes.lines(), " "));
    Ok(tasks)
}

/// How many new clients each task of a service gets, through all of its addresses in turn.
fn shares<'t>(
    cluster: &Cluster,
    tasks: &'t Tasks,
    service: Service,
    per_task: usize,
) -> Result<BTreeMap<&'t str, usize>> {
    let of_it = tasks.iter().filter(|(_, task)| task.service == service);
    let mut shares: BTreeMap<_, _> = of_it.map(|(id, _)| (id.as_str(), 0)).collect();
    let version = if service == Service::Web { cluster.version.load(Ordering::Relaxed) } else { 0 };
    for entry in cluster.entries(service).iter().cycle().take(per_task * shares.len()) {
        let response = Source::fresh().ask(entry.address, "").context(entry.address)?;
        let task = response.task.as_str();
        ensure!(
            response.version == version,
            "task {task} has version {}, not {version}",
            response.version
        );
        *shares
            .get_mut(task)
            .with_context(|| format!("{task} responds, and is no task of {service}"))? += 1;
    }
    Ok(shares)
}

/// Names the shares of the tasks of `web` if they are uneven; with locality, of those on one node.
pub fn imbalance(cluster: &Cluster) -> Result<Option<String>> {
    let started = Instant::now();
    poll("a sample of the load", DEADLINE, Duration::from_secs(3), || {
        let tasks = cluster.tasks();
        let mut groups: BTreeMap<Option<Host>, Vec<usize>> = BTreeMap::new();
        for (id, share) in shares(cluster, &tasks, Service::Web, SAMPLES[1])? {
            groups
                .entry(cluster.has(Feature::Locality).then(|| tasks[id].host))
                .or_default()
                .push(share);
        }
        let uneven = groups.values().find(|shares| {
            let mean = shares.iter().sum::<usize>() / shares.len();
            shares.iter().any(|it| it.abs_diff(mean) * 100 > mean * TOLERANCE_PERCENT)
        });
        ensure!(uneven.is_none() || started.elapsed() > FLAPPING, "it is uneven");
        Ok(uneven.map(|shares| format!("the tasks of web get {} connections", join(shares, ", "))))
    })
}
