//! Diagnoses a cluster, a service, or one connection.
//!
//! [`examine`] turns a [`Snapshot`] into the cluster's findings. `shoal doctor`, `shoal network
//! doctor` and the dashboard each show a part of that one list. Nothing here prints.

#![allow(clippy::missing_errors_doc, reason = "each call of the daemon can fail, as in the client")]

mod cluster;
mod connection;
mod diagnose;
mod docker_user;
mod finding;
pub mod firewall;
pub mod floating;
mod floods;
pub mod local;
mod network;
mod policy;
mod route;
mod services;
mod snapshot;
pub mod tunnel;

pub use cluster::examine;
pub use diagnose::{Subject, diagnose};
pub use finding::{Area, Finding, Severity, State};
pub use network::settled;
pub use route::Target;
pub use snapshot::Snapshot;
