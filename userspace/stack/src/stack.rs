//! The desired state of a stack: the joined files as specs, in the order in which services start.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use shoal_api::FileKind;

use crate::at::{Error, Note};
use crate::budget::Budget;
use crate::host_context::HostContext;
use crate::node::{Map, Node, Value};
use crate::objects::{self, File, Network};
use crate::positions::{self, Positions};
use crate::project::Project;
use crate::service::{self, Service};

/// A stack.
#[derive(Clone, Debug, PartialEq)]
pub struct Stack {
    /// Each behind those that it depends on.
    pub services: Vec<Service>,
    /// Those that services are on.
    pub networks: Vec<Network>,
    /// All that the files describe.
    pub secrets: Vec<File>,
    /// All that the files describe.
    pub configs: Vec<File>,
    /// What is ignored or taken otherwise than its author may think, by file and line.
    pub notes: Vec<Note>,
    /// Where the files describe the services' parts.
    pub positions: Positions,
}

impl Project {
    /// What is ignored in the files, and whether the rest can be deployed, as far as they alone
    /// tell: the data of secrets and configs may be elsewhere.
    ///
    /// # Errors
    /// The first part that means nothing.
    pub fn check(&self) -> Result<Vec<Note>, Error> {
        let outside = HostContext {
            directory: Path::new("/"),
            profiles: &[],
            variable: &|_| Some("data".to_owned()),
            read: &|_, _| Ok(b"data".to_vec()),
        };
        Ok(self.stack("stack", &outside)?.notes)
    }

    /// The specs of all that a stack of this name has. Reads the data of secrets and configs.
    ///
    /// # Errors
    /// The first part that means nothing, or that no cluster can have.
    pub fn stack(&self, name: &str, outside: &HostContext<'_>) -> Result<Stack, Error> {
        let mut notes = self.notes.clone();
        let networks = self.networks(name, &mut notes)?;
        let budget = Budget::default();
        let files = |kind, section| {
            let files = self.section(section).iter().map(|(key, node)| {
                let file = objects::file(kind, name, key, node, outside)?;
                budget.take(file.spec.data.len(), &node.at)?;
                Ok(file)
            });
            files.collect::<Result<Vec<File>, Error>>()
        };
        let (secrets, configs) =
            (files(FileKind::Secret, "secrets")?, files(FileKind::Config, "configs")?);
        let names = |section, files: &[File]| -> BTreeMap<String, String> {
            let names = files.iter().map(|file| file.spec.name.clone());
            self.section(section).keys().cloned().zip(names).collect()
        };
        let scope = service::Scope {
            stack: name,
            networks: networks
                .iter()
                .map(|(key, it)| (key.clone(), it.spec.name.clone()))
                .collect(),
            secrets: names("secrets", &secrets),
            configs: names("configs", &configs),
            volumes: self.section("volumes"),
            budget: &budget,
        };
        let (mut services, mut positions) = (Vec::new(), Positions::default());
        for key in self.order(&mut notes) {
            let node = &self.section("services")[key];
            let service = service::read(key, node, &scope, &mut notes)?;
            positions.0.insert(service.spec.name.clone(), node.clone());
            services.push(service);
        }
        service::let_complete(&mut services);
        notes.sort();
        notes.dedup();
        let networks = networks.into_values().collect();
        Ok(Stack { services, networks, secrets, configs, notes, positions })
    }

    /// The networks that services are on, by the names that they have in the files.
    fn networks(
        &self,
        stack: &str,
        notes: &mut Vec<Note>,
    ) -> Result<BTreeMap<String, Network>, Error> {
        let mut networks = BTreeMap::new();
        for (service, node) in self.section("services") {
            for (key, at) in service::networks(node) {
                if networks.contains_key(key) {
                    continue;
                }
                let none = Node::null(at);
                let described = self.section("networks").get(key);
                let Some(described) =
                    described.or_else(|| (key == service::DEFAULT).then_some(&none))
                else {
                    return Err(at.error(format!(
                        "service {service}: networks: undefined network '{key}': add it to the \
                         top-level `networks`"
                    )));
                };
                networks.insert(key.to_owned(), objects::network(stack, key, described, notes)?);
            }
        }
        Ok(networks)
    }

    /// The services' names, each behind those that it depends on. Swarm ignores `depends_on`, so a
    /// circle is no error: it is cut.
    fn order(&self, notes: &mut Vec<Note>) -> Vec<&str> {
        let services = self.section("services");
        let mut waiting: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for (key, node) in services {
            let (known, unknown): (Vec<_>, Vec<_>) =
                dependencies(node).partition(|(other, _)| services.contains_key(*other));
            for (other, node) in unknown {
                let why = "there is no such service, or its profile is not enabled";
                notes.push(node.at.note(format!("service {key}: depends_on: {other}: {why}")));
            }
            waiting.insert(key, known.into_iter().map(|(other, _)| other).collect());
        }
        let mut order = Vec::new();
        while !waiting.is_empty() {
            let ready: Vec<&str> =
                waiting.iter().filter(|(_, after)| after.is_empty()).map(|(key, _)| *key).collect();
            if ready.is_empty() {
                let (key, other) = in_circle(&waiting).expect("all wait for each other");
                let at = positions::nearest(&services[key], &["depends_on", other]);
                let why = "the services have a circular dependency";
                notes
                    .push(at.note(format!("service {key}: depends_on: {other} is ignored: {why}")));
                waiting.entry(key).or_default().remove(other);
            }
            for key in &ready {
                waiting.remove(key);
            }
            for after in waiting.values_mut() {
                after.retain(|other| !ready.contains(other));
            }
            order.extend(ready);
        }
        order
    }
}

/// A service that is part of a circle, and the next one in it. All of `waiting` wait for another.
fn in_circle<'k>(waiting: &BTreeMap<&'k str, BTreeSet<&'k str>>) -> Option<(&'k str, &'k str)> {
    let mut seen = BTreeSet::new();
    let mut key = *waiting.keys().next()?;
    loop {
        let next = *waiting.get(key)?.first()?;
        if !seen.insert(key) {
            return Some((key, next));
        }
        key = next;
    }
}

/// What a service depends on, by the names in the files, and where it says so.
fn dependencies(service: &Node) -> impl Iterator<Item = (&str, &Node)> {
    let map: Option<&Map> = match service.get("depends_on").map(|node| &node.value) {
        Some(Value::Map(map)) => Some(map),
        _ => None,
    };
    map.into_iter().flatten().map(|(key, node)| (key.as_str(), node))
}
