//! The cluster's objects and messages, their checks and their defaults.
//!
//! Objects are protobuf messages, as in `SwarmKit`. The same type is stored, replicated by Raft and
//! sent over the wire, and fields can be added without breaking older nodes. This crate reads and
//! checks objects. It makes no decisions about them and does no I/O.

pub mod access;
pub mod address;
pub mod autoscale;
pub mod balancing;
pub mod bypass;
mod cluster;
pub mod constraint;
pub mod defaults;
pub mod deny_list;
mod devices;
pub mod duration;
pub mod encryption;
pub mod escape;
pub mod events;
pub mod features;
mod files;
pub mod id;
pub mod labels;
pub mod limits;
pub mod linux;
pub mod local_volume;
pub mod names;
mod network;
mod network_members;
mod objects;
pub mod pieces;
mod ports;
mod privileges;
pub mod rate;
pub mod readiness;
mod reference;
pub mod schedule;
mod secrets;
mod shared;
pub mod size;
pub mod template;
pub mod text;
pub mod time;
pub mod token;
mod unschedulable;
mod usage;
pub mod validate;
mod volume;
pub mod volume_use;
mod words;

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

pub use cluster::{ADDRESS_POOL, REMOVED_NODE, SUBNET_SIZE, TASK_HISTORY};
pub use files::FileKind;
pub use network::{
    ADDRESS_IN_USE, BRIDGE, HOST_GATEWAY, MTU_OPTION, OTHER_FAMILY, Predefined, VNI_MAX, VNI_MIN,
    ipv4_of, ipv6_of,
};
pub use network_members::Everybody;
pub use objects::DATA_PATH_PORT;
pub use ports::single_ports;
pub use reference::{InvalidReference, Reference};
pub use shared::Shared;
pub use v1::*;
pub use words::Words;
