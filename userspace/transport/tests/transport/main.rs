//! Mutual TLS over real connections: who may connect to whom.
#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod common;
mod members;
mod noise;
mod recoveries;
mod replacement;
mod strangers;
