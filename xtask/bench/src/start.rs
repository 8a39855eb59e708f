//! `bench start`: how long a service's tasks take until all of them run, and what runs them weighs.
//!
//! One host runs tasks by itself, one as containers of its Docker Engine, and one is a stock Docker
//! Swarm of the same engine. All have the same image, are asked by the same command, and begin with
//! nothing.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use shoal_tests::lab::engine::{IMAGE, STOCK};
use shoal_tests::lab::wait::{PAUSE_MIN, poll};
use shoal_tests::lab::{Lab, daemon, wait_for};
use xtask::table::Table;
use xtask::{build, setup};

use super::lab::with_lab;
use super::report::median;

/// What each task is.
const TASK: &str = "sleep";
/// A hundred tasks of a stock Swarm need most of a minute here, and as much to go.
const DEADLINE: Duration = Duration::from_secs(300);

/// How many tasks and how often.
#[derive(clap::Args)]
pub struct Args {
    /// Tasks of the service.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 10, 50, 100])]
    tasks: Vec<usize>,
    /// Rounds; each measures every way once.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Measure this `shoal` instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// Who runs the tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Native,
    Docker,
    Swarm,
}

impl Way {
    /// The stock one comes first: the others are compared with it.
    const ALL: [Self; 3] = [Self::Swarm, Self::Native, Self::Docker];

    fn name(self) -> &'static str {
        match self {
            Self::Native => "Shoal, native",
            Self::Docker => "Shoal, docker",
            Self::Swarm => "stock Docker Swarm",
        }
    }

    fn host(self) -> &'static str {
        match self {
            Self::Native => "n1",
            Self::Docker => "n2",
            Self::Swarm => "n3",
        }
    }

    /// Runs a command that both command lines know.
    fn ask(self, lab: &Lab, args: &[&str]) -> Result<String> {
        match self {
            Self::Swarm => lab.docker(self.host(), args),
            Self::Native | Self::Docker => lab.shoal(self.host(), args),
        }
    }

    /// What must run whether there are tasks or not, without the engine that Shoal finds there.
    fn daemon(self, lab: &Lab) -> Result<Vec<i32>> {
        match self {
            Self::Swarm => lab.engine_pids(self.host()).map(Vec::from),
            Self::Native | Self::Docker => {
                Ok(vec![lab.daemon_pid(self.host()).context("no daemon")?])
            }
        }
    }
}

/// One service's start.
#[derive(Clone, Copy, Debug)]
struct Figures {
    seconds: f64,
    /// Resident megabytes of the daemon while the tasks run.
    daemon: f64,
    /// Megabytes of everything on the host but the tasks, memory that several share counted once.
    all: f64,
}

/// Measures all ways in turn, from the fewest tasks on, and prints their medians.
pub fn run(args: &Args) -> Result<ExitCode> {
    setup::for_test()?;
    let shoal = match &args.binary {
        Some(binary) => binary.canonicalize().context("no such binary")?,
        None => build::shoal(true)?,
    };
    with_lab(Way::ALL.len(), shoal, |lab| {
        prepare(&lab)?;
        let mut table = Table::new(&["tasks", "", "all run, s", "daemon, MB", "beside tasks, MB"]);
        for tasks in &args.tasks {
            let mut figures = [const { Vec::new() }; Way::ALL.len()];
            for round in 1..=args.rounds {
                eprintln!("bench: {tasks} tasks, round {round} of {}", args.rounds);
                for (way, figures) in Way::ALL.into_iter().zip(&mut figures) {
                    let measured = measure(&lab, way, *tasks);
                    figures.push(measured.with_context(|| format!("{} failed", way.name()))?);
                }
            }
            for (way, own) in Way::ALL.into_iter().zip(&figures) {
                table.row(row(*tasks, way, own, &figures[0]));
            }
        }
        println!("\nMedians; in brackets how many times faster than stock\n\n{}", table.render());
        Ok(ExitCode::SUCCESS)
    })
}

/// A cluster of one node each, with the image.
fn prepare(lab: &Lab) -> Result<()> {
    let [native, docker, swarm] = [Way::Native, Way::Docker, Way::Swarm].map(Way::host);
    lab.start_engine(docker, &[])?;
    lab.import_image(docker)?;
    lab.start_engine(swarm, &STOCK)?;
    lab.import_image(swarm)?;
    lab.docker(swarm, &["swarm", "init", "--advertise-addr", &lab.addr(swarm).to_string()])?;
    for host in [native, docker] {
        lab.form_among(&[host.to_owned()], 1)?;
    }
    let archive = lab.dir().join("image.saved").display().to_string();
    lab.docker(docker, &["save", "--output", &archive, IMAGE])?;
    lab.shoal(native, &["image", "load", "--input", &archive])?;
    for (way, runtime) in [(Way::Native, "native"), (Way::Docker, "docker")] {
        let own = way.ask(lab, &["info", "--format", "{{.Runtime}}"])?;
        ensure!(own.starts_with(runtime), "{} runs tasks by {own}", way.name());
    }
    Ok(())
}

/// Starts a service, weighs what runs it, and takes it away again.
fn measure(lab: &Lab, way: Way, tasks: usize) -> Result<Figures> {
    let cgroup = lab.cgroup(way.host()).context("needs cgroups of version 2")?;
    let count = || daemon::processes(&cgroup).into_iter().filter(|pid| !is_launcher(*pid)).count();
    let before = count();
    let replicas = tasks.to_string();
    // What is stopped by force does not wait to be asked.
    let create = ["service", "create", "--detach", "--name", "many", "--stop-signal", "SIGKILL"];
    let task = ["--no-resolve-image", "--replicas", &replicas, IMAGE, TASK, "1d"];
    let started = Instant::now();
    way.ask(lab, &[&create[..], &task].concat())?;
    let all = format!("{tasks}/{tasks}");
    poll("all tasks to run", DEADLINE, PAUSE_MIN, || {
        let running = way.ask(lab, &["service", "ls", "--format", "{{.Replicas}}"])?;
        ensure!(running.trim() == all, "{running} run");
        Ok(())
    })?;
    let seconds = started.elapsed().as_secs_f64();
    let (own, others): (Vec<i32>, _) =
        daemon::processes(&cgroup).into_iter().partition(|pid| is_task(*pid));
    ensure!(own.len() == tasks, "{} processes are said to be {tasks} tasks", own.len());
    let resident = |pid: &i32| memory(*pid, "status", "VmRSS:");
    let shared = |pid: &i32| memory(*pid, "smaps_rollup", "Pss:");
    let figures = Figures {
        seconds,
        daemon: way.daemon(lab)?.iter().map(resident).sum(),
        all: others.iter().map(shared).sum(),
    };
    way.ask(lab, &["service", "rm", "many"])?;
    wait_for("all tasks to go", DEADLINE, || {
        let left = count();
        ensure!(left <= before, "{left} processes instead of {before}");
        Ok(())
    })?;
    Ok(figures)
}

/// The native executor starts it with its first task, and keeps it.
fn is_launcher(pid: i32) -> bool {
    fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.ends_with(b"\0--launcher\0"))
}

fn is_task(pid: i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == TASK)
}

/// Megabytes that a file of a process gives in kilobytes; none of one that has ended.
fn memory(pid: i32, file: &str, field: &str) -> f64 {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(field));
    let kilobytes = line.and_then(|line| line.trim().trim_end_matches(" kB").parse().ok());
    kilobytes.unwrap_or(0.0) / 1e3
}

fn row(tasks: usize, way: Way, own: &[Figures], stock: &[Figures]) -> Vec<String> {
    let middle = |of: fn(&Figures) -> f64| median(own.iter().map(of).collect()).unwrap_or_default();
    let faster = own.iter().zip(stock).map(|(own, stock)| stock.seconds / own.seconds);
    let faster = median(faster.collect()).unwrap_or_default();
    vec![
        tasks.to_string(),
        way.name().to_owned(),
        format!("{:.2} ({faster:.1})", middle(|figures| figures.seconds)),
        format!("{:.0}", middle(|figures| figures.daemon)),
        format!("{:.0}", middle(|figures| figures.all)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_way_is_compared_with_stock_round_by_round() {
        let figures =
            |seconds: [f64; 3]| seconds.map(|seconds| Figures { seconds, daemon: 40.4, all: 90.0 });
        let cells = row(10, Way::Native, &figures([0.5, 1.0, 2.0]), &figures([2.0, 3.0, 4.0]));
        assert_eq!(cells, ["10", "Shoal, native", "1.00 (3.0)", "40", "90"]);
    }

    #[test]
    fn memory_is_read_in_megabytes() {
        let own = i32::try_from(std::process::id()).unwrap();
        let [resident, shared] =
            [memory(own, "status", "VmRSS:"), memory(own, "smaps_rollup", "Pss:")];
        assert!(resident > 1.0 && shared > 0.5, "{resident} {shared}");
        assert!(memory(own, "status", "NoSuchField:").abs() < f64::EPSILON);
    }
}
