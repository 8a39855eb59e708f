//! The audit log: one line for each call that changes something, reveals a secret or enters a task.
//!
//! [`record_calls`] wraps all gRPC services of the daemon, and [`record_request`] each request of
//! the Engine API. Both record a call unless it is listed as harmless, so a new call is recorded
//! without any further code. Values are likewise hidden unless they are listed.

mod fields;
mod grpc;
mod http;
mod methods;
mod peer;
mod record;
mod refusals;

pub use grpc::record_calls;
pub use http::record_request;
pub use peer::{Origin, Peer, shares_our_pids};
pub use record::TARGET;
