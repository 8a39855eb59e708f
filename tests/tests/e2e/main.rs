//! Whole clusters on hosts of the lab, with real packets and real clients.
#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod api_socket;
mod bench;
mod causes;
mod docker;
mod egress;
mod engine_api;
mod examples;
mod exec;
mod figures;
mod files;
mod host_network;
mod images;
mod lab;
mod lifecycle;
mod logs;
mod long_life;
mod manual;
mod mesh;
mod monitoring;
mod networks;
mod on_call;
mod priority;
mod programs;
mod regions;
mod resilience;
mod schedule;
mod secrets;
mod senders;
mod sizes;
mod soak;
mod stack;
mod trace;
mod underlays;
mod update;
mod volumes;
