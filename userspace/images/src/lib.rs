//! A node's container images: fetched from registries, loaded from archives, checked, unpacked and
//! kept until neither a name nor a task needs them.
//!
//! [`Images`] is the way in for the executor and for the command line. Images lie unpacked, one
//! directory for each layer; putting them over each other is for whoever runs a task.

mod archive;
mod attributes;
mod budget;
pub mod bulk;
mod config;
mod digest;
mod error;
mod go_json;
mod images;
mod inside;
mod load;
mod names;
mod pull;
mod registry;
mod removal;
#[cfg(test)]
mod small_disk;
mod store;
mod tree;
pub mod volume;

pub use archive::ArchiveError;
pub use budget::TooLarge;
pub use config::{HealthCheck, ImageConfig, Platform, RunConfig};
pub use digest::{Digest, InvalidDigest};
pub use error::ImageError;
pub use images::{Described, Images, Options, Pruned, Pull, Upload};
pub use inside::open_inside;
pub use load::Loaded;
pub use pull::{LayerProgress, Progress, Pulled, Stage};
pub use registry::Login;
pub use removal::remove_tree;
pub use store::{Known, Ready, Removed};
pub use tree::UnpackError;
