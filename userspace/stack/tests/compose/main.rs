//! Whole Compose files: those that people write, and those that are wrong.
#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod accepted;
mod budget;
mod examples;
mod reading;
mod stacks;
mod wrong;
