//! One task, from its assignment to its removal.
//!
//! A task becomes `ACCEPTED`, `PREPARING` and `READY`, then, when the managers want it to run,
//! `STARTING` and `RUNNING`, and finally ends. Its state never goes back. Each state is stored
//! before it is reported, and the executor is asked first what really exists, so a restarted daemon
//! continues where the last one was. The network exists before the command starts, and is removed
//! after it has ended.
//!
//! `lifecycle.rs` has the order of the steps. The other files add theirs to the `TaskLoop`.

mod cleanup;
mod context;
mod copies;
mod failover;
mod forwarder;
mod leftovers;
mod lifecycle;
mod network;
mod running;
mod status;
mod waiting;

pub(crate) use self::context::TaskContext;
pub(crate) use self::lifecycle::supervise;
