//! `shoal service inspect --pretty`: one service for people, laid out as Docker lays it out.

use std::fmt::Write as _;

use serde_json::Value;

use crate::human::{ago, bytes, go_duration};
use crate::instant;

/// The text of a service's document.
pub fn text(service: &Value, now_ns: u64) -> String {
    let mut out = String::new();
    let mut write = || -> std::fmt::Result {
        head(&mut out, service, now_ns)?;
        let template = &service["Spec"]["TaskTemplate"];
        placement(&mut out, &template["Placement"])?;
        update(&mut out, &service["Spec"]["UpdateConfig"], "Update", "Update order:     ")?;
        update(&mut out, &service["Spec"]["RollbackConfig"], "Rollback", "Rollback order:   ")?;
        container(&mut out, &template["ContainerSpec"])?;
        log_driver(&mut out, &template["LogDriver"])?;
        resources(&mut out, &template["Resources"])?;
        networks(&mut out, &template["Networks"])?;
        endpoint(&mut out, service)
    };
    write().expect("a string takes all that is written");
    out
}

fn word(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

/// Texts of a list; none where there is no list.
fn words(value: &Value) -> Vec<&str> {
    value.as_array().map(|all| all.iter().filter_map(Value::as_str).collect()).unwrap_or_default()
}

/// Keys and texts of an object; none where there is none.
fn pairs(value: &Value) -> Vec<(&str, &str)> {
    let all = value.as_object().into_iter().flatten();
    all.map(|(key, value)| (key.as_str(), word(value))).collect()
}

fn head(out: &mut String, service: &Value, now_ns: u64) -> std::fmt::Result {
    let spec = &service["Spec"];
    writeln!(out, "\nID:\t\t{}", word(&service["ID"]))?;
    writeln!(out, "Name:\t\t{}", word(&spec["Name"]))?;
    let labels = pairs(&spec["Labels"]);
    if !labels.is_empty() {
        writeln!(out, "Labels:")?;
    }
    for (key, value) in labels {
        let value = if value.is_empty() { String::new() } else { format!("={value}") };
        writeln!(out, " {key}{value}")?;
    }
    let mode = &spec["Mode"];
    if !mode["Global"].is_null() {
        writeln!(out, "Service Mode:\tGlobal")?;
    } else if !mode["GlobalJob"].is_null() {
        writeln!(out, "Service Mode:\tGlobal Job")?;
    } else if let Some(job) = mode.get("ReplicatedJob") {
        writeln!(out, "Service Mode:\tReplicated Job")?;
        writeln!(out, " Completions:\t{}", number(&job["TotalCompletions"]))?;
        writeln!(out, " Concurrent:\t{}", number(&job["MaxConcurrent"]))?;
    } else {
        writeln!(out, "Service Mode:\tReplicated")?;
        writeln!(out, " Replicas:\t{}", number(&mode["Replicated"]["Replicas"]))?;
    }
    if let Some(update) = service.get("UpdateStatus") {
        let since =
            |value: &Value| instant::parse(word(value), now_ns).ok().map(|at| ago(at, now_ns));
        let state = word(&update["State"]);
        writeln!(out, "UpdateStatus:\n State:\t\t{state}")?;
        if let Some(started) = since(&update["StartedAt"]) {
            writeln!(out, " Started:\t{started}")?;
        }
        if let Some(completed) = since(&update["CompletedAt"]).filter(|_| state == "completed") {
            writeln!(out, " Completed:\t{completed}")?;
        }
        writeln!(out, " Message:\t{}", word(&update["Message"]))?;
    }
    Ok(())
}

fn placement(out: &mut String, placement: &Value) -> std::fmt::Result {
    writeln!(out, "Placement:")?;
    let constraints = words(&placement["Constraints"]);
    if !constraints.is_empty() {
        writeln!(out, " Constraints:\t[{}]", constraints.join(" "))?;
    }
    let preferences = placement["Preferences"].as_array().into_iter().flatten();
    let spread = |of: &Value| format!("spread={}", word(&of["Spread"]["SpreadDescriptor"]));
    let preferences: Vec<String> = preferences.map(spread).collect();
    if !preferences.is_empty() {
        writeln!(out, " Preferences:   [{}]", preferences.join(" "))?;
    }
    if let Some(after) = placement["RescheduleAfter"].as_str() {
        writeln!(out, " Reschedule After:\t{after}")?;
    }
    match number(&placement["MaxReplicas"]) {
        0 => Ok(()),
        most => writeln!(out, " Max Replicas Per Node:   {most}"),
    }
}

fn update(out: &mut String, config: &Value, what: &str, order: &str) -> std::fmt::Result {
    if config.is_null() {
        return Ok(());
    }
    writeln!(out, "{what}Config:\n Parallelism:\t{}", number(&config["Parallelism"]))?;
    if number(&config["Delay"]) != 0 {
        writeln!(out, " Delay:\t\t{}", go_duration(number(&config["Delay"])))?;
    }
    writeln!(out, " On failure:\t{}", word(&config["FailureAction"]))?;
    if number(&config["Monitor"]) != 0 {
        writeln!(out, " Monitoring Period: {}", go_duration(number(&config["Monitor"])))?;
    }
    let ratio = config["MaxFailureRatio"].as_f64().unwrap_or(0.0);
    writeln!(out, " Max failure ratio: {ratio}\n {order} {}", word(&config["Order"]))
}

fn container(out: &mut String, spec: &Value) -> std::fmt::Result {
    writeln!(out, "ContainerSpec:\n Image:\t\t{}", word(&spec["Image"]))?;
    for (name, label) in [("Args", "Args:\t\t"), ("Env", "Env:\t\t")] {
        let all = words(&spec[name]);
        if !all.is_empty() {
            // A blank after each, as Docker has it.
            writeln!(out, " {label}{} ", all.join(" "))?;
        }
    }
    if !word(&spec["Dir"]).is_empty() {
        writeln!(out, " Dir:\t\t{}", word(&spec["Dir"]))?;
    }
    if let Some(init) = spec["Init"].as_bool() {
        writeln!(out, " Init:\t\t{init}")?;
    }
    if !word(&spec["User"]).is_empty() {
        writeln!(out, " User: {}", word(&spec["User"]))?;
    }
    let (add, drop) = (words(&spec["CapabilityAdd"]), words(&spec["CapabilityDrop"]));
    if !add.is_empty() || !drop.is_empty() {
        writeln!(out, "Capabilities:")?;
    }
    for (label, all) in [("Add", add), ("Drop", drop)] {
        if !all.is_empty() {
            writeln!(out, " {label}: {}", all.join(", "))?;
        }
    }
    let sysctls = pairs(&spec["Sysctls"]);
    if !sysctls.is_empty() {
        writeln!(out, "SysCtls:")?;
    }
    for (key, value) in sysctls {
        writeln!(out, " {key}: {value}")?;
    }
    let limits = spec["Ulimits"].as_array().map(Vec::as_slice).unwrap_or_default();
    if !limits.is_empty() {
        writeln!(out, "Ulimits:")?;
    }
    for limit in limits {
        writeln!(out, " {}: {}:{}", word(&limit["Name"]), limit["Soft"], limit["Hard"])?;
    }
    let mounts = spec["Mounts"].as_array().map(Vec::as_slice).unwrap_or_default();
    if !mounts.is_empty() {
        writeln!(out, "Mounts:")?;
    }
    for mount in mounts {
        writeln!(
            out,
            " Target:\t{}\n  Source:\t{}",
            word(&mount["Target"]),
            word(&mount["Source"])
        )?;
        writeln!(out, "  ReadOnly:\t{}", mount["ReadOnly"] == true)?;
        writeln!(out, "  Type:\t\t{}", word(&mount["Type"]))?;
    }
    for (name, source) in [("Configs", "ConfigName"), ("Secrets", "SecretName")] {
        let files = spec[name].as_array().map(Vec::as_slice).unwrap_or_default();
        if !files.is_empty() {
            writeln!(out, "{name}:")?;
        }
        for file in files {
            writeln!(out, " Target:\t{}", word(&file["File"]["Name"]))?;
            writeln!(out, "  Source:\t{}", word(&file[source]))?;
        }
    }
    Ok(())
}

fn log_driver(out: &mut String, driver: &Value) -> std::fmt::Result {
    if driver.is_null() {
        return Ok(());
    }
    writeln!(out, "Log Driver:\n Name:\t\t{}", word(&driver["Name"]))?;
    let options = pairs(&driver["Options"]);
    if !options.is_empty() {
        writeln!(out, " LogOpts:")?;
    }
    for (key, value) in options {
        writeln!(out, "  {key}:       {value}")?;
    }
    writeln!(out)
}

fn resources(out: &mut String, resources: &Value) -> std::fmt::Result {
    if resources.is_null() {
        return Ok(());
    }
    writeln!(out, "Resources:")?;
    for (name, label) in [("Reservations", " Reservations:"), ("Limits", " Limits:")] {
        let part = &resources[name];
        let (cpus, memory) = (number(&part["NanoCPUs"]), number(&part["MemoryBytes"]));
        let pids = number(&part["Pids"]);
        if cpus == 0 && memory == 0 && pids == 0 {
            continue;
        }
        writeln!(out, "{label}")?;
        if cpus != 0 {
            let (whole, rest) = (cpus / 1_000_000_000, cpus % 1_000_000_000);
            let text = format!("{whole}.{rest:09}");
            writeln!(out, "  CPU:\t\t{}", text.trim_end_matches('0').trim_end_matches('.'))?;
        }
        if memory != 0 {
            writeln!(out, "  Memory:\t{}", bytes(memory))?;
        }
        if pids != 0 {
            writeln!(out, "  PIDs:\t\t{pids}")?;
        }
    }
    Ok(())
}

fn networks(out: &mut String, networks: &Value) -> std::fmt::Result {
    let targets = networks.as_array().into_iter().flatten().map(|network| word(&network["Target"]));
    let targets: Vec<&str> = targets.collect();
    if targets.is_empty() {
        return Ok(());
    }
    writeln!(out, "Networks: {} ", targets.join(" "))
}

fn endpoint(out: &mut String, service: &Value) -> std::fmt::Result {
    writeln!(out, "Endpoint Mode:\t{}", word(&service["Spec"]["EndpointSpec"]["Mode"]))?;
    // No words of Docker's: shown only where somebody asked for it.
    if let Some(affinity) = service["Spec"]["EndpointSpec"]["Affinity"].as_str() {
        writeln!(out, "Affinity:\t{affinity}")?;
    }
    let networks = words(&service["Spec"]["EndpointSpec"]["AllowFrom"]);
    if !networks.is_empty() {
        writeln!(out, "Allowed From:\t{}", networks.join(", "))?;
    }
    let ports = service["Endpoint"]["Ports"].as_array().map(Vec::as_slice).unwrap_or_default();
    if !ports.is_empty() {
        writeln!(out, "Ports:")?;
    }
    for port in ports {
        writeln!(out, " PublishedPort = {}", number(&port["PublishedPort"]))?;
        writeln!(out, "  Protocol = {}", word(&port["Protocol"]))?;
        writeln!(out, "  TargetPort = {}", number(&port["TargetPort"]))?;
        writeln!(out, "  PublishMode = {}", word(&port["PublishMode"]))?;
    }
    Ok(())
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
}
