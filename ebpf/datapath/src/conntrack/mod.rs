//! Connection tracking at a task's node.

pub(crate) mod alternate_port;
pub mod call;
pub(crate) mod client_port;
pub mod events;
pub(crate) mod flow;
pub(crate) mod former_task;
pub(crate) mod hairpin;
pub mod state;
pub mod table;
mod tables;
pub(crate) mod track;

pub use tables::ConntrackTables;
