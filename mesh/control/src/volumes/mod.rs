//! Volume locations: which nodes have a copy of each named volume, and which tasks are bound to it.
//!
//! A location is created when a task is assigned or a node reports the volume, and outlives tasks
//! and services. `docs/design/volumes.md` explains the rules.
//!
//! * [`home`] says where a task may run; the scheduler asks it.
//! * [`bindings`] records what tasks do, and [`binder`] follows changes of services.
//! * [`inventory`] follows the nodes' reports.
//! * [`requests`] moves and abandons volumes; [`warnings`] tells users and the log.

mod binder;
mod bindings;
mod home;
mod inventory;
mod location;
mod requests;
mod warnings;

pub(crate) use binder::Binder;
pub(crate) use bindings::{task_advanced, task_assigned};
pub(crate) use home::{Home, bound_slot, has_slot_volumes, reschedule_after};
pub(crate) use inventory::Inventory;
pub(crate) use requests::update;
pub(crate) use warnings::{log_lines, service_warnings};
