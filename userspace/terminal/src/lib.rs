//! What commands print: escaped output, tables, `--format` templates, and a few shared texts.
//!
//! A crate that prints imports this one with `#[macro_use]`, so that its `eprintln!` escapes.

// First, so that its `eprintln!` is that of all other modules.
#[macro_use]
pub mod output;

pub mod listing;
pub mod ports;
pub mod template;
pub mod wireguard;

pub use output::{say, sentence};

/// The command was wrong, not its outcome: exit code 125.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Usage(pub String);
