//! Runs one plan on a new cluster, up to its first step that fails.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Instant, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use shoal_tests::lab::{CLIENT, Lab};
use xtask::shell::{root, target};

use crate::actions::{self, Times};
use crate::clients::callers::{Callers, Passage};
use crate::clients::{Clients, Incident, Kind};
use crate::cluster::{Cluster, Entry, Tasks};
use crate::oracles::leaks::Inventory;
use crate::oracles::policy::History;
use crate::oracles::step::Record;
use crate::oracles::{Violation, doctor, settled};
use crate::plan::{Feature, Host, Oracle, Plan, Service, Step};
use crate::stalls::Stalls;

/// Of each daemon's log, printed for a step that fails.
const LOG_LINES: usize = 12;

pub struct Runner<'a> {
    pub prefix: &'a str,
    pub binary: &'a Path,
}

#[derive(Default)]
pub struct Outcome {
    /// How many steps were begun.
    pub steps: usize,
    pub responses: usize,
    pub failures: Vec<Violation>,
    /// Where the daemons' logs are kept, after a failure.
    pub logs: Option<PathBuf>,
}

/// What a step leaves to the next.
struct State {
    clients: Clients,
    tasks: Tasks,
    /// With the feature `policy`.
    callers: Option<Callers>,
    /// Their calls that have got through, and have not been judged yet.
    passages: Vec<Passage>,
    policies: History,
}

impl Runner<'_> {
    /// An error means that there was no cluster to test.
    pub fn run(&self, plan: &Plan) -> Result<Outcome> {
        let lab =
            Lab::owned(&root(), self.prefix, Host::ALL.len())?.with_binary(self.binary.into());
        let cluster = Cluster::new(lab, &plan.features)?;
        let outcome = cluster.lab.inside(CLIENT, || self.exercise(&cluster, &plan.steps))?;
        match outcome {
            Ok(outcome) if outcome.failures.is_empty() => Ok(outcome),
            Ok(outcome) => Ok(Outcome { logs: Some(keep_logs(&cluster)?), ..outcome }),
            Err(error) => {
                Err(error.context(format!("the logs are in {}", keep_logs(&cluster)?.display())))
            }
        }
    }

    fn exercise(&self, cluster: &Cluster, steps: &[Step]) -> Result<Outcome> {
        cluster.form().context("cannot form the cluster")?;
        let inventories: Result<Vec<_>> =
            Host::ALL.iter().map(|it| Inventory::of(&cluster.lab, *it)).collect();
        cluster
            .deploy()
            .and_then(|()| settled::settle(cluster, &[]))
            .context("cannot deploy the services")?;
        let callers = cluster.has(Feature::Policy).then(|| Callers::new(cluster)).transpose();
        let (callers, passages) = callers.context("cannot call web from other tasks")?.unzip();
        let mut state = State {
            clients: Clients::new(cluster)?,
            tasks: cluster.tasks(),
            callers,
            passages: passages.unwrap_or_default(),
            policies: History::default(),
        };
        let mut outcome = Outcome::default();
        for (number, step) in (1..).zip(steps) {
            eprintln!("{} step {number} of {}: {step}", time_of_day(), steps.len());
            let logged = Host::ALL.map(|host| (host, log(&cluster.lab, host).lines().count()));
            let stalls = Stalls::watch()?;
            let (responses, violations) = Self::step(cluster, &mut state, &steps[..number]);
            outcome.steps = number;
            outcome.responses += responses;
            report(violations, &mut outcome);
            if !outcome.failures.is_empty() {
                // A CI run keeps only its output.
                eprintln!("  {}", stalls.longest());
                for (host, before) in logged {
                    for line in log(&cluster.lab, host).lines().skip(before).take(LOG_LINES) {
                        eprintln!("  {host}: {line}");
                    }
                }
                return Ok(outcome);
            }
        }
        drop(state);
        let clean = cluster.remove_all().and(inventories);
        let clean =
            clean.and_then(|all| all.iter().try_for_each(|it| it.is_restored(&cluster.lab)));
        let leak = clean.err().map(|error| Violation::new(Oracle::Leaks, error));
        report(leak.into_iter().chain(panics(&cluster.lab)).collect(), &mut outcome);
        Ok(outcome)
    }

    /// Performs and judges the last of these steps. Returns the number of responses, too.
    fn step(cluster: &Cluster, state: &mut State, steps: &[Step]) -> (usize, Vec<Violation>) {
        let State { clients, tasks, callers, passages, policies } = state;
        let step = steps.last().expect("steps count from 1");
        let (started, mut times) = (Instant::now(), Times::default());
        let mut work = || {
            doctor::during(cluster, step, || {
                clients.during(cluster, || {
                    actions::perform(cluster, step, &mut times)?;
                    settled::settle(cluster, steps)
                })
            })
        };
        let ((settled, log, census), all_clear) = match callers {
            Some(callers) => callers.during(cluster, passages, work),
            None => work(),
        };
        policies.add(step, started, &times);
        let verified = (callers.as_mut().zip(times.ended).filter(|_| settled.is_ok()))
            .map_or(Ok(()), |(callers, ended)| callers.verify(cluster, ended, passages));
        let breaches = policies.breaches(&std::mem::take(passages), started);
        let before = &std::mem::replace(tasks, cluster.tasks());
        let record = Record {
            features: &cluster.features,
            step,
            times,
            before,
            census: &census,
            after: tasks,
        };
        let judge = |incident: &Incident| {
            Some(Violation::new(record.judge(incident)?, describe(&record, incident, started)))
        };
        let mut violations: Vec<_> = log.incidents.iter().filter_map(judge).collect();
        let missed = all_clear.iter().filter_map(|it| doctor::missed(&record, &log.incidents, it));
        violations.extend(
            missed.map(|it| Violation::new(Oracle::Doctor, describe(&record, it, started))),
        );
        let stopped = Service::WITH_TASKS.iter().filter_map(|it| record.stopped(*it));
        violations.extend(stopped.map(|detail| Violation::new(Oracle::Tasks, detail)));
        violations.extend(breaches.map(|detail| Violation::new(Oracle::Policy, detail)));
        violations.extend(verified.err().map(|error| Violation::new(Oracle::Policy, error)));
        match settled.and_then(|()| settled::imbalance(cluster)) {
            Ok(uneven) => violations.extend(uneven.map(|it| Violation::new(Oracle::Balance, it))),
            Err(error) => violations.push(Violation::new(Oracle::Status, error)),
        }
        (log.responses, violations)
    }
}

/// Prints and keeps one line for each oracle that is violated.
fn report(violations: Vec<Violation>, outcome: &mut Outcome) {
    let mut kinds: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for Violation { oracle, detail } in violations {
        kinds.entry(oracle).or_default().push(detail);
    }
    for (oracle, details) in kinds {
        let detail = match &details[..] {
            [first, .., last] => format!("{} times; first {first}; last {last}", details.len()),
            only => only.concat(),
        };
        eprintln!("  VIOLATED {oracle}: {detail}");
        outcome.failures.push(Violation { oracle, detail });
    }
}

fn describe(
    record: &Record<'_>,
    Incident { entry, at, kind, detail }: &Incident,
    started: Instant,
) -> String {
    let task = match kind {
        Kind::Broken(flow) | Kind::Stalled(flow) | Kind::Moved(flow) => {
            record.census.get_key_value(&flow.task)
        }
        _ => None,
    };
    let task =
        task.map(|(id, (task, _))| format!(", task {id} on {}", task.host)).unwrap_or_default();
    // A second or more means that a segment was retransmitted.
    let duration = match kind {
        Kind::Failed { began, .. } => format!(", request of {:.1?}", *at - *began),
        _ => String::new(),
    };
    let Entry { address, service, .. } = entry;
    format!("after {:.1?} at {address} ({service}{task}{duration}): {detail}", *at - started)
}

/// In UTC, as in the daemons' logs.
fn time_of_day() -> String {
    let seconds = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    format!("{:02}:{:02}:{:02}", seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60)
}

fn log(lab: &Lab, host: Host) -> String {
    fs::read_to_string(lab.log(host.name())).unwrap_or_default()
}

/// A daemon survives the panic of one of its requests or loops.
fn panics(lab: &Lab) -> impl Iterator<Item = Violation> {
    Host::ALL.into_iter().filter_map(|host| {
        let log = log(lab, host);
        let line = log.lines().find(|line| line.contains("panicked"))?;
        Some(Violation::new(Oracle::Status, format!("{host}: {line}")))
    })
}

fn keep_logs(cluster: &Cluster) -> Result<PathBuf> {
    let parent = target().join("chaos");
    fs::create_dir_all(&parent)?;
    let mut numbered =
        (1..).map(|number: u32| parent.join(format!("{}-{number}", cluster.lab.prefix())));
    let directory = numbered.find(|it| !it.exists()).expect("numbers do not run out");
    fs::create_dir(&directory)?;
    for host in Host::ALL {
        // It has none if it never started.
        let _ = fs::copy(cluster.lab.log(host.name()), directory.join(format!("{host}.log")));
    }
    let tasks = cluster.operator(None).ask("service ps --no-trunc web edge db");
    fs::write(directory.join("tasks.txt"), tasks.unwrap_or_else(|error| format!("{error:#}\n")))?;
    Ok(directory)
}
