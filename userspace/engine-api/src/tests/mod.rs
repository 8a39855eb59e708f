//! Each endpoint against a daemon in memory, with its exact JSON.

mod bollard;
mod cluster;
mod containers;
mod engine;
mod fake;
mod native;
mod reads;
mod strange;
mod streams;
mod tunnel;
mod wire;
mod workers;
mod writes;
