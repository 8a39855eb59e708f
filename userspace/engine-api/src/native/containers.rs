//! `docker ps` and `docker inspect`: this node's tasks in the JSON of containers.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use serde_json::{Map, Value, json};
use shoal_api::{
    Attachment, HealthCheckResult, Mount, MountType, Network, PortConfig, single_ports,
};
use shoal_docker_model::HealthConfig;
use shoal_docker_model::document;
use shoal_docker_model::filter::Filters;
use shoal_docker_model::time;

use super::images;
use super::inventory::{self, Container, Depth};
use super::selection::{self, Selection};
use crate::body::ok;
use crate::daemon::Daemon;
use crate::error::Error;
use crate::request::{Query, Word};

/// Where clients expect the volumes of the driver `local`, and where tasks can mount them from.
const VOLUMES: &str = "/var/lib/docker/volumes";

pub async fn list(State(daemon): State<Daemon>, query: Query) -> Result<Response, Error> {
    let filters = Filters::read(query.get("filters"), &selection::FILTERS)?;
    let (limit, sizes) = (selection::limit(&query)?, query.is_true("size"));
    let depth = if sizes { Depth::Sizes } else { Depth::Details };
    let (mut containers, images) =
        tokio::try_join!(inventory::containers(&daemon, depth), images::all(&daemon))?;
    containers.iter_mut().for_each(|container| container.find_image(&images));
    let selection = Selection::new(&filters, &containers, &images)?;
    let all = query.is_true("all") || filters.has("status") || limit.is_some();
    let rows = containers.iter().enumerate().filter_map(|(at, container)| {
        let mut row = row(container);
        if sizes {
            add_sizes(&mut row, container, &images);
        }
        ((all || container.is_running()) && selection.has(at, container, &row)).then_some(row)
    });
    Ok(ok(&rows.take(limit.unwrap_or(usize::MAX)).collect::<Vec<_>>()))
}

pub async fn inspect(State(daemon): State<Daemon>, Word(id): Word) -> Result<Response, Error> {
    let (mut container, images) =
        tokio::try_join!(inventory::one(&daemon, &id, Depth::Details), images::all(&daemon))?;
    container.find_image(&images);
    Ok(ok(&shown(&container)))
}

/// A container as lists have it.
pub fn row(container: &Container) -> Value {
    let Container { task, spec, .. } = container;
    let words = [&spec.command[..], &spec.args[..]].concat();
    let mut row = json!({
        "Id": task.id,
        "Names": [format!("/{}", container.name())],
        "Image": spec.image,
        "ImageID": container.image_id,
        "Command": words.join(" "),
        "Created": container.created_at_ns() / 1_000_000_000,
        "Ports": port_rows(container),
        "Labels": container.labels(),
        "State": state(container),
        "Status": status(container),
        "HostConfig": { "NetworkMode": network_mode(container) },
        "NetworkSettings": { "Networks": {} },
        "Mounts": mounts(container),
    });
    complete_row(&mut row, container);
    row
}

/// Adds what it has written, and that together with its image.
pub fn add_sizes(row: &mut Value, container: &Container, images: &[shoal_api::Image]) {
    let image = images.iter().find(|image| image.id == container.image_id);
    let written = container.details.written_bytes;
    row["SizeRw"] = written.into();
    row["SizeRootFs"] = (written + image.map_or(0, |image| image.bytes)).into();
}

/// Adds to a list's row what the agent provides with either runtime: networks and health.
pub fn complete_row(row: &mut Value, container: &Container) {
    add_networks(row, container);
    let Some(health) = container.health() else { return };
    row["Health"] = json!({ "Status": health, "FailingStreak": container.details.failing_streak });
    if container.is_running() {
        let prefix = if health == "starting" { "health: " } else { "" };
        let status = row["Status"].as_str().unwrap_or_default();
        row["Status"] = format!("{status} ({prefix}{health})").into();
    }
}

fn add_networks(shown: &mut Value, container: &Container) {
    if container.endpoints.is_empty() {
        return;
    }
    let all = &mut shown["NetworkSettings"]["Networks"];
    let local = std::mem::replace(all, networks(container));
    for (name, endpoint) in local.as_object().into_iter().flatten().filter(|it| it.0 != "none") {
        all[name] = endpoint.clone();
    }
}

/// The same for an inspection.
pub fn complete(shown: &mut Value, container: &Container) {
    add_networks(shown, container);
    let Some(health) = container.health() else { return };
    let check = |check: &HealthCheckResult| {
        json!({
            "Start": time::rfc3339(check.start_ns), "End": time::rfc3339(check.end_ns),
            "ExitCode": check.exit_code, "Output": check.output,
        })
    };
    shown["State"]["Health"] = json!({
        "Status": health,
        "FailingStreak": container.details.failing_streak,
        "Log": container.details.checks.iter().map(check).collect::<Vec<_>>(),
    });
    let config = container.spec.healthcheck.clone().map(HealthConfig::from);
    shown["Config"]["Healthcheck"] = json!(config);
}

/// A container's inspection, with what a task has besides: whoever asks for an id is shown the
/// container before the task.
pub fn shown(container: &Container) -> Value {
    let Container { task, spec, .. } = container;
    let status = container.status();
    let mut words = spec.command.iter().chain(&spec.args);
    let (path, args) = (words.next().map_or("", String::as_str), words.collect::<Vec<_>>());
    let finished_ns = if container.is_running() { 0 } else { status.timestamp_ns };
    let ports = ports(container);
    let exposed: Map<String, Value> = ports.keys().map(|port| (port.clone(), json!({}))).collect();
    let image = if container.image_id.is_empty() { &spec.image } else { &container.image_id };
    let own = json!({
        "Id": task.id,
        "Created": time::rfc3339(container.created_at_ns()),
        "Path": path,
        "Args": args,
        "State": {
            "Status": state(container), "Running": container.is_running(), "Paused": false,
            "Restarting": false, "OOMKilled": status.reason() == shoal_api::ErrorReason::OutOfMemory, "Dead": false,
            "Pid": container.pid(), "ExitCode": status.exit_code.unwrap_or_default(),
            "Error": status.err, "StartedAt": time::rfc3339(container.started_at_ns()),
            "FinishedAt": time::rfc3339(finished_ns),
        },
        "Image": image,
        "Name": format!("/{}", container.name()),
        "RestartCount": 0,
        "Driver": "overlayfs",
        "Platform": "linux",
        "Mounts": mounts(container),
        "HostConfig": host_config(container),
        "Config": {
            "Hostname": spec.hostname, "User": spec.user, "Tty": spec.tty,
            "OpenStdin": spec.open_stdin, "Env": spec.env, "Cmd": spec.args,
            "Entrypoint": spec.command, "Image": spec.image,
            "WorkingDir": spec.dir, "Labels": container.labels(), "ExposedPorts": exposed,
        },
        "NetworkSettings": { "Networks": {}, "Ports": ports },
    });
    let networks = container.endpoints.iter().map(|(it, _)| (it.id.clone(), it.clone()));
    let mut all = document::task(task, &networks.collect());
    if let (Value::Object(all), Value::Object(own)) = (&mut all, own) {
        all.extend(own);
    }
    complete(&mut all, container);
    all
}

fn host_config(container: &Container) -> Value {
    let spec = container.task.spec.as_deref();
    let driver = spec.and_then(|spec| spec.log_driver.clone()).unwrap_or_default();
    let limits = spec.and_then(|spec| spec.resources.as_ref()?.limits).unwrap_or_default();
    let mut bindings = ports(container);
    bindings.retain(|_, bound| !bound.is_null());
    json!({
        "NetworkMode": network_mode(container),
        "LogConfig": {
            "Type": if driver.name.is_empty() { "json-file" } else { &driver.name },
            "Config": driver.options,
        },
        "PortBindings": bindings,
        // The service restarts its tasks, not the node.
        "RestartPolicy": { "Name": "no", "MaximumRetryCount": 0 },
        "ReadonlyRootfs": container.spec.read_only,
        "CapAdd": container.spec.cap_add,
        "CapDrop": container.spec.cap_drop,
        "Memory": limits.memory_bytes,
        "NanoCpus": limits.nano_cpus,
    })
}

fn network_mode(container: &Container) -> &'static str {
    container.task.predefined_network().map_or("default", shoal_api::Predefined::name)
}

/// Docker's word for a container's state.
fn state(container: &Container) -> &'static str {
    match container.task.state() {
        _ if container.is_running() => "running",
        state if state.is_terminal() => "exited",
        _ => "created",
    }
}

/// `Up 5 minutes`, and the like.
fn status(container: &Container) -> String {
    let since = |ns: u64| span(Duration::from_nanos(time::now().saturating_sub(ns)));
    if container.is_running() {
        return format!("Up {}", since(container.started_at_ns()));
    }
    let status = container.status();
    format!("Exited ({}) {} ago", status.exit_code.unwrap_or_default(), since(status.timestamp_ns))
}

/// How long something takes or took, in Docker's words.
fn span(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0 => "Less than a second".to_owned(),
        1 => "1 second".to_owned(),
        2..60 => format!("{seconds} seconds"),
        60..120 => "About a minute".to_owned(),
        120..3_600 => format!("{} minutes", seconds / 60),
        3_600..7_200 => "About an hour".to_owned(),
        7_200..172_800 => format!("{} hours", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Its endpoints, by their networks' names.
fn networks(container: &Container) -> Value {
    let attached = container.task.spec.iter().flat_map(|spec| &spec.networks);
    let endpoint = |(network, endpoint): &(Network, Attachment)| {
        let config =
            attached.clone().find(|it| [&*network.id, network.name()].contains(&&*it.target));
        let [(address, prefix), (address6, prefix6), (gateway, _)] =
            [&endpoint.address, &endpoint.address6, &network.gateway].map(|it| split_prefix(it));
        let shown = json!({
            "IPAMConfig": null,
            "Links": null,
            "Aliases": config.map(|config| &config.aliases),
            "DriverOpts": null,
            "NetworkID": network.id,
            "EndpointID": endpoint.backend.to_string(),
            "MacAddress": endpoint.mac,
            "Gateway": gateway,
            "IPAddress": address,
            "IPPrefixLen": prefix,
            "IPv6Gateway": network.gateway6().map(|it| it.to_string()).unwrap_or_default(),
            "GlobalIPv6Address": address6,
            "GlobalIPv6PrefixLen": prefix6,
        });
        (network.name().to_owned(), shown)
    };
    Value::Object(container.endpoints.iter().map(endpoint).collect())
}

/// `10.0.0.5/24` as an address and a length.
fn split_prefix(address: &str) -> (&str, u8) {
    let (address, length) = address.split_once('/').unwrap_or((address, ""));
    (address, length.parse().unwrap_or_default())
}

/// As in Docker, a tmpfs is among them.
fn mounts(container: &Container) -> Vec<Value> {
    let mount = |mount: &Mount| {
        let mut shown = json!({
            "Type": mount.r#type().word(), "Source": "", "Destination": mount.target, "Mode": "",
            "RW": !mount.read_only, "Propagation": "",
        });
        if mount.r#type() == MountType::Bind {
            shown["Source"] = mount.source.as_str().into();
            shown["Propagation"] = mount.propagation().word().into();
        } else if mount.r#type() == MountType::Volume {
            let driver = if mount.driver.is_empty() { "local" } else { &mount.driver };
            shown["Name"] = mount.source.as_str().into();
            shown["Driver"] = driver.into();
            if driver == "local" && !mount.source.is_empty() {
                shown["Source"] = format!("{VOLUMES}/{}/_data", mount.source).into();
            }
        }
        shown
    };
    container.spec.mounts.iter().map(mount).collect()
}

/// Those in host mode. Ports of the routing mesh are the service's, as in Docker.
fn published(container: &Container) -> impl Iterator<Item = PortConfig> {
    single_ports(&container.task.ports).filter(PortConfig::is_host)
}

/// Each exposed port as `80/tcp`, with the node's ports that lead to it, or null.
fn ports(container: &Container) -> BTreeMap<String, Value> {
    let mut ports: BTreeMap<String, Option<Vec<Value>>> =
        container.exposed.iter().map(|port| (port.clone(), None)).collect();
    for port in published(container) {
        let bound = ports.entry(format!("{}/{}", port.target_port, port.protocol().word()));
        let binding = json!({ "HostIp": "0.0.0.0", "HostPort": port.published_port.to_string() });
        bound.or_default().get_or_insert_default().push(binding);
    }
    ports.into_iter().map(|(port, bound)| (port, json!(bound))).collect()
}

/// The same as lists have them. An ended container has none.
fn port_rows(container: &Container) -> Vec<Value> {
    if !container.is_running() {
        return Vec::new();
    }
    let bound = published(container).map(|port| {
        json!({
            "IP": "0.0.0.0", "PrivatePort": port.target_port, "PublicPort": port.published_port,
            "Type": port.protocol().word(),
        })
    });
    let unbound = ports(container).into_iter().filter(|(_, bound)| bound.is_null());
    let unbound = unbound.filter_map(|(port, _)| {
        let (number, protocol) = port.split_once('/').unwrap_or((&port, "tcp"));
        Some(json!({ "PrivatePort": number.parse::<u16>().ok()?, "Type": protocol }))
    });
    bound.chain(unbound).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_have_dockers_words() {
        let check = |seconds, words: &str| assert_eq!(span(Duration::from_secs(seconds)), words);
        check(0, "Less than a second");
        check(59, "59 seconds");
        check(90, "About a minute");
        check(7_199, "About an hour");
        check(90_000, "25 hours");
        check(200_000, "2 days");
    }
}
