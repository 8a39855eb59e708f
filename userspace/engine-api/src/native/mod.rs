//! Containers and images where no Docker Engine is: this node's tasks and images, as Docker's
//! clients know them.
//!
//! Services make tasks, so nothing here makes, changes or removes one.

pub mod containers;
pub mod events;
pub mod exec;
pub mod images;
mod stats;

use axum::Router;
use axum::routing::{get, post};

use crate::daemon::Daemon;
use crate::logs;

pub fn routes() -> Router<Daemon> {
    Router::new()
        .route("/containers/json", get(containers::list))
        .route("/containers/{id}/json", get(containers::inspect))
        .route("/containers/{id}/logs", get(logs::of_task))
        .route("/containers/{id}/stats", get(stats::stats))
        .route("/images/json", get(images::list))
        .route("/images/create", post(images::pull))
        .route("/images/load", post(images::load))
        // A name has slashes.
        .route("/images/{*name}", get(images::inspect).delete(images::remove))
}
