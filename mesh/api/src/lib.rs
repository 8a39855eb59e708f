//! The cluster's objects and messages, their checks and their defaults.
//!
//! Objects are protobuf messages, as in `SwarmKit`. The same type is stored, replicated by Raft and
//! sent over the wire, and fields can be added without breaking older nodes. This crate reads and
//! checks objects. It makes no decisions about them and does no I/O.

pub mod bulk;
mod cluster;
mod error;
pub mod events;
pub mod failures;
pub mod features;
mod formats;
pub mod id;
pub mod limits;
mod networking;
mod objects;
pub mod pieces;
mod secrets;
mod shared;
mod spec;
mod storage;
pub mod time;
mod unschedulable;
mod usage;
pub mod validate;

/// The messages and services of `proto/shoal/v1`, as `cargo xtask build-protos` writes them.
#[allow(
    missing_docs,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    clippy::restriction,
    reason = "generated"
)]
pub mod v1 {
    include!("../generated/shoal.v1.rs");
}

/// All messages and services as a `FileDescriptorSet`, for reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!("../generated/descriptors.bin");

pub use cluster::{ADDRESS_POOL, REMOVED_NODE, SUBNET_SIZE, TASK_HISTORY};
pub use error::Failure;
pub use formats::reference::{InvalidReference, Reference};
pub use formats::words::Words;
pub use formats::{duration, escape, rate, rfc3339, size, suggest, text, token};
pub use networking::network::{
    BRIDGE, HOST_GATEWAY, MTU_OPTION, Predefined, VNI_MAX, VNI_MIN, ipv4_of, ipv6_of,
};
pub use networking::network_members::Everybody;
pub use networking::{
    access, address, bypass, deny_list, encryption, names, policy, syn_flood, xdp,
};
pub use objects::DATA_PATH_PORT;
pub use shared::Shared;
pub use spec::ports::single_ports;
pub use spec::{
    access_log, api_access, autoscale, balancing, constraint, defaults, dirty, external, labels,
    linux, probe, readiness, schedule, template,
};
pub use storage::files::FileKind;
pub use storage::{local_volume, stamp, volume_use, writers};
pub use v1::*;
