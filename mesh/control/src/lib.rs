//! The control plane: from the cluster's objects, and what happened to them, to the next changes.
//!
//! [`Store`] keeps the objects and changes by [`Store::apply`] only. [`Control`] is all that a
//! leader decides. Its roles (orchestrators, allocator, scheduler, ...) take turns over one draft
//! of the next batch, so a new service usually gives one batch: service, ports, tasks, addresses
//! and nodes. Nothing here sleeps, spawns threads, reads a clock or draws random numbers: `now` and
//! the seed are arguments, and the same inputs give the same batches.
//!
//! The leader's loop, in `userspace/manager`, repeats this when an input comes or
//! [`Control::deadline`] passes: collect the inputs, call [`Control::step`], propose its batch to
//! Raft, report the outcome ([`Control::committed`] or [`Control::lost`]), answer the requests, and
//! send [`Control::assignments`] and [`Control::certificate_policies`] to the nodes.
//!
//! Where those who know `SwarmKit` find what they look for:
//!
//! | `SwarmKit` | Here |
//! | --- | --- |
//! | `manager/state/store` | `store`, `draft` |
//! | `manager/controlapi` | `services`, `networks`, `secrets`, `cluster`, `membership` |
//! | `manager/orchestrator` | `orchestrator`, `enforcer`, `evictor`, `reaper` |
//! | `manager/allocator` | `allocator`, `pool`, `ports` |
//! | `manager/resourceapi` | `attached` |
//! | `manager/scheduler` | `scheduler` |
//! | `manager/dispatcher` | `dispatcher`, `sessions`, `node_failure`, `assignments` |
//! | `ca/reconciler.go` | `root_rotation`, `certificate_policy` |

mod answer;
mod assignments;
mod bootstrap;
mod clock;
mod control;
mod dispatcher;
mod draft;
mod encryption;
mod features;
mod id;
mod ipam;
mod log;
mod members;
mod nodes;
mod orchestrator;
mod reconcilers;
mod refusal;
mod requests;
mod role;
mod roles;
mod samples;
mod scheduler;
mod service_status;
mod services;
mod store;
mod traffic;
mod volume_refusal;
mod volumes;
mod writes;

pub use answer::WriteAnswer;
pub use bootstrap::Founding;
pub use clock::{ClockCorrection, cluster_time};
pub use control::{Control, Input, Step};
pub use features::check_features;
pub use id::{ID_BYTES, Id};
pub use log::LogLine;
pub use nodes::certificate_policy::CertificatePolicy;
pub use refusal::{Refusal, RefusalKind};
pub use samples::{Heard, Samples, scrape_targets, summarize};
pub use scheduler::schedule_alone;
pub use service_status::service_statuses;
pub use store::{Claim, Conflict, Store, Stored, Written};
pub use volume_refusal::VolumeRefusal;
pub use volumes::{preview_volumes, stamp_orders};
pub use writes::warnings::{network_warnings, service_warnings};

#[cfg(test)]
mod tests;
