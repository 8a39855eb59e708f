//! A manager: replicates the store, runs the control plane while it leads, answers gRPC.
//!
//! [`Manager`] is one process's member of the Raft group, started by [`Manager::init`] (a new
//! cluster), [`Manager::join`] or [`Manager::restart`]. It opens no socket: whoever runs it serves
//! [`Manager::services`] at the advertised address and [`Manager::local_services`] on the machine's
//! own socket. What the cluster should do is decided in `shoal_control`; nothing here is policy.

mod backend_names;
pub mod backup;
mod brokers;
mod config;
mod consensus;
mod error;
mod events;
mod external_ca;
mod founding;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod leader;
mod manager;
mod observation;
mod open_state;
#[doc(hidden)]
pub mod parts;
mod platform;
mod raft_runtime;
mod rpc;
mod storage;

pub use config::{Config, Timings};
pub use error::ManagerError;
pub use founding::{Founding, NewCluster};
pub use manager::Manager;
pub use open_state::has_state;
pub use rpc::status::LEADER;
pub use storage::vault::{Vault, VaultError, is_locked as vault_is_locked};
