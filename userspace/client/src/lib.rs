//! A client of the daemon, and the workflows that the command line and the Engine API share.
//!
//! Nothing here prints. A workflow returns values, or reports its progress through a callback.
//!
//! Every function that calls the daemon can fail with the daemon's [`tonic::Status`], or with
//! [`NoDaemon`]. Both can be recovered from the error by downcasting.

#![allow(
    clippy::missing_errors_doc,
    reason = "the crate's documentation covers the daemon's errors"
)]

pub mod calls;
mod client;
pub mod error;
pub mod events;
mod find;
mod host;
pub mod logs;
pub mod node;
pub mod preflight;
pub mod propagation;
pub mod rollout;
pub mod spec;
pub mod ssh;
pub mod stack;
pub mod volume;

pub use client::{Client, NAME_LOOKUP_TIMEOUT, Transport};
pub use error::{NoDaemon, out_of_sequence};
pub use host::Host;
pub use rollout::convergence::runs;
