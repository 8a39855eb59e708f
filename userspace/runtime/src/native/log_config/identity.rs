//! What log drivers and log shippers may say about a task.

use std::collections::BTreeMap;

use regex_lite::Regex;
use serde_json::json;
use shoal_api::{ContainerSpec, Task, rfc3339, template};
use shoal_images::Ready;
use shoal_shim::logs::record::ATTRS_MAX;

use super::options::LogOptions;
use crate::ExecutorError;

/// Characters of a short id; Docker's.
const SHORT: usize = 12;

/// A task as a container.
#[derive(Debug, Default)]
pub(super) struct Identity {
    /// The task's, which the Engine API gives as the container's.
    pub(super) id: String,
    /// `web.1.TASK`.
    pub(super) name: String,
    /// As the service names it.
    pub(super) image: String,
    /// Empty for a directory of the host.
    pub(super) image_id: String,
    /// With its arguments.
    pub(super) command: Vec<String>,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) env: BTreeMap<String, String>,
    /// The node's.
    pub(super) hostname: String,
    pub(super) created_ns: u64,
}

impl Identity {
    pub(super) fn of(
        task: &Task,
        container: &ContainerSpec,
        image: Option<&Ready>,
        node_name: &str,
    ) -> Self {
        let mut labels = template::system_labels(task);
        labels.extend(container.labels.clone());
        let mut env = BTreeMap::new();
        for entry in &container.env {
            match entry.split_once('=') {
                Some((name, value)) => env.insert(name.to_owned(), value.to_owned()),
                None => env.remove(entry),
            };
        }
        Self {
            id: task.id.clone(),
            name: template::task_name(task),
            image: container.image.clone(),
            image_id: image.map(|image| image.image.to_string()).unwrap_or_default(),
            command: [container.command.as_slice(), &container.args].concat(),
            labels,
            env,
            hostname: node_name.to_owned(),
            created_ns: task.meta.as_ref().map_or(0, |meta| meta.created_at_ns),
        }
    }

    /// The labels and variables that the options name; of two with one name, the variable.
    pub(super) fn attributes(
        &self,
        options: &LogOptions<'_>,
    ) -> Result<BTreeMap<String, String>, ExecutorError> {
        let mut attrs = BTreeMap::new();
        for (option, all) in [("labels", &self.labels), ("env", &self.env)] {
            let list = options.0.get(option).map_or("", String::as_str);
            let compile = |text: &str| Regex::new(text).map_err(|error| error.to_string());
            let pattern = options.read(&format!("{option}-regex"), compile)?;
            let is_named = |name: &str| {
                list.split(',').any(|listed| listed == name)
                    || pattern.as_ref().is_some_and(|pattern| pattern.is_match(name))
            };
            attrs.extend(all.clone().into_iter().filter(|(name, _)| is_named(name)));
        }
        // The other half is the tag's.
        let room = ATTRS_MAX / 2;
        if json!(attrs).to_string().len() > room {
            return Err(ExecutorError(format!(
                "the log options add more than {room} bytes of labels and variables to each line: \
                 select fewer"
            )));
        }
        Ok(attrs)
    }

    /// What shippers read of Docker's `config.v2.json`. Environment and command may hold secrets,
    /// and are left out.
    pub(super) fn description(&self, log_path: &str) -> String {
        let description = json!({
            "ID": self.id,
            "Name": format!("/{}", self.name),
            "Created": rfc3339::fixed(self.created_ns),
            "Image": self.image_id,
            "LogPath": log_path,
            "Config": { "Image": self.image, "Labels": self.labels },
        });
        description.to_string()
    }
}

/// The beginning of an id, without the name of its hash function.
pub(super) fn short(id: &str) -> &str {
    let id = id.rsplit(':').next().unwrap_or(id);
    id.get(..SHORT).unwrap_or(id)
}
