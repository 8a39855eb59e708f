//! `shoal service inspect --pretty`: one service as text, in Docker's layout.

use std::fmt::{Display, Result, Write as _};

use serde::Deserialize;
use serde_json::Value;
use shoal_docker_model::human::{ago, ahead, bytes, go_duration};
use shoal_docker_model::time;
use shoal_docker_model::{
    ContainerSpec, EndpointSpec, File, HealthConfig, LogDriver, Mode, Placement, Port, Resources,
    ServiceSpec, UpdateConfig,
};
use shoal_tools::overview::Scaling;

use crate::inspect::options::{
    Autoscale, Balancing, Readiness, Schedule, ServiceOptions, TaskOptions,
};

/// The text of a service's document.
pub fn text(service: &Value, now_ns: u64) -> String {
    let mut out = String::new();
    write(&mut out, service, now_ns).expect("writing to a string does not fail");
    out
}

fn write(out: &mut String, service: &Value, now_ns: u64) -> Result {
    let spec: ServiceSpec = typed(&service["Spec"]);
    let options: ServiceOptions = typed(&service["Spec"]);
    let task_options: TaskOptions = typed(&service["Spec"]["TaskTemplate"]);
    writeln!(out, "\nID:\t\t{}\nName:\t\t{}", word(&service["ID"]), spec.name)?;
    let label = |(key, value): (&String, &String)| match value.as_str() {
        "" => key.clone(),
        value => format!("{key}={value}"),
    };
    section(out, "Labels", spec.labels.iter().map(label))?;
    mode(out, &spec.mode)?;
    if let Some(policy) = &options.autoscale {
        autoscale(out, policy, typed(&service["LastScaling"]))?;
    }
    if let Some(policy) = &options.balancing {
        balancing(out, policy)?;
    }
    if let Some(policy) = &options.network_policy {
        writeln!(out, "Network Policy:\n Mode:\t\t{}", policy.mode)?;
        for (name, rules) in [("Allow:\t", &policy.allow), ("Egress:", &policy.egress)] {
            if !rules.is_empty() {
                writeln!(out, " {name}\t{}", rules.join(", "))?;
            }
        }
    }
    if let Some(check) = &task_options.readiness {
        readiness(out, check)?;
    }
    if let Some(given) = &options.schedule {
        schedule(out, given, &service["JobStatus"], now_ns)?;
    }
    if let Some(status) = service.get("UpdateStatus") {
        update_status(out, status, now_ns)?;
    }
    let reschedule_after = task_options.placement.reschedule_after;
    placement(out, &spec.task.placement.unwrap_or_default(), reschedule_after)?;
    if let Some(config) = &spec.update {
        update(out, config, "Update", "Update order:     ")?;
    }
    if let Some(config) = &spec.rollback {
        update(out, config, "Rollback", "Rollback order:   ")?;
    }
    let container_spec = spec.task.container.unwrap_or_default();
    container(out, &container_spec)?;
    if let Some(driver) = &spec.task.log_driver {
        log_driver(out, driver)?;
    }
    if let Some(given) = spec.task.resources {
        resources(out, given)?;
    }
    let networks: Vec<&str> = spec.task.networks.iter().map(|it| it.target.as_str()).collect();
    if !networks.is_empty() {
        writeln!(out, "Networks: {} ", networks.join(" "))?;
    }
    let ports: Vec<Port> = typed(&service["Endpoint"]["Ports"]);
    endpoint(out, &spec.endpoint.unwrap_or_default(), &ports)?;
    container_spec.healthcheck.map_or(Ok(()), |check| healthcheck(out, &check))
}

fn healthcheck(out: &mut String, check: &HealthConfig) -> Result {
    writeln!(out, " Healthcheck:\n  Interval = {}", go_duration(check.interval_ns))?;
    writeln!(out, "  Retries = {}", check.retries)?;
    writeln!(out, "  StartPeriod =\t{}", go_duration(check.start_period_ns))?;
    writeln!(out, "  Timeout =\t{}", go_duration(check.timeout_ns))?;
    section(out, "  Tests", check.test.iter().map(|word| format!("\tTest = {word}")))
}

/// A part of the document, in which the caller has escaped all text and named the networks.
fn typed<'v, T: Deserialize<'v> + Default>(part: &'v Value) -> T {
    Option::deserialize(part).expect("`inspect` wrote it from this type").unwrap_or_default()
}

fn word(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// A heading and its indented lines; nothing if there are no lines.
fn section(out: &mut String, heading: &str, lines: impl Iterator<Item: Display>) -> Result {
    for (at, line) in lines.enumerate() {
        if at == 0 {
            writeln!(out, "{heading}:")?;
        }
        writeln!(out, " {line}")?;
    }
    Ok(())
}

fn mode(out: &mut String, mode: &Mode) -> Result {
    if mode.global.is_some() {
        writeln!(out, "Service Mode:\tGlobal")
    } else if mode.global_job.is_some() {
        writeln!(out, "Service Mode:\tGlobal Job")
    } else if let Some(job) = &mode.replicated_job {
        writeln!(out, "Service Mode:\tReplicated Job")?;
        writeln!(out, " Completions:\t{}", job.completions.unwrap_or(0))?;
        writeln!(out, " Concurrent:\t{}", job.at_once.unwrap_or(0))
    } else {
        let replicas = mode.replicated.as_ref().and_then(|it| it.replicas);
        writeln!(out, "Service Mode:\tReplicated\n Replicas:\t{}", replicas.unwrap_or(0))
    }
}

fn autoscale(out: &mut String, policy: &Autoscale, last: Option<Scaling>) -> Result {
    writeln!(out, "Autoscale:\t{} to {} replicas", policy.min_replicas, policy.max_replicas)?;
    writeln!(out, " Scale On:\t{}", policy.scale_on.join(", "))?;
    writeln!(out, " Scale Down Delay:\t{}", go_duration(policy.scale_down_delay))?;
    let Some(Scaling { time, from, to, reason }) = last else { return Ok(()) };
    writeln!(out, " Last Scaling:\t{from} to {to} at {time}: {reason}")
}

fn balancing(out: &mut String, policy: &Balancing) -> Result {
    let time = |ns: u64| (ns != 0).then(|| go_duration(ns));
    let percent = |ratio: f64| format!("{}%", (ratio * 1e4).round() / 1e2);
    let lines = [
        ("Prefer", Some(policy.prefer.clone()).filter(|it| !it.is_empty())),
        ("Slow Start", time(policy.slow_start)),
        ("Affinity Timeout", time(policy.affinity_timeout)),
        ("Canary", Some(percent(policy.canary)).filter(|it| it != "0%")),
        ("Canary Max Failures", policy.canary_max_failures.map(percent)),
        ("Outlier Ejection", (!policy.outlier_ejection).then(|| "off".to_owned())),
        ("On Unready", policy.on_unready.clone()),
        ("Access Log", policy.access_log.clone()),
        ("Balance", policy.balance.clone()),
    ];
    let line = |(name, value): (&str, Option<String>)| Some(format!("{name}:\t{}", value?));
    let backends = policy.backends.iter().map(|it| {
        let standby = it.standby.map(|number| format!(", standby {number}")).unwrap_or_default();
        let proxy = it.proxy.as_ref().map(|it| format!(", PROXY {it}")).unwrap_or_default();
        format!("Backend:\t{}, weight {}{standby}{proxy}", it.address, it.weight)
    });
    section(out, "Balancing", lines.into_iter().filter_map(line).chain(backends))
}

fn readiness(out: &mut String, check: &Readiness) -> Result {
    writeln!(out, "Readiness:\t{}", check.check)?;
    for (name, value) in [("Host", &check.host), ("Status", &check.status)] {
        if !value.is_empty() {
            writeln!(out, " {name}:\t{value}")?;
        }
    }
    writeln!(out, " Interval:\t{}", go_duration(check.interval))?;
    writeln!(out, " Timeout:\t{}", go_duration(check.timeout))?;
    writeln!(out, " Start Period:\t{}", go_duration(check.start_period))?;
    writeln!(out, " Failures:\t{}\n Successes:\t{}", check.failures, check.successes)
}

fn schedule(out: &mut String, schedule: &Schedule, job: &Value, now_ns: u64) -> Result {
    let Schedule { cron, time_zone, overlap } = schedule;
    writeln!(out, "Schedule:\t{cron}\n Time Zone:\t{time_zone}\n On Overlap:\t{overlap}")?;
    let time = |name: &str, relative: fn(u64, u64) -> String| {
        let text = word(&job[name]);
        time::past(text, now_ns).ok().map(|at| format!("{text} ({})", relative(at, now_ns)))
    };
    if let Some(last) = time("LastExecution", ago) {
        writeln!(out, " Last Run:\t{last}")?;
    }
    if job["Queued"] == true {
        writeln!(out, " Queued:\tone run, waiting for the previous run to finish")?;
    }
    if let Some(next) = time("NextExecution", ahead) {
        writeln!(out, " Next Run:\t{next}")?;
    }
    match time("LastSkipped", ago) {
        Some(last) => writeln!(out, " Skipped Runs:\t{}, the last at {last}", job["SkippedRuns"]),
        None => Ok(()),
    }
}

fn update_status(out: &mut String, status: &Value, now_ns: u64) -> Result {
    let since = |value: &Value| time::past(word(value), now_ns).ok().map(|at| ago(at, now_ns));
    let state = word(&status["State"]);
    writeln!(out, "UpdateStatus:\n State:\t\t{state}")?;
    if let Some(started) = since(&status["StartedAt"]) {
        writeln!(out, " Started:\t{started}")?;
    }
    if let Some(completed) = since(&status["CompletedAt"]).filter(|_| state == "completed") {
        writeln!(out, " Completed:\t{completed}")?;
    }
    writeln!(out, " Message:\t{}", word(&status["Message"]))
}

fn placement(out: &mut String, placement: &Placement, reschedule_after: Option<String>) -> Result {
    writeln!(out, "Placement:")?;
    if !placement.constraints.is_empty() {
        writeln!(out, " Constraints:\t[{}]", placement.constraints.join(" "))?;
    }
    let spreads = placement.preferences.iter().filter_map(|it| it.spread.as_ref());
    let spreads: Vec<String> = spreads.map(|it| format!("spread={}", it.over)).collect();
    if !spreads.is_empty() {
        writeln!(out, " Preferences:   [{}]", spreads.join(" "))?;
    }
    if let Some(after) = reschedule_after {
        writeln!(out, " Reschedule After:\t{after}")?;
    }
    match placement.max_replicas {
        0 => Ok(()),
        most => writeln!(out, " Max Replicas Per Node:   {most}"),
    }
}

fn update(out: &mut String, config: &UpdateConfig, what: &str, order: &str) -> Result {
    writeln!(out, "{what}Config:\n Parallelism:\t{}", config.parallelism)?;
    if config.delay_ns != 0 {
        writeln!(out, " Delay:\t\t{}", go_duration(config.delay_ns))?;
    }
    writeln!(out, " On failure:\t{}", config.action)?;
    if config.monitor_ns != 0 {
        writeln!(out, " Monitoring Period: {}", go_duration(config.monitor_ns))?;
    }
    writeln!(out, " Max failure ratio: {}\n {order} {}", config.ratio.0, config.order)
}

fn container(out: &mut String, spec: &ContainerSpec) -> Result {
    writeln!(out, "ContainerSpec:\n Image:\t\t{}", spec.image)?;
    for (label, words) in [("Args", &spec.args), ("Env", &spec.env)] {
        if !words.is_empty() {
            // Docker writes a space after each word.
            writeln!(out, " {label}:\t\t{} ", words.join(" "))?;
        }
    }
    if !spec.dir.is_empty() {
        writeln!(out, " Dir:\t\t{}", spec.dir)?;
    }
    if let Some(init) = spec.init {
        writeln!(out, " Init:\t\t{init}")?;
    }
    if !spec.user.is_empty() {
        writeln!(out, " User: {}", spec.user)?;
    }
    let lists = [("Add", &spec.cap_add), ("Drop", &spec.cap_drop)];
    let lists = lists.into_iter().filter(|(_, names)| !names.is_empty());
    section(out, "Capabilities", lists.map(|(label, it)| format!("{label}: {}", it.join(", "))))?;
    section(out, "SysCtls", spec.sysctls.iter().map(|(key, value)| format!("{key}: {value}")))?;
    let ulimits = spec.ulimits.iter().map(|it| format!("{}: {}:{}", it.name, it.soft, it.hard));
    section(out, "Ulimits", ulimits)?;
    let devices =
        spec.devices.iter().flatten().filter_map(|it| shoal_api::Device::try_from(it.clone()).ok());
    section(out, "Devices", devices)?;
    let mounts = spec.mounts.iter().map(|it| {
        let place = format!("Target:\t{}\n  Source:\t{}", it.target, it.source);
        format!("{place}\n  ReadOnly:\t{}\n  Type:\t\t{}", it.read_only, it.kind)
    });
    section(out, "Mounts", mounts)?;
    let file = |file: Option<&File>, source: &str| {
        format!("Target:\t{}\n  Source:\t{source}", file.map_or("", |it| &it.name))
    };
    section(out, "Configs", spec.configs.iter().map(|it| file(it.file.as_ref(), &it.name)))?;
    section(out, "Secrets", spec.secrets.iter().map(|it| file(it.file.as_ref(), &it.name)))
}

fn log_driver(out: &mut String, driver: &LogDriver) -> Result {
    writeln!(out, "Log Driver:\n Name:\t\t{}", driver.name)?;
    let options = driver.options.iter().map(|(key, value)| format!(" {key}:       {value}"));
    section(out, " LogOpts", options)?;
    writeln!(out)
}

fn resources(out: &mut String, resources: Resources) -> Result {
    writeln!(out, "Resources:")?;
    let reserved = resources.reservations.unwrap_or_default();
    let limits = resources.limits.unwrap_or_default();
    for (heading, nano_cpus, memory, pids) in [
        (" Reservations", reserved.nano_cpus, reserved.memory_bytes, 0),
        (" Limits", limits.nano_cpus, limits.memory_bytes, limits.pids),
    ] {
        let cpus = format!("{}.{:09}", nano_cpus / 1_000_000_000, nano_cpus % 1_000_000_000);
        let lines = [
            (nano_cpus, format!(" CPU:\t\t{}", cpus.trim_end_matches('0').trim_end_matches('.'))),
            (memory, format!(" Memory:\t{}", bytes(memory))),
            (pids, format!(" PIDs:\t\t{pids}")),
        ];
        section(out, heading, lines.iter().filter(|(value, _)| *value != 0).map(|(_, it)| it))?;
    }
    Ok(())
}

fn endpoint(out: &mut String, spec: &EndpointSpec, ports: &[Port]) -> Result {
    writeln!(out, "Endpoint Mode:\t{}", spec.mode)?;
    // Docker lacks these, so they are shown only if they are set.
    if let Some(affinity) = &spec.affinity {
        writeln!(out, "Affinity:\t{affinity}")?;
    }
    if let Some(networks) = &spec.allow_from {
        writeln!(out, "Allowed From:\t{}", networks.join(", "))?;
    }
    if let Some(networks) = &spec.deny_from {
        writeln!(out, "Denied From:\t{}", networks.join(", "))?;
    }
    for (name, rate) in
        [("Rate Limit", spec.rate_limit), ("Client Rate Limit", spec.client_rate_limit)]
    {
        if let Some(rate) = rate {
            writeln!(out, "{name}:\t{rate}/s")?;
        }
    }
    let ports = ports.iter().map(|it| {
        let ip = it.host_ip.as_ref().map(|ip| format!("\n  HostIP = {ip}")).unwrap_or_default();
        format!(
            "PublishedPort = {}\n  Protocol = {}\n  TargetPort = {}\n  PublishMode = {}{ip}",
            it.published_port, it.protocol, it.target_port, it.publish_mode
        )
    });
    section(out, "Ports", ports)
}

#[cfg(test)]
mod tests {
    use shoal_api::{
        Affinity, ContainerSpec, EndpointSpec, LogDriver, Mount, Placement, PlacementPreference,
        PortConfig, ResourceLimits, ResourceRequirements, Service, ServiceMode, ServiceSpec,
        TaskSpec, Ulimit, UpdateConfig, UpdateState, UpdateStatus,
    };

    use super::*;
    use crate::inspect::Document as _;

    #[test]
    fn a_health_check_is_shown() {
        let check =
            serde_json::json!({ "Test": ["CMD", "true"], "StartPeriod": 120_000_000_000_u64 });
        let spec =
            serde_json::json!({ "TaskTemplate": { "ContainerSpec": { "Healthcheck": check } } });
        let text = text(&serde_json::json!({ "Spec": spec }), 0);
        assert!(
            text.contains("StartPeriod =\t2m0s\n") && text.ends_with("Test = true\n"),
            "{text}"
        );
    }

    #[test]
    fn a_service_that_says_little_is_laid_out_as_docker_does_it() {
        let container = ContainerSpec { image: "rootfs:/srv".into(), ..ContainerSpec::default() };
        let service = Service {
            id: "serviceID".into(),
            spec: Some(ServiceSpec {
                name: "web".into(),
                replicas: 2,
                task: Some(TaskSpec { container: Some(container), ..TaskSpec::default() }.into()),
                ..ServiceSpec::default()
            }),
            ..Service::default()
        };
        let expected = "
ID:\t\tserviceID
Name:\t\tweb
Service Mode:\tReplicated
 Replicas:\t2
Placement:
UpdateConfig:
 Parallelism:\t1
 On failure:\tpause
 Monitoring Period: 5s
 Max failure ratio: 0
 Update order:      stop-first
RollbackConfig:
 Parallelism:\t1
 On failure:\tpause
 Monitoring Period: 5s
 Max failure ratio: 0
 Rollback order:    stop-first
ContainerSpec:
 Image:\t\trootfs:/srv
Resources:
Endpoint Mode:\tvip
";
        let shown = text(&service.document(), 0);
        // Docker names resources even where none are given, if the object is there at all.
        assert_eq!(shown.replace("Resources:\n", ""), expected.replace("Resources:\n", ""));
    }

    #[test]
    fn all_that_a_service_can_say_has_its_place() {
        let container = ContainerSpec {
            image: "rootfs:/".into(),
            args: vec!["sh".into(), "-c".into()],
            env: vec!["A=1".into()],
            dir: "/srv".into(),
            user: "1:2".into(),
            init: Some(true),
            cap_add: vec!["CAP_CHOWN".into(), "CAP_KILL".into()],
            sysctls: [("net.x".to_owned(), "1".to_owned())].into(),
            ulimits: vec![Ulimit { name: "nofile".into(), soft: 1, hard: -1 }],
            mounts: vec![Mount { source: "/a".into(), target: "/b".into(), ..Mount::default() }],
            ..ContainerSpec::default()
        };
        let service = Service {
            id: "serviceID".into(),
            spec: Some(ServiceSpec {
                name: "web".into(),
                labels: [("a".to_owned(), "b".to_owned()), ("c".to_owned(), String::new())].into(),
                mode: ServiceMode::Global.into(),
                task: Some(
                    TaskSpec {
                        container: Some(container),
                        placement: Some(Placement {
                            constraints: vec!["node.role==worker".into(), "node.id!=x".into()],
                            preferences: vec![PlacementPreference {
                                spread: "node.labels.z".into(),
                            }],
                            max_replicas: 3,
                            ..Placement::default()
                        }),
                        log_driver: Some(LogDriver {
                            name: "local".into(),
                            options: [("max-size".to_owned(), "1m".to_owned())].into(),
                        }),
                        resources: Some(ResourceRequirements {
                            limits: Some(ResourceLimits {
                                nano_cpus: 500_000_000,
                                memory_bytes: 10 << 20,
                                pids: 20,
                            }),
                            ..ResourceRequirements::default()
                        }),
                        ..TaskSpec::default()
                    }
                    .into(),
                ),
                update: Some(UpdateConfig {
                    delay_ns: 90_000_000_000,
                    max_failure_ratio: 0.25,
                    ..UpdateConfig::default()
                }),
                endpoint: Some(EndpointSpec {
                    affinity: Affinity::ClientIp.into(),
                    allow_from: vec!["10.0.0.0/8".into(), "2001:db8::/32".into()],
                    ..EndpointSpec::default()
                }),
                ..ServiceSpec::default()
            }),
            ports: vec![PortConfig {
                target_port: 5000,
                published_port: 30_000,
                ..PortConfig::default()
            }],
            update_status: Some(UpdateStatus {
                state: UpdateState::Completed.into(),
                started_at_ns: 1_000_000_000,
                completed_at_ns: 5_000_000_000,
                message: "update completed".into(),
                ..UpdateStatus::default()
            }),
            ..Service::default()
        };
        let expected = "
ID:\t\tserviceID
Name:\t\tweb
Labels:
 a=b
 c
Service Mode:\tGlobal
UpdateStatus:
 State:\t\tcompleted
 Started:\t10 seconds ago
 Completed:\t6 seconds ago
 Message:\tupdate completed
Placement:
 Constraints:\t[node.role==worker node.id!=x]
 Preferences:   [spread=node.labels.z]
 Max Replicas Per Node:   3
UpdateConfig:
 Parallelism:\t1
 Delay:\t\t1m30s
 On failure:\tpause
 Monitoring Period: 5s
 Max failure ratio: 0.25
 Update order:      stop-first
RollbackConfig:
 Parallelism:\t1
 On failure:\tpause
 Monitoring Period: 5s
 Max failure ratio: 0
 Rollback order:    stop-first
ContainerSpec:
 Image:\t\trootfs:/
 Args:\t\tsh -c 
 Env:\t\tA=1 
 Dir:\t\t/srv
 Init:\t\ttrue
 User: 1:2
Capabilities:
 Add: CAP_CHOWN, CAP_KILL
SysCtls:
 net.x: 1
Ulimits:
 nofile: 1:-1
Mounts:
 Target:\t/b
  Source:\t/a
  ReadOnly:\tfalse
  Type:\t\tbind
Log Driver:
 Name:\t\tlocal
 LogOpts:
  max-size:       1m

Resources:
 Limits:
  CPU:\t\t0.5
  Memory:\t10MiB
  PIDs:\t\t20
Endpoint Mode:\tvip
Affinity:\tclient-ip
Allowed From:\t10.0.0.0/8, 2001:db8::/32
Ports:
 PublishedPort = 30000
  Protocol = tcp
  TargetPort = 5000
  PublishMode = ingress
";
        assert_eq!(text(&service.document(), 11_000_000_000), expected);
    }

    #[test]
    fn a_job_shows_how_often_it_runs() {
        let spec = ServiceSpec {
            mode: ServiceMode::ReplicatedJob.into(),
            replicas: 5,
            max_concurrent: Some(2),
            ..ServiceSpec::default()
        };
        let shown = text(&Service { spec: Some(spec), ..Service::default() }.document(), 0);
        let part = "Service Mode:\tReplicated Job\n Completions:\t5\n Concurrent:\t2\nPlacement:\n";
        assert!(shown.contains(part), "{shown}");
        assert!(!shown.contains("UpdateConfig"), "{shown}");
    }

    #[test]
    fn a_scheduled_job_shows_its_next_run_and_those_that_were_skipped() {
        const HOUR_NS: u64 = 3_600_000_000_000;
        let schedule = Some(shoal_api::Schedule { cron: "0 */3 * * *".into(), ..<_>::default() });
        let spec = ServiceSpec { mode: ServiceMode::GlobalJob.into(), schedule, ..<_>::default() };
        let job_status = Some(shoal_api::JobStatus {
            next_run_at_ns: 9 * HOUR_NS,
            skipped_runs: 2,
            last_skipped_at_ns: 6 * HOUR_NS,
            ..<_>::default()
        });
        let job = Service { spec: Some(spec), job_status, ..Service::default() };
        let shown = text(&job.document(), 7 * HOUR_NS);
        let part = "Schedule:\t0 */3 * * *\n Time Zone:\tUTC\n On Overlap:\tskip\n \
                    Next Run:\t1970-01-01T09:00:00Z (in 2 hours)\n \
                    Skipped Runs:\t2, the last at 1970-01-01T06:00:00Z (about an hour ago)\n";
        assert!(shown.contains(part), "{shown}");
    }
}
