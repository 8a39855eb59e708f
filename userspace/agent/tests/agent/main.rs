//! The agent with a manager that the tests hold in their hands, and real tasks.
//!
//! Without root each test of real tasks says that it was skipped.
#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod common;
mod container;
mod docker;
mod hostile;
mod image;
mod native;
mod secrets;
mod session;
mod volumes;
