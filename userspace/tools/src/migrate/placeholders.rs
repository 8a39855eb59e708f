//! Keeps what `{{.Service.Name}}` and `{{.Task.Name}}` stand for when a service gets a new name.
//!
//! In the service's spec the old name takes their place. Secrets and configs may be shared with
//! other services, so they stay as they are and get a note.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::notes::Notes;
use super::swarm::{Swarm, items, name_of, text};

/// Bytes of a host name that is valid whatever dots it has.
const HOSTNAME_MAX: usize = 63;

/// The service with its old name in each text that `shoal_api::template` fills in.
pub fn with_old_name(service: &Value) -> Value {
    let (name, mut service) = (name_of(service), service.clone());
    let Some(container) = service.pointer_mut("/Spec/TaskTemplate/ContainerSpec") else {
        return service;
    };
    if let Some(Value::String(hostname)) = container.get_mut("Hostname") {
        *hostname = fill_hostname(hostname, name);
    }
    fill_all(container.get_mut("Env"), name);
    for mount in container.get_mut("Mounts").and_then(Value::as_array_mut).into_iter().flatten() {
        let options = "/VolumeOptions/DriverConfig/Options";
        for path in ["/Source", "/Target", "/VolumeOptions/Labels", options] {
            fill_all(mount.pointer_mut(path), name);
        }
    }
    service
}

/// Names the templates among a renamed service's secrets and configs that may show its name.
pub fn note_files(swarm: &Swarm, service: &Value, notes: &mut Notes) {
    let container = &service["Spec"]["TaskTemplate"]["ContainerSpec"];
    for (kind, all) in [("Secret", &swarm.secrets), ("Config", &swarm.configs)] {
        let (used, field) = (items(&container[format!("{kind}s")]), format!("{kind}Name"));
        let is_used = |file: &&Value| used.iter().any(|it| it[&field] == name_of(file));
        for file in all.iter().filter(is_used).filter(|file| may_show_name(file)) {
            let note = format!(
                "{} {} is a template: {{{{.Service.Name}}}} and {{{{.Task.Name}}}} expand to the \
                 new name; hard-code the old one to keep it",
                kind.to_lowercase(),
                name_of(file)
            );
            notes.add(format!("service {}", name_of(service)), note);
        }
    }
}

/// The Swarm does not show a secret's data, so any template among those may.
fn may_show_name(file: &Value) -> bool {
    let shows = |data: &str| {
        let data = STANDARD.decode(data).unwrap_or_default();
        let data = String::from_utf8_lossy(&data);
        data.contains(".Service.Name") || data.contains(".Task.Name")
    };
    let spec = &file["Spec"];
    !text(&spec["Templating"]["Name"]).is_empty() && spec["Data"].as_str().is_none_or(shows)
}

/// A host name without placeholders must be a DNS name. Any other keeps the name in a placeholder.
fn fill_hostname(hostname: &str, name: &str) -> String {
    let is_label = |it: &str| {
        let is_plain = it.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        is_plain && !it.is_empty() && it.trim_matches('-') == it
    };
    let filled = fill(hostname, name);
    if filled.contains("{{") || (filled.len() <= HOSTNAME_MAX && filled.split('.').all(is_label)) {
        return filled;
    }
    fill(hostname, &format!("{{{{{name:?}}}}}"))
}

/// Fills in a text, or the values of a list or a map.
fn fill_all(value: Option<&mut Value>, name: &str) {
    match value {
        Some(Value::String(text)) => *text = fill(text, name),
        Some(Value::Array(items)) => items.iter_mut().for_each(|it| fill_all(Some(it), name)),
        Some(Value::Object(map)) => map.values_mut().for_each(|it| fill_all(Some(it), name)),
        _ => {}
    }
}

fn fill(text: &str, name: &str) -> String {
    let fill = |piece: &str| {
        let action = piece.strip_suffix("}}").and_then(|it| it.split_once("{{"));
        match action.map(|(before, inner)| (before, inner.trim())) {
            Some((before, ".Service.Name")) => [before, name].concat(),
            // The slot of a global service's task is its node, as in its name.
            Some((before, ".Task.Name")) => [before, name, ".{{.Task.Slot}}.{{.Task.ID}}"].concat(),
            _ => piece.to_owned(),
        }
    };
    text.split_inclusive("}}").map(fill).collect()
}
