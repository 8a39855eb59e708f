//! A task's output: the shim writes it to files (`output.rs`), and all others read it there.
//!
//! [`record`] and `json` are the two forms of a line, [`files`] says how the files of one task
//! follow each other, and [`reader`] reads them, for the daemon and for `forward`, which sends the
//! lines on to a journal or a syslog server. [`Config`] is what the daemon says about all this.

mod config;
mod connection;
mod direct;
pub mod files;
pub(crate) mod forward;
#[cfg(test)]
mod forward_tests;
pub(crate) mod json;
mod line;
mod message;
pub mod reader;
pub mod record;
mod segment;
mod tcp;
mod tls;

pub use config::{Address, Config, Entry, Format, Protocol, Receiver, Syslog, SyslogFormat};
pub use direct::DirectSender;
pub use tls::Tls;
