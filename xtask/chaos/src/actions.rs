//! Performs a step: commands through the CLI, and faults through the lab.

use std::cell::RefCell;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_tests::lab::faults::Traffic;
use shoal_tests::lab::tasks::Task;
use shoal_tests::lab::wait_for;

use crate::cluster::{Cluster, Operator};
use crate::plan::{Action, Feature, Host, Service, Step};
use crate::plant;
use crate::rules::Admitted;

/// None of the clients.
const BANNED: &str = "203.0.113.7/32";
const DEADLINE: Duration = Duration::from_secs(60);
/// With the time for a failover, this makes the 5 s within which a task is ejected.
const EJECTION: Duration = Duration::from_secs(3);

struct Performer<'a> {
    cluster: &'a Cluster,
    operator: Operator<'a>,
    step: &'a Step,
    sidelined: Option<Task>,
    policy_changes: RefCell<&'a mut Vec<PolicyChange>>,
}

/// When a step's faults happened.
#[derive(Default)]
pub struct Times {
    /// How long it took to inflict each fault that loses packets or a task.
    pub blows: Vec<Range<Instant>>,
    /// When the last action had ended.
    pub ended: Option<Instant>,
    /// The ID of the task that is drained or frozen.
    pub sidelined: Option<String>,
    pub policy_changes: Vec<PolicyChange>,
}

/// A command that has changed the policy of `web`, or has tried to.
#[derive(Clone)]
pub struct PolicyChange {
    pub admitted: Admitted,
    pub command: Range<Instant>,
    /// Whether the command has waited until the kernels had the change.
    pub is_confirmed: bool,
}

pub fn perform(cluster: &Cluster, step: &Step, times: &mut Times) -> Result<()> {
    let sidelines = step.has(|it| matches!(it, Action::DrainTask | Action::FreezeTask));
    let sidelined = sidelines.then(|| cluster.process(Service::Web)).transpose()?;
    times.sidelined = sidelined.as_ref().map(|task| task.id.clone());
    let (operator, policy_changes) =
        (cluster.operator(Some(step)), RefCell::new(&mut times.policy_changes));
    let performer = Performer { cluster, operator, step, sidelined, policy_changes };
    for action in &step.actions {
        let start = Instant::now();
        performer.begin(*action).with_context(|| format!("cannot begin `{action}`"))?;
        if Step::from(*action).loses_packets() || matches!(action, Action::KillTask(_)) {
            times.blows.push(start..Instant::now());
        } else if *action == Action::FreezeTask {
            times.blows.push(start..start + EJECTION);
        }
    }
    std::thread::sleep(Duration::from_secs(step.seconds));
    for action in step.actions.iter().rev() {
        performer.end(*action).with_context(|| format!("cannot end `{action}`"))?;
    }
    times.ended = Some(Instant::now());
    Ok(())
}

impl Performer<'_> {
    fn begin(&self, action: Action) -> Result<()> {
        let (cluster, lab) = (self.cluster, &self.cluster.lab);
        match action {
            Action::Scale(least) if cluster.has(Feature::Autoscaling) => self.update(
                Service::Web,
                &format!("--replicas-min {least} --replicas-max {}", least + 2),
            ),
            Action::Scale(replicas) => self.run(&format!("service scale -d web={replicas}")),
            Action::Update => self.release("--update-order stop-first"),
            Action::StartFirst => self.release("--update-order start-first"),
            Action::Canary => {
                self.release("--canary 20%")?;
                // Clients use it for a while.
                std::thread::sleep(Duration::from_secs(3));
                Ok(())
            }
            Action::Ban => self.ban("add"),
            Action::Rotate if cluster.has(Feature::Encryption) => {
                self.run("update --rotate-node-keys")
            }
            Action::Rotate => self.run("ca --rotate"),
            Action::Drain(host) => self.run(&format!("node update --availability drain {host}")),
            Action::StopDb => self.run("service scale -d db=0"),
            Action::RemoveDb => self.run("service rm db"),
            Action::MoveDb(host) => {
                // Releases before 0.3.0 lack the command.
                let can_move = self.operator.ask("volume move --help").is_ok();
                if can_move && cluster.process(Service::Db)?.host != host.name() {
                    // A host that the database has left keeps an outdated copy.
                    self.run(&format!("volume move --replace data {host}"))?;
                }
                Ok(())
            }
            Action::BadImage(service) => self.fail_update(service, "--image rootfs:/mistyped"),
            Action::CrashLoop(service) => self.fail_update(service, "--env-add CRASH=1"),
            Action::KillTask(service) => lab.kill_task(&cluster.process(service)?),
            Action::DrainTask => self.command_task("drain"),
            Action::FreezeTask => self.signal_task(Signal::SIGSTOP),
            Action::RemoveBackend => self.change_backend("rm"),
            Action::Policy(edit) => {
                let [flags, _] = cluster.rules().flags(edit);
                self.change_policy(&flags, Admitted::during(edit), self.step.actions[0] == action)
            }
            Action::Restart(host) => lab.stop(host.name(), Signal::SIGTERM),
            Action::Kill(host) => lab.kill(host.name()),
            Action::Freeze(host) => self.signal(host, Signal::SIGSTOP),
            Action::Skew(host) => lab.restart_with_clock(host.name(), "+400d").map(drop),
            Action::Cut(host) => lab.cut(host.name()),
            Action::Reboot(host) => lab.kill_host(host.name()),
            Action::Block(from, to) => lab.block(from.name(), to.name(), Traffic::All),
            Action::Blackout => Host::ALL.iter().try_for_each(|it| lab.kill_host(it.name())),
            Action::Plant(oracle) => plant::plant(cluster, oracle),
        }
    }

    fn end(&self, action: Action) -> Result<()> {
        let lab = &self.cluster.lab;
        match action {
            Action::Canary => self.update(Service::Web, "--canary none"),
            Action::Ban => self.ban("rm"),
            Action::Drain(host) => self.run(&format!("node update --availability active {host}")),
            Action::StopDb => self.run("service scale -d db=1"),
            Action::RemoveDb => self.operator.create(Service::Db),
            Action::BadImage(service) | Action::CrashLoop(service) => {
                self.run(&format!("service rollback -d {service}"))
            }
            Action::DrainTask => self.command_task("resume"),
            Action::FreezeTask => self.signal_task(Signal::SIGCONT),
            Action::RemoveBackend => self.change_backend("add"),
            Action::Policy(edit) => {
                let [_, flags] = self.cluster.rules().flags(edit);
                self.change_policy(&flags, Admitted::USUALLY, self.step.actions == [action])
            }
            Action::Restart(host) | Action::Kill(host) => lab.start(host.name()),
            Action::Freeze(host) => self.signal(host, Signal::SIGCONT),
            Action::Skew(host) => lab.kill(host.name()).and_then(|()| lab.start(host.name())),
            Action::Cut(host) => lab.heal(host.name()),
            Action::Reboot(host) => lab.boot(host.name()),
            Action::Block(from, to) => lab.unblock(from.name(), to.name()),
            Action::Blackout => Host::ALL.iter().try_for_each(|it| lab.boot(it.name())),
            Action::Scale(_)
            | Action::Update
            | Action::StartFirst
            | Action::Rotate
            | Action::MoveDb(_)
            | Action::KillTask(_)
            | Action::Plant(_) => Ok(()),
        }
    }

    fn run(&self, line: &str) -> Result<()> {
        self.operator.run(line).map(drop)
    }

    fn update(&self, service: Service, flags: &str) -> Result<()> {
        self.run(&format!("service update -d {flags} {service}"))
    }

    /// Updates `web` to its next version.
    fn release(&self, flags: &str) -> Result<()> {
        let version = self.cluster.version.fetch_add(1, Ordering::Relaxed) + 1;
        self.update(Service::Web, &format!("{flags} --env-add VERSION={version}"))
    }

    fn fail_update(&self, service: Service, flags: &str) -> Result<()> {
        self.update(service, flags)?;
        wait_for("the update to pause", DEADLINE, || {
            let state = self.operator.update_state(service)?;
            ensure!(state == "paused", "it is {state}");
            Ok(())
        })
    }

    fn ban(&self, verb: &str) -> Result<()> {
        let flags = format!("--deny-from-{verb} {BANNED}");
        [Service::Web, Service::Db].into_iter().try_for_each(|it| self.update(it, &flags))
    }

    /// * `is_settled` - no other action has begun, so the command can wait for the nodes.
    fn change_policy(&self, flags: &str, admitted: Admitted, is_settled: bool) -> Result<()> {
        let start = Instant::now();
        let is_confirmed =
            is_settled && self.operator.ask(&format!("service update {flags} web")).is_ok();
        let outcome = if is_confirmed { Ok(()) } else { self.update(Service::Web, flags) };
        let command = start..Instant::now();
        self.policy_changes.borrow_mut().push(PolicyChange { admitted, command, is_confirmed });
        outcome
    }

    fn change_backend(&self, verb: &str) -> Result<()> {
        let address = self.cluster.backends()[0];
        let backend =
            if verb == "add" { self.cluster.backend(address) } else { address.to_string() };
        self.update(Service::Legacy, &format!("--backend-{verb} {backend}"))
    }

    /// The sidelined task, unless a fault or the autoscaler has ended it.
    fn sidelined(&self) -> Option<&Task> {
        self.sidelined.as_ref().filter(|task| self.cluster.lab.tasks().contains(task))
    }

    fn command_task(&self, verb: &str) -> Result<()> {
        wait_for("a command to succeed", DEADLINE, || {
            let line = self.sidelined().map(|task| format!("task {verb} {}", task.id));
            line.map_or(Ok(()), |line| self.operator.ask(&line).map(drop))
        })
    }

    fn signal_task(&self, signal: Signal) -> Result<()> {
        Ok(self.sidelined().map_or(Ok(()), |task| kill(Pid::from_raw(task.pid), signal))?)
    }

    fn signal(&self, host: Host, signal: Signal) -> Result<()> {
        let pid = self.cluster.lab.daemon_pid(host.name()).context("its daemon has exited")?;
        Ok(kill(Pid::from_raw(pid), signal)?)
    }
}
