//! Compares what two clusters report through the Docker Engine API, field by field.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use shoal_tests::lab::engine::IMAGE;

/// All that may be lost, so that `migrate` cannot pass by naming every field.
const NOT_CARRIED: [&str; 4] = [
    "EndpointSpec.Ports[1]",
    "TaskTemplate.ContainerSpec.Isolation",
    "TaskTemplate.ForceUpdate",
    "TaskTemplate.Placement.Platforms",
];

/// Lists whose order means nothing.
const SETS: [&str; 8] =
    ["Aliases", "Configs", "Env", "Mounts", "Networks", "Ports", "Secrets", "Ulimits"];

/// Creates the service `odd`, with the fields that no stack file can state.
pub fn create_unsupported(engine: &Path) -> Result<()> {
    let spec = json!({
        "Name": "odd", "Mode": { "Replicated": { "Replicas": 0 } },
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": IMAGE, "Isolation": "process", "OpenStdin": true,
                "Privileges": { "SELinuxContext": { "Disable": true } },
            },
            "ForceUpdate": 2, "LogDriver": { "Name": "syslog" },
            "Networks": [{ "Target": "back", "DriverOpts": { "a": "b" } }],
            "Placement": { "Platforms": [{ "Architecture": "amd64", "OS": "linux" }] },
        },
        "EndpointSpec": { "Mode": "vip", "Ports": [
            { "Name": "http", "Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8083 },
            { "Protocol": "sctp", "TargetPort": 9, "PublishedPort": 9, "PublishMode": "host" },
        ] },
    });
    request(engine, "POST /services/create", &spec.to_string()).map(drop)
}

/// Checks that `new` has the objects of `old`, but for what the notes in `script` say.
pub fn compare(old: &Path, new: &Path, script: &str) -> Result<()> {
    let (before, mut after) = (objects(old)?, objects(new)?);
    let (mut not_carried, mut differences) = (Vec::new(), Vec::new());
    for (mut name, mut expected) in before {
        let prefix = format!("# - {name}: ");
        for note in script.lines().filter_map(|line| line.strip_prefix(&prefix)) {
            if let Some(paths) = note.strip_prefix("not migrated: ") {
                for path in paths.split(", ").map(|path| path.trim_start_matches("Spec.")) {
                    let pointer = format!("/{}", path.replace(['.', '['], "/").replace(']', ""));
                    expected.pointer_mut(&pointer).context(path.to_owned())?.take();
                    not_carried.push(path);
                }
            } else if let Some(now) =
                note.strip_prefix("renamed to ").and_then(|note| note.split(';').next())
            {
                name = format!("service {now}");
                rename(&mut expected, now);
            }
        }
        let found = after.remove(&name).with_context(|| format!("{name} is missing"))?;
        let (expected, found) = (normal("", expected), normal("", found));
        if expected != found {
            differences.push(format!("{name} was\n{expected}\nand is\n{found}"));
        }
    }
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    ensure!(after.is_empty(), "the Swarm had no {:?}", after.keys());
    ensure!(not_carried == NOT_CARRIED, "not migrated: {not_carried:#?}");
    Ok(())
}

/// Gives a service another name, and the old one as an alias.
fn rename(spec: &mut Value, name: &str) {
    let old = std::mem::replace(&mut spec["Name"], name.into());
    let networks = spec["TaskTemplate"]["Networks"].as_array_mut().into_iter().flatten();
    for network in networks.filter(|network| network["Target"] != "host") {
        let aliases = network["Aliases"].as_array().into_iter().flatten();
        network["Aliases"] = aliases.chain([&old]).cloned().collect();
    }
}

/// Specs by kind and name, with names in the place of ids.
fn objects(socket: &Path) -> Result<BTreeMap<String, Value>> {
    let get = |path: String| request(socket, &format!("GET {path}"), "");
    let mut all = BTreeMap::new();
    for kind in ["service", "network", "secret", "config"] {
        for mut object in serde_json::from_value::<Vec<Value>>(get(format!("/{kind}s"))?)? {
            if kind == "network" && (object["Scope"] != "swarm" || object["Ingress"] == true) {
                continue;
            }
            if kind == "config" {
                object = get(format!("/configs/{}", text(&object["ID"])))?;
            }
            let mut spec = object.get("Spec").unwrap_or(&object).clone();
            let networks = spec.pointer_mut("/TaskTemplate/Networks").and_then(Value::as_array_mut);
            for network in networks.into_iter().flatten() {
                let id = text(&network["Target"]);
                network["Target"] = get(format!("/networks/{id}"))?["Name"].take();
            }
            all.insert(format!("{kind} {}", text(&spec["Name"])), spec);
        }
    }
    Ok(all)
}

/// Without what each cluster chooses itself, the labels of stacks, and empty lists and maps.
fn normal(key: &str, value: Value) -> Value {
    let is_chosen = ["Id", "Created", "SecretID", "ConfigID"].contains(&key)
        || ["com.docker.stack.", "shoal.stack."].iter().any(|prefix| key.starts_with(prefix))
        || key.ends_with(".vxlanid_list");
    let normal = match value {
        _ if is_chosen => Value::Null,
        Value::Array(items) => {
            let items = items.into_iter().map(|item| normal("", item));
            let mut items: Vec<Value> = items.filter(|item| !item.is_null()).collect();
            if SETS.contains(&key) {
                items.sort_by_key(Value::to_string);
            }
            items.into()
        }
        Value::Object(map) => {
            let fields = map.into_iter().map(|(key, value)| (normal(&key, value), key));
            fields.filter(|(value, _)| !value.is_null()).map(|(value, key)| (key, value)).collect()
        }
        other => other,
    };
    match key {
        // A mode needs no fields.
        "Global" | "GlobalJob" => normal,
        // What applies if the field is missing.
        "ForceUpdate" if normal == 0 => Value::Null,
        "EnableIPv4" if normal == true => Value::Null,
        "Isolation" if normal == "default" => Value::Null,
        _ if normal == json!([]) || normal == json!({}) => Value::Null,
        _ => normal,
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// By HTTP/1.0, whose response ends with the connection.
fn request(socket: &Path, line: &str, body: &str) -> Result<Value> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    let headers = format!("content-type: application/json\r\ncontent-length: {}", body.len());
    stream.write_all(format!("{line} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("the response has no body")?;
    ensure!(head.split(' ').nth(1).is_some_and(|it| it.starts_with('2')), "{line}: {response}");
    Ok(serde_json::from_str(body)?)
}
