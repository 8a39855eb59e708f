//! Findings about one service: its update, tasks, runs, external backends and connections.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_api::{
    ErrorReason, NodeState, Service, ServiceMode, Task, TaskState, UpdateState, failures,
};
use shoal_docker_model::human::ago;

use crate::finding::{Area, Finding, Severity};
use crate::floods;
use crate::snapshot::Snapshot;

/// For how long a rollback is reported.
const RECENT: Duration = Duration::from_mins(10);

pub(crate) fn examine(state: &Snapshot, service: &Service) -> Vec<Finding> {
    if service.pending_delete {
        return Vec::new();
    }
    let tasks = if service.mode().is_job() { job } else { replicas };
    let checks = [
        update,
        stopped,
        tasks,
        running,
        connections,
        hidden_clients,
        floods::ongoing,
        crate::policy::idle_rules,
    ];
    let mut findings = Vec::from_iter(checks.iter().filter_map(|check| check(state, service)));
    findings.extend(service.servers().iter().filter_map(|it| backend(state, service, &it.address)));
    findings.extend(service.name_problems().map(|problem| {
        let finding = Area::Service.warning(service.name(), format!("external backend {problem}"));
        finding.fix("Check the name with `getent hosts` on the leader.")
    }));
    findings
}

fn details(service: &Service) -> String {
    format!("See `shoal service ps --no-trunc {0}` and `shoal service logs {0}`.", service.name())
}

/// The error of the newest of these tasks that has one.
fn newest_error<'t>(state: &Snapshot, tasks: impl Iterator<Item = &'t Task>) -> Option<String> {
    let task = tasks
        .filter(|it| it.error().is_some())
        .max_by_key(|it| it.meta.map(|it| it.created_at_ns))?;
    Some(format!("{}: {}", state.name(task), task.error()?))
}

/// Why tasks of its present spec and run are missing.
fn cause(state: &Snapshot, service: &Service) -> Option<String> {
    let own = || {
        state
            .tasks(service)
            .filter(|it| !it.is_forwarder() && it.job_iteration == service.job_iteration())
    };
    let wanted = || own().filter(|it| it.desired_state() <= TaskState::Complete);
    let current = wanted().filter(|it| it.spec_version == service.spec_version && state.runs(it));
    let served = BTreeSet::from_iter(current.map(Task::place));
    let failed =
        own().filter(|it| it.failed_at_ns().is_some() && it.spec_version == service.spec_version);
    let is_down =
        |it: &&Task| state.node(&it.node_id).is_some_and(|it| it.state() == NodeState::Down);
    newest_error(state, wanted().filter(|it| it.state() < TaskState::Running))
        .or_else(|| newest_error(state, failed.filter(|it| !served.contains(&it.place()))))
        .or_else(|| Some(format!("{}: the node is down", state.name(wanted().find(is_down)?))))
}

fn update(state: &Snapshot, service: &Service) -> Option<Finding> {
    let (name, status) = (service.name(), service.update_status.as_ref()?);
    let since = |it: &&Task| it.meta.is_some_and(|it| it.created_at_ns >= status.started_at_ns);
    let failure = newest_error(state, state.tasks(service).filter(since));
    let rollback = format!("`shoal service rollback {name}`");
    match status.state() {
        UpdateState::RollbackPaused => {
            let message =
                format!("rollback paused: {}", failure.as_ref().unwrap_or(&status.message));
            Some(Area::Update.error(name, message).fix("Fix it with another update."))
        }
        UpdateState::Paused => {
            let message =
                failure.map_or_else(|| status.message.clone(), |it| format!("update paused: {it}"));
            Some(
                Area::Update
                    .error(name, message)
                    .fix(format!("Fix it with another update, or run {rollback}.")),
            )
        }
        UpdateState::RollbackCompleted => {
            let why = (status.reason() == ErrorReason::CanaryFailed)
                .then(|| status.message.clone())
                .or(failure)?;
            let at = status.completed_at_ns;
            (Duration::from_nanos(state.now_ns.saturating_sub(at)) < RECENT).then(|| {
                Area::Update.warning(name, format!("rolled back {}: {why}", ago(at, state.now_ns)))
            })
        }
        it if !it.is_unfinished() => None,
        _ if status.member_wait().is_some() => {
            Some(Area::Update.warning(name, service.member_wait()?).fix(details(service)))
        }
        _ => match cause(state, service) {
            Some(cause) => Some(
                Area::Update.warning(name, format!("it waits for {cause}")).fix(details(service)),
            ),
            None => (status.stable_version != 0).then(|| {
                let remedy = format!("Run `shoal service promote {name}` or {rollback}.");
                Area::Update.warning(name, "a canary is running").fix(remedy)
            }),
        },
    }
}

fn stopped(_: &Snapshot, service: &Service) -> Option<Finding> {
    let names = Vec::from_iter(service.stopped_names());
    (!names.is_empty()).then(|| {
        Area::Service
            .warning(service.name(), format!("a user has stopped {}", names.join(", ")))
            .fix(format!("Run `shoal task start {}`.", names.join(" ")))
    })
}

fn replicas(state: &Snapshot, service: &Service) -> Option<Finding> {
    let (name, status) = (service.name(), state.statuses.get(&service.id)?);
    let count = format!("{} of {} tasks are running", status.running_tasks, status.desired_tasks);
    let finding = if failures::is_crash_looping(status.crash_loop_at_ns, state.now_ns) {
        let failed = state.tasks(service).filter(|it| it.failed_at_ns().is_some());
        Area::Service
            .error(name, format!("crash loop: {}", newest_error(state, failed).unwrap_or(count)))
    } else if status.running_tasks + (service.stopped_slots.len() as u64) < status.desired_tasks {
        let is_starting =
            |it: &Task| it.state() < TaskState::Running && it.desired_state() <= TaskState::Running;
        let is_outage = status.running_tasks == 0 && !service.ports.is_empty();
        let severity = if is_outage { Severity::Error } else { Severity::Warning };
        match cause(state, service) {
            Some(cause) => Area::Service.error(name, format!("{count}: {cause}")),
            None if state.tasks(service).any(is_starting) => Area::Service.finding(
                severity,
                name,
                format!("{count}, and the others are starting"),
            ),
            None => Area::Service.finding(
                severity,
                name,
                format!("{count}: the others have exited, and are not restarted"),
            ),
        }
    } else if status.desired_tasks == 0 && service.mode() == ServiceMode::Global {
        Area::Service.warning(name, "no active node meets its constraints")
    } else if status.desired_tasks == 0 && status.backends.is_none() && !service.ports.is_empty() {
        let finding =
            Area::Service.warning(name, "it has 0 replicas, so its ports refuse all clients");
        return Some(finding.fix(format!("Run `shoal service scale {name}=1`.")));
    } else {
        return None;
    };
    Some(finding.fix(details(service)))
}

fn job(state: &Snapshot, service: &Service) -> Option<Finding> {
    let (name, run, status) =
        (service.name(), service.job_status?, state.statuses.get(&service.id)?);
    let is_complete = match service.mode() {
        ServiceMode::ReplicatedJob => status.completed_tasks >= service.replicas(),
        _ => status.desired_tasks == 0 && status.completed_tasks > 0,
    };
    let began = ago(run.started_at_ns, state.now_ns);
    let message = match cause(state, service) {
        _ if is_complete => return None,
        Some(cause) => format!("the run that began {began} has not completed: {cause}"),
        None if run.is_overdue() => format!("the run that began {began} still blocks the next one"),
        None => return None,
    };
    Some(Area::Job.error(name, message).fix(details(service)))
}

/// Tasks that run, but do not listen, are not ready, or are ejected.
fn running(state: &Snapshot, service: &Service) -> Option<Finding> {
    let all = || state.tasks(service).filter(|it| !it.is_forwarder() && state.runs(it));
    let (error, count) =
        (newest_error(state, all())?, all().filter(|it| it.error().is_some()).count());
    let message = format!("{count} of {} running tasks receive no traffic: {error}", all().count());
    Some(Area::Service.error(service.name(), message).fix(details(service)))
}

/// Servers that listen on one IP family, and do not see the addresses of clients of the other.
fn hidden_clients(state: &Snapshot, service: &Service) -> Option<Finding> {
    let statuses = || state.tasks(service).filter(|it| state.runs(it)).flat_map(|it| &it.status);
    let nat64 = "only on IPv4, and sees IPv6 clients at pseudo addresses in 240.0.0.0/5";
    let nat46 = "only on IPv6, and sees IPv4 clients inside ::ffff:0:0:0/96";
    let message = match (statuses().any(|it| it.nat64), statuses().any(|it| it.nat46)) {
        (true, true) => format!("one of its servers listens {nat64}; another {nat46}"),
        (true, false) => format!("its server listens {nat64}"),
        (false, true) => format!("its server listens {nat46}"),
        (false, false) => return None,
    };
    let remedy = "If it needs their real addresses, let it listen on both 0.0.0.0 and [::].";
    Some(Area::Listener.ok(service.name(), message).fix(remedy))
}

/// Whether its check elects a primary, as `--on-unready reset` suggests, and one server passes it.
fn has_primary(state: &Snapshot, service: &Service) -> bool {
    let serving = state.tasks(service).filter(|it| state.runs(it) && !it.is_not_ready());
    service.balancing().resets_unready
        && BTreeSet::from_iter(serving.filter_map(Task::external_backend)).len() == 1
}

fn backend(state: &Snapshot, service: &Service, address: &str) -> Option<Finding> {
    let own = || {
        state.tasks(service).filter(|it| {
            it.external_backend() == Some(address) && it.desired_state() == TaskState::Running
        })
    };
    let is_served = own().any(|it| it.drained || state.runs(it) && !it.is_not_ready());
    let severity = if is_served { Severity::Warning } else { Severity::Error };
    let why = newest_error(state, own())
        .or_else(|| (!is_served).then(|| format!("{address}: no node has checked it")))?;
    let has_refused =
        |it: &Task| it.status.as_ref().is_some_and(|it| it.reason() == ErrorReason::CheckRefused);
    if has_primary(state, service) && own().next().is_some() && own().all(has_refused) {
        let message = format!("external backend {why}, as is normal for a standby");
        return Some(Area::Service.ok(service.name(), message));
    }
    let finding =
        Area::Service.finding(severity, service.name(), format!("external backend {why}"));
    Some(finding.fix(
        "Check the server, that its firewall allows the nodes, and that the backend has \
         proxy=v2 only if the server expects the PROXY protocol.",
    ))
}

fn connections(state: &Snapshot, service: &Service) -> Option<Finding> {
    let usage = state.overview.services.iter().find(|it| it.id == service.id)?.usage?;
    let (failed, all) = (usage.failures(), usage.accepted + usage.refused);
    (failed >= 1.0 && failed * 10.0 >= all).then(|| {
        let severity = if usage.refused * 2.0 > all { Severity::Error } else { Severity::Warning };
        let message =
            format!("its tasks refuse or reset {failed:.0} of {all:.0} connections per second");
        Area::Traffic
            .finding(severity, service.name(), message)
            .fix("`shoal flows --failed` shows the clients and ports.")
    })
}
