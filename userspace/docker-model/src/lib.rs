//! The Docker model: specs as typed objects of Docker's JSON, converted to and from the protobuf
//! messages of `shoal-api`. The Engine API, `inspect` and `migrate` share it.
//!
//! It is also the one read model of the CLI and the Engine API: [`document`], [`filter`],
//! [`resolve`] and [`time`].
//!
//! A round trip changes nothing, so a client that reads a spec, edits one field and writes it back
//! changes only that field. Docker features that Shoal lacks are refused by name. Unknown fields
//! are ignored, as Docker does.
//!
//! The conversions of a service's spec name every field, so a new protobuf field does not compile
//! until it is handled. Most are generated from tables of fields, which `convert` explains.

mod cluster;
mod container;
mod convert;
mod device;
pub mod document;
mod endpoint;
mod error;
mod files;
pub mod filter;
pub mod human;
mod json;
mod mount;
mod network;
mod node;
mod privileges;
pub mod resolve;
mod service;
mod task;
pub mod time;
mod version_compat;

pub use cluster::{ClusterSpec, root};
pub use container::{ContainerSpec, File, HealthConfig};
pub use convert::{ComposeKey, Mirror, word_or_default};
pub use endpoint::{EndpointSpec, Port, ports, service_ports};
pub use error::Error;
pub use files::FileSpec;
pub use json::{IsSet, Rest, Texts, is_written};
pub use network::{Ipam, NetworkRequest, ipam};
pub use node::NodeSpec;
pub use privileges::Privileges;
pub use service::{Mode, ServiceSpec, UpdateConfig};
pub use task::{Limits, LogDriver, Placement, Resources, RestartPolicy, TaskSpec, generic};
pub use version_compat::keep_newer_fields;
