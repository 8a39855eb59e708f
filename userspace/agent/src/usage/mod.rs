//! What this node's tasks do, measured: for `/metrics`, for the leader, and for `shoal flows`.
//!
//! The counters live in the kernel, so they go on while the daemon is down. They are read only when
//! somebody asks, and on threads that may block.

mod abandoned;
mod access;
mod access_log;
mod drift;
mod ended_flows;
mod flow_log;
mod host;
mod ledger;
mod readers;
mod report;
mod sampler;
mod source;
mod tasks;
mod totals;
mod traffic_report;

pub(crate) use self::abandoned::sweep_flows;
pub(crate) use self::flow_log::ClientEvents;
pub use self::ledger::ServiceFigures;
pub use self::readers::FlowFilter;
pub(crate) use self::report::report;
pub use self::sampler::{Figures, Sampler};
pub(crate) use self::tasks::MeasuredTasks;
pub use self::totals::{Total, Totals};
pub(crate) use self::traffic_report::report_traffic;
