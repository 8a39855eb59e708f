//! The data plane against the kernel, on hosts that are network namespaces.
//!
//! Without root, or on a kernel that lacks something, each test says that it was skipped.
#![allow(clippy::unwrap_used, reason = "what fails here fails a test")]

mod addresses;
mod common;
mod egress;
mod failures;
mod flows;
mod full_table;
mod gro;
mod health;
mod hostile;
mod idle;
mod ipsec;
mod kernel;
mod mesh;
mod next_hops;
mod ports;
mod programs;
mod reachability;
mod scale;
mod tasks;
mod trace;
mod update;
mod uplinks;
mod xdp;
