//! A service of a Swarm as a Compose file describes it.

use serde_json::{Map, Value, json};
use shoal_docker_model::Port;

use super::container::container;
use super::deploy::deploy;
use super::fields::{Fields, compact};
use super::notes::Notes;
use super::placeholders::{note_files, with_old_name};
use super::sections::Sections;
use super::swarm::{Swarm, is_predefined, items, name_of, text};

/// Describes the services of one stack.
pub struct Describer<'d, 's> {
    pub swarm: &'s Swarm,
    /// The stack's name in the new cluster.
    pub stack: &'s str,
    /// The stack's file.
    pub path: &'d str,
    /// Gets what the services refer to.
    pub sections: &'d mut Sections<'s>,
    pub notes: &'d mut Notes,
}

impl Describer<'_, '_> {
    /// The entry of a service below `key`.
    pub fn describe(&mut self, key: &str, service: &Value) -> Value {
        let is_renamed = format!("{}_{key}", self.stack) != name_of(service);
        let renamed = is_renamed.then(|| with_old_name(service));
        let service = renamed.as_ref().unwrap_or(service);
        let (description, left) = Fields::read(service, |mut it| {
            it.state(&["ID", "Version", "CreatedAt", "UpdatedAt", "PreviousSpec", "Endpoint"]);
            it.state(&["UpdateStatus", "ServiceStatus", "JobStatus"]);
            self.spec(key, it.part("Spec"))
        });
        let object = format!("service {}", name_of(service));
        self.notes.left(&object, &left);
        let is_chosen = |port: &&Value| port["published"].is_null() && port["mode"] != "host";
        for port in items(&description["ports"]).iter().filter(is_chosen) {
            let note = format!("port {} is assigned a new published port", port["target"]);
            self.notes.add(&object, note);
        }
        if description["deploy"]["mode"].as_str().is_some_and(|mode| mode.ends_with("-job")) {
            self.notes.add(&object, "it is a job, and runs again whenever its stack is deployed");
        }
        for constraint in items(&description["deploy"]["placement"]["constraints"]) {
            if let Some(note) = self.on_node_id(text(constraint)) {
                self.notes.add(&object, note);
            }
        }
        if is_renamed {
            note_files(self.swarm, service, self.notes);
        }
        description
    }

    /// The note for a constraint on `node.id`. It is kept, since only the user knows which new node
    /// has the role, and the data, of the old one.
    fn on_node_id(&self, constraint: &str) -> Option<String> {
        let operators = [("==", "matches"), ("!=", "excludes")];
        let (operator, verb) = operators.into_iter().find(|(it, _)| constraint.contains(it))?;
        let (key, id) = constraint.split_once(operator)?;
        if !key.trim().eq_ignore_ascii_case("node.id") {
            return None;
        }
        let (fault, path) = (format!("constraint {constraint} {verb} no node"), self.path);
        let is_meant = |node: &&Value| text(&node["ID"]).eq_ignore_ascii_case(id.trim());
        Some(match self.swarm.nodes.iter().find(is_meant) {
            Some(node) => format!(
                "{fault}, since nodes get new ids: replace it with node.hostname{operator}{} in \
                 {path}",
                text(&node["Description"]["Hostname"])
            ),
            None => format!(
                "{fault}, and the Swarm has none with that id: remove it from {path}, or use \
                 node.hostname"
            ),
        })
    }

    fn spec(&mut self, key: &str, mut spec: Fields<'_>) -> Value {
        let name = spec.text("Name");
        spec.skip("TaskTemplate.ForceUpdate", 0);
        spec.skip("TaskTemplate.Runtime", "container");
        // Clients before API 1.25 put them beside the task template.
        let is_legacy = items(spec.peek("TaskTemplate.Networks")).is_empty();
        let path = if is_legacy { "Networks" } else { "TaskTemplate.Networks" };
        let networks = spec.each(path, |it| self.attachment(key, &name, it));
        let mut description = compact(json!({
            "x-default-network": networks.is_empty().then_some(false),
            "networks": Map::from_iter(networks),
            "ports": spec.each("EndpointSpec.Ports", port),
            "logging": logging(spec.part("TaskTemplate.LogDriver")),
            "deploy": deploy(&mut spec),
        }));
        let keys = container(spec.part("TaskTemplate.ContainerSpec"), self.sections);
        for (key, value) in keys.as_object().into_iter().flatten() {
            description[key] = value.clone();
        }
        description
    }

    /// A network's key, and the service's aliases there.
    fn attachment(&mut self, key: &str, name: &str, mut it: Fields<'_>) -> Option<(String, Value)> {
        let network = self.swarm.networks.iter().find(|known| known["Id"] == *it.peek("Target"))?;
        it.state(&["Target"]);
        let mut aliases = items(&it.convert("Aliases", |it| it.as_array().cloned())).to_vec();
        if !is_predefined(network) {
            if format!("{}_{key}", self.stack) != name && !aliases.contains(&name.into()) {
                aliases.push(name.into());
            }
            // `stack deploy` adds the key as an alias.
            if !aliases.contains(&key.into()) {
                let note = format!("the alias {key} is added on network {}", name_of(network));
                self.notes.add(format!("service {name}"), note);
            }
            aliases.retain(|alias| alias != key);
        }
        let network = self.sections.refer("network", name_of(network));
        Some((
            network,
            compact(json!({ "aliases": aliases, "driver_opts": it.take("DriverOpts") })),
        ))
    }
}

fn port(mut it: Fields<'_>) -> Option<Value> {
    (it.peek("Protocol") != "sctp").then(|| {
        let name = it.take("Name");
        it.compose::<Port>(json!({ "name": name }))
    })
}

fn logging(mut it: Fields<'_>) -> Value {
    compact(json!({ "driver": it.take("Name"), "options": it.take("Options") }))
}
