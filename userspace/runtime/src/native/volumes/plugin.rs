//! Client of Docker's volume plugin protocol: JSON over HTTP, to a plugin that runs on this host.
//!
//! Source: Docker's manual, "Docker Plugin API" and "Docker volume plugins".

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use hyper::header::{ACCEPT, CONTENT_TYPE, HOST};
use serde_json::{Value, json};
use shoal_api::escape;
use shoal_proxy::response::{self, ResponseError, deadline};
use tokio::net::{TcpStream, UnixStream};

use super::error::VolumeError;
use crate::http::send;

/// Where plugins put their sockets, or files that name them.
pub(super) const DIRECTORIES: [&str; 3] =
    ["/run/docker/plugins", "/etc/docker/plugins", "/usr/lib/docker/plugins"];
/// Docker's, for a plugin that attaches a cloud disk.
const TIMEOUT: Duration = Duration::from_secs(120);
const MEDIA_TYPE: &str = "application/vnd.docker.plugins.v1.2+json";

/// A plugin that has registered itself.
#[derive(Debug)]
pub(super) struct Plugin {
    name: String,
    address: Address,
}

#[derive(Debug, PartialEq, Eq)]
enum Address {
    Unix(PathBuf),
    /// `HOST:PORT`.
    Tcp(String),
}

impl Plugin {
    /// Looks for the plugin of a driver.
    pub(super) fn find(driver: &str, directories: &[PathBuf]) -> Result<Self, VolumeError> {
        // `vieux/sshfs:latest` is what a Docker Engine calls the plugin `sshfs`.
        let name = driver.rsplit('/').next().and_then(|name| name.split(':').next());
        let name = name.filter(|name| !name.starts_with('.')).unwrap_or_default();
        let places = directories.iter().flat_map(|dir| [dir.clone(), dir.join(name)]);
        let address = places.filter(|_| !name.is_empty()).find_map(|dir| address(&dir, name));
        let address = address.ok_or_else(|| {
            VolumeError::Invalid(format!(
                "volume plugin {driver:?} not found: start it on this node, with its socket at \
                 {}/{name}.sock",
                DIRECTORIES[0]
            ))
        })?;
        Ok(Self { name: name.to_owned(), address })
    }

    pub(super) async fn create(
        &self,
        volume: &str,
        options: &BTreeMap<String, String>,
    ) -> Result<(), VolumeError> {
        // A plugin with shared storage knows the volumes that other nodes have created.
        let known = self.call("Get", json!({ "Name": volume })).await;
        if known.is_ok_and(|known| known["Volume"]["Name"] == volume) {
            return Ok(());
        }
        self.call("Create", json!({ "Name": volume, "Opts": options })).await.map(drop)
    }

    /// Returns the directory of the volume's files.
    pub(super) async fn mount(&self, volume: &str, task_id: &str) -> Result<PathBuf, VolumeError> {
        let mounted = self.call("Mount", json!({ "Name": volume, "ID": task_id })).await?;
        let path = mounted["Mountpoint"].as_str().filter(|path| path.starts_with('/'));
        path.map(PathBuf::from).ok_or_else(|| self.failed("Mount", "it returned no mount point"))
    }

    pub(super) async fn unmount(&self, volume: &str, task_id: &str) -> Result<(), VolumeError> {
        let body = json!({ "Name": volume, "ID": task_id });
        // A plugin that has failed to mount it, or has restarted since, refuses for ever.
        if let Err(error) = self.respond("Unmount", body).await? {
            tracing::warn!(task.id = %task_id, volume, error, "the volume plugin failed to unmount");
        }
        Ok(())
    }

    pub(super) async fn remove(&self, volume: &str) -> Result<(), VolumeError> {
        let body = json!({ "Name": volume });
        match self.respond("Remove", body.clone()).await? {
            // Unless another node has removed it.
            Err(why) if self.respond("Get", body).await?.is_ok() => {
                Err(self.failed("Remove", &why))
            }
            _ => Ok(()),
        }
    }

    async fn call(&self, method: &str, body: Value) -> Result<Value, VolumeError> {
        self.respond(method, body).await?.map_err(|why| self.failed(method, &why))
    }

    /// The plugin's result or its refusal. An error means that it did not respond.
    async fn respond(
        &self,
        method: &str,
        body: Value,
    ) -> Result<Result<Value, String>, VolumeError> {
        let activated = self.post("Plugin.Activate", &json!({})).await;
        let activated = activated.map_err(|why| self.failed("Activate", &why))?;
        let kinds = activated.ok().and_then(|it| it["Implements"].as_array().cloned());
        if !kinds.unwrap_or_default().contains(&"VolumeDriver".into()) {
            return Err(self.failed("Activate", "it is not a volume plugin"));
        }
        let posted = self.post(&format!("VolumeDriver.{method}"), &body).await;
        posted.map_err(|why| self.failed(method, &why))
    }

    async fn post(&self, path: &str, body: &Value) -> Result<Result<Value, String>, String> {
        let request = Request::post(format!("/{path}")).header(HOST, "plugin");
        let request = request.header(ACCEPT, MEDIA_TYPE).header(CONTENT_TYPE, MEDIA_TYPE);
        let request = request.body(Full::new(Bytes::from(body.to_string())));
        let request = request.expect("its parts are constant");
        let sent = async {
            let sent = match &self.address {
                Address::Unix(path) => send(UnixStream::connect(path).await, request).await,
                Address::Tcp(address) => send(TcpStream::connect(address).await, request).await,
            };
            sent.map_err(ResponseError::broken)
        };
        let response = response::read(sent, deadline(TIMEOUT)).await.map_err(|it| match it {
            ResponseError::Broken { cause } => cause,
            ResponseError::Timeout { after } => format!("no response in {} s", after.as_secs()),
            ResponseError::TooLarge => "its response is too large".to_owned(),
        })?;
        let value: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        Ok(match value["Err"].as_str().filter(|error| !error.is_empty()) {
            Some(error) => Err(error.to_owned()),
            None if response.status().is_success() => Ok(value),
            None => Err(format!("status {}", response.status())),
        })
    }

    fn failed(&self, method: &str, why: &str) -> VolumeError {
        VolumeError::Failed(format!(
            "volume plugin {}: {method}: {}",
            self.name,
            escape::terminal(why)
        ))
    }
}

/// From `NAME.sock`, or the URL in `NAME.spec` or `NAME.json`.
fn address(dir: &Path, name: &str) -> Option<Address> {
    let file = |extension: &str| dir.join(format!("{name}.{extension}"));
    if file("sock").exists() {
        return Some(Address::Unix(file("sock")));
    }
    let in_json = || {
        let json: Value = serde_json::from_slice(&fs::read(file("json")).ok()?).ok()?;
        // One that wants TLS must not be called in the clear.
        json["Addr"].as_str().filter(|_| json["TLSConfig"].is_null()).map(str::to_owned)
    };
    let url = fs::read_to_string(file("spec")).ok().or_else(in_json)?;
    match url.trim().split_once("://")? {
        ("unix", path) => Some(Address::Unix(path.into())),
        ("tcp" | "http", address) => Some(Address::Tcp(address.trim_end_matches('/').to_owned())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plugin_is_found_by_its_socket_or_its_spec_file() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = [dir.path().to_owned()];
        fs::create_dir(dirs[0].join("a")).unwrap();
        fs::write(dirs[0].join("a/a.sock"), "").unwrap();
        fs::write(dirs[0].join("b.spec"), "unix:///run/b.sock\r\n").unwrap();
        fs::write(dirs[0].join("c.json"), r#"{"Addr": "http://localhost:80/"}"#).unwrap();
        let find = |driver| Plugin::find(driver, &dirs).ok().map(|plugin| plugin.address);
        assert_eq!(find("vendor/a:latest"), Some(Address::Unix(dirs[0].join("a/a.sock"))));
        assert_eq!(find("b"), Some(Address::Unix("/run/b.sock".into())));
        assert_eq!(find("c"), Some(Address::Tcp("localhost:80".into())));
        assert_eq!((find("d"), find("..")), (None, None));
    }
}
