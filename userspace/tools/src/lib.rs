//! The commands that are programs of their own. Each module has its flags and a function that runs
//! it; the command line only lists them.

#![allow(clippy::missing_errors_doc, reason = "a command's error is only shown")]

#[macro_use]
extern crate shoal_terminal;

pub mod bench;
pub mod dashboard;
pub mod http_server;
pub mod migrate;
pub mod overview;
pub mod responder;
pub mod top;
