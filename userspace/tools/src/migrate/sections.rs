//! The networks, volumes, secrets and configs of one stack file, added as services refer to them.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use shoal_stack::{IMAGE_LABEL, NAMESPACE_LABEL};

use super::names::{free, short};
use super::objects::{Object, without};
use super::swarm::text;

/// Each entry states its `name`, so it keeps that whatever its key and its stack are called.
pub struct Sections<'s> {
    /// The stack's label in the Swarm.
    stack: &'s str,
    objects: &'s [Object<'s>],
    entries: BTreeMap<String, Map<String, Value>>,
}

impl<'s> Sections<'s> {
    pub fn new(stack: &'s str, objects: &'s [Object<'s>]) -> Self {
        Self { stack, objects, entries: BTreeMap::new() }
    }

    /// The key of a network, secret or config. It is external unless this stack creates it.
    pub fn refer(&mut self, kind: &str, name: &str) -> String {
        let mut own = self.objects.iter().filter(|it| it.owner == Some(self.stack));
        let description = match own.find(|it| it.kind == kind && it.name == name) {
            Some(object) => object.description.clone(),
            None => json!({ "external": true, "name": name }),
        };
        self.add(kind, description)
    }

    /// The key of an entry. Only equal descriptions share one.
    pub fn add(&mut self, kind: &str, mut description: Value) -> String {
        if let Some(entry) = description.as_object_mut()
            && let Some(own) = entry.remove("labels").as_ref().and_then(labels)
            && !own.is_empty()
        {
            entry.insert("labels".to_owned(), own.into());
        }
        let section = self.entries.entry(format!("{kind}s")).or_default();
        let is_its = |key: &str| section.get(key).is_none_or(|it| *it == description);
        let key = free(short(self.stack, text(&description["name"])), is_its);
        section.insert(key.clone(), description);
        key
    }

    /// The whole file.
    pub fn with(mut self, services: Map<String, Value>) -> Value {
        self.entries.insert("services".to_owned(), services);
        self.entries.into_iter().collect()
    }
}

/// Labels without those that `stack deploy` sets itself.
pub fn labels(all: &Value) -> Option<Map<String, Value>> {
    without(all, &[NAMESPACE_LABEL, IMAGE_LABEL])
}
