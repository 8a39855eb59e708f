//! Calls to single nodes. Other nodes are reached through the managers, and are not trusted.

mod api;
mod flows;
pub mod images;
mod runtime;

pub use api::{NodeApi, body};
pub use runtime::{NodeRuntime, concurrently};
