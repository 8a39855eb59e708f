//! The endpoints, a file for each kind of object.

mod absent;
mod archive;
mod containers;
mod events;
mod execs;
mod files;
pub mod grpc;
mod images;
mod networks;
mod nodes;
mod services;
mod swarm;
mod system;
mod tasks;

use axum::Router;
use axum::routing::{get, post};

use crate::daemon::Daemon;

/// All of them.
pub fn all(daemon: Daemon) -> Router {
    Router::new()
        .merge(system::routes())
        .merge(swarm::routes())
        .merge(nodes::routes())
        .merge(services::routes())
        .merge(tasks::routes())
        .merge(files::routes())
        .merge(networks::routes())
        .merge(containers::routes())
        .merge(archive::routes())
        .merge(execs::routes())
        .merge(images::routes())
        .merge(events::routes())
        .fallback(absent::absent)
        .method_not_allowed_fallback(absent::absent)
        .with_state(daemon)
}

/// Those that users on other nodes may ask of this one, through the managers: commands in its
/// tasks, images for them, its volumes, dry runs, and its flow log.
pub fn for_others(daemon: Daemon) -> Router {
    Router::new()
        .route("/_ping", get(system::ping))
        .route("/images/load", post(images::load))
        .merge(execs::for_others())
        .merge(grpc::for_others())
        .with_state(daemon)
}
