//! Volume locations: which nodes have a copy of each named volume, and which tasks are bound to it.
//!
//! A location is created when a task is assigned or a node reports the volume, and outlives tasks,
//! services and nodes. `docs/design/volumes.md` explains the rules.
//!
//! * [`stamps`] names the copy that a task may mount, which its node enforces.
//! * [`home`] says where that copy is; the scheduler asks it.
//! * [`bindings`] records what tasks do, and [`binder`] follows changes of services.
//! * [`inventory`] follows the nodes' reports, and [`migration`] the state of older releases.
//! * [`requests`] moves, abandons and resets volumes.
//! * [`checks`] refuses writes that would part a task from its data; [`warnings`] tells the rest.

mod binder;
mod bindings;
mod checks;
mod home;
mod inventory;
mod location;
mod migration;
mod requests;
mod stamps;
mod warnings;

pub(crate) use binder::Binder;
pub(crate) use bindings::{task_advanced, task_assigned};
pub use checks::preview_volumes;
pub(crate) use checks::{check_node_removal, check_volumes};
pub(crate) use home::{Home, bound_slot, has_slot_volumes, reschedule_after};
pub(crate) use inventory::Inventory;
pub(crate) use requests::update;
pub use stamps::stamp_orders;
pub(crate) use stamps::{name_copies, withdraw_permissions};
pub(crate) use warnings::{log_lines, service_warnings};
