//! Response bodies: the cluster's objects in Docker's JSON.

mod cluster;
mod file;
mod network;
mod node;
mod service;
mod task;
mod tls;

pub use cluster::{cluster, tokens};
pub use file::File;
pub use network::Network;
pub use node::{Managers, node};
use serde_json::{Value, json};
pub use service::{service, status};
use shoal_api::Meta;
pub use task::task;
pub use tls::Roots;

use crate::time;

/// An object with its id, version and times, and what else there is to say of it.
fn object(id: &str, meta: Option<&Meta>, rest: Value) -> Value {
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
