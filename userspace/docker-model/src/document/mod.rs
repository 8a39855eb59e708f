//! The cluster's objects in Docker's JSON.

mod cluster;
mod file;
mod job;
mod network;
mod node;
mod service;
mod task;
mod tls;

pub use cluster::{cluster, tokens};
pub use file::File;
pub use network::{Network, container_id, container_name, containers};
pub use node::{LOG_DRIVERS, Managers, Reachability, node};
use serde_json::{Value, json};
pub use service::{service, status};
use shoal_api::Meta;
pub use task::{attachment, task};
pub use tls::Roots;

use crate::time;

/// An object with its id, version and times, and what else there is to say of it.
#[must_use]
pub fn object(id: &str, meta: Option<&Meta>, rest: Value) -> Value {
    let meta = meta.copied().unwrap_or_default();
    let mut document = json!({
        "ID": id,
        "Version": { "Index": meta.version },
        "CreatedAt": time::rfc3339(meta.created_at_ns),
        "UpdatedAt": time::rfc3339(meta.updated_at_ns),
    });
    if let (Some(document), Value::Object(rest)) = (document.as_object_mut(), rest) {
        document.extend(rest);
    }
    document
}
