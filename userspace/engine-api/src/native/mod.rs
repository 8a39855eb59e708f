//! Containers and images where no Docker Engine is: this node's tasks and images, as Docker's
//! clients know them.
//!
//! Services make tasks, so nothing here makes or removes one.

pub mod archive;
mod auth;
pub mod containers;
pub mod events;
pub mod exec;
pub mod images;
pub mod inventory;
pub mod selection;
mod signals;
mod stats;
mod top;
pub mod usage;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::{get, post};

use self::inventory::Depth;
use crate::body::ok;
use crate::daemon::Daemon;
use crate::error::Error;
use crate::logs;
use crate::request::{Query, Word};
use crate::version::Version;

pub fn routes() -> Router<Daemon> {
    Router::new()
        .route("/containers/prune", post(usage::prune_containers))
        .route("/containers/{id}/logs", get(container_logs))
        .route("/containers/{id}/top", get(top::top))
        .route("/containers/{id}/start", post(signals::start))
        .route("/containers/{id}/stop", post(signals::stop))
        .route("/containers/{id}/restart", post(signals::restart))
        .route("/containers/{id}/kill", post(signals::kill))
        .route("/containers/{id}/stats", get(stats::stats))
        .route("/auth", post(auth::check))
        .route("/images/json", get(images::list))
        .route("/images/create", post(images::pull))
        .route("/images/load", post(images::load))
        .route("/images/prune", post(usage::prune_images))
        .route("/build/prune", post(usage::prune_builds))
        // Those that an engine installs. Portainer asks before it shows a service.
        .route("/plugins", get(async || ok(&[(); 0])))
        // A name has slashes.
        .route("/images/{*name}", get(images::inspect).delete(images::remove))
}

/// The output of a task of this node; on a manager, also that of other nodes' tasks.
async fn container_logs(
    State(daemon): State<Daemon>,
    version: Version,
    Word(id): Word,
    query: Query,
) -> Result<Response, Error> {
    let (task, source) = match inventory::one(&daemon, &id, Depth::Tasks).await {
        Ok(container) => (container.task, logs::Source::Node),
        Err(missing) => (daemon.find(&id).await.map_err(|_| missing)?, logs::Source::Managers),
    };
    logs::of_container(&daemon, version, &query, task, source).await
}
