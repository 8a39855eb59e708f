//! What an engine tells of containers and images, reduced to the fields that Shoal uses.
//!
//! bollard's types refuse a whole response for one field that differs from its schema, as some of
//! Podman's and of the containerd image store do.

use std::collections::HashMap;

use bollard::models::{HostConfigLogConfig, ImageConfig};
use serde::Deserialize;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Status {
    /// The other names are Podman's.
    #[default]
    #[serde(alias = "", alias = "configured", alias = "initialized")]
    Created,
    Removing,
    #[serde(alias = "stopped")]
    Exited,
    Dead,
    /// Any other status, such as `paused`, may have a process.
    #[serde(other)]
    Running,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct State {
    pub(super) status: Status,
    pid: u32,
    pub(super) exit_code: Option<i32>,
    pub(super) error: String,
    #[serde(rename = "OOMKilled")]
    pub(super) is_oom_killed: bool,
}

impl State {
    /// Returns the process of a container that runs.
    pub(super) fn pid(&self) -> Option<u32> {
        Some(self.pid).filter(|pid| *pid > 0)
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Container {
    pub(super) id: String,
    pub(super) state: State,
    pub(super) hosts_path: Option<String>,
    pub(super) log_path: Option<String>,
    pub(super) graph_driver: Option<GraphDriver>,
    pub(super) mounts: Option<Vec<MountPoint>>,
    /// It has the image's settings, where the container was given no others.
    pub(super) config: ImageConfig,
    pub(super) host_config: HostConfig,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct GraphDriver {
    pub(super) data: Option<HashMap<String, String>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct HostConfig {
    pub(super) log_config: Option<HostConfigLogConfig>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct MountPoint {
    pub(super) name: Option<String>,
    pub(super) source: Option<String>,
    pub(super) destination: Option<String>,
}

/// A container in a list.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Listed {
    pub(super) id: String,
    pub(super) names: Option<Vec<String>>,
    pub(super) labels: Option<HashMap<String, String>>,
    pub(super) state: Option<Status>,
    pub(super) mounts: Option<Vec<MountPoint>>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Image {
    #[serde(rename = "Config")]
    config: Option<ImageConfig>,
    #[serde(rename = "RootFS")]
    root: Option<HashMap<String, serde::de::IgnoredAny>>,
}

impl Image {
    /// Returns `None` if the engine has left the settings out. Before 29.1.2, the containerd image
    /// store does that, and leaves `RootFS` empty, if it lacks a layer in the image's compression.
    pub(super) fn config(self) -> Option<ImageConfig> {
        let is_whole = self.root.is_none_or(|root| !root.is_empty());
        is_whole.then(|| self.config.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn an_unknown_status_or_field_spoils_no_response() {
        for (word, expected) in [
            ("stopped", Status::Exited),
            ("stopping", Status::Running),
            ("paused", Status::Running),
            ("restarting", Status::Running),
            ("initialized", Status::Created),
        ] {
            let told = json!({
                "Id": "a", "State": { "Status": word, "Health": { "Status": "other" } },
                "HostConfig": { "Isolation": "new" }, "Mounts": [{ "Type": "glob" }],
                "GraphDriver": { "Data": null },
            });
            assert_eq!(from_value::<Container>(told).unwrap().state.status, expected);
        }
    }

    #[test]
    fn an_image_without_a_root_has_no_settings() {
        let command = |root| {
            let image = from_value::<Image>(json!({ "Config": { "Cmd": ["a"] }, "RootFS": root }));
            image.unwrap().config().map(|it| it.cmd)
        };
        assert_eq!(command(json!({ "Type": "layers" })), Some(Some(vec!["a".into()])));
        assert_eq!(command(json!({})), None);
    }
}
