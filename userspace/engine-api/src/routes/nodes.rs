//! Nodes: listed, shown, changed and removed.

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{get, post};
use shoal_api::{Node, RemoveNodeRequest, UpdateNodeRequest};
use shoal_docker_model::NodeSpec;
use shoal_docker_model::document::{self, Managers, Roots};
use shoal_docker_model::filter::Filters;
use shoal_docker_model::resolve::resolve;

use crate::body::{Json, ok};
use crate::daemon::Daemon;
use crate::error::Error;
use crate::request::{Query, Word};

pub fn routes() -> Router<Daemon> {
    Router::new()
        .route("/nodes", get(list))
        .route("/nodes/{id}", get(inspect).delete(remove))
        .route("/nodes/{id}/update", post(update))
}

/// What a list of nodes is filtered by. Every node that the managers know was let in.
const FILTERS: [&str; 6] = ["id", "name", "label", "node.label", "membership", "role"];

async fn list(State(daemon): State<Daemon>, query: Query) -> Result<Response, Error> {
    let filters = Filters::read(query.get("filters"), &FILTERS)?;
    filters.check("role", &["manager", "worker"])?;
    filters.check("membership", &["accepted", "pending"])?;
    let (cluster, listed) = tokio::try_join!(daemon.cluster(), daemon.list_nodes())?;
    let (managers, roots) = (Managers::of(&listed), Roots::of(&cluster));
    let nodes = listed.nodes.iter().filter(|node| filters.admits_node(node));
    Ok(ok(&nodes.map(|node| document::node(node, &managers, &roots)).collect::<Vec<_>>()))
}

async fn inspect(State(daemon): State<Daemon>, Word(id): Word) -> Result<Response, Error> {
    // Who leads, and whom the leader reaches, comes with the list alone.
    let (cluster, listed) = tokio::try_join!(daemon.cluster(), daemon.list_nodes())?;
    let managers = Managers::of(&listed);
    let node = resolve(&id, &listed.nodes)?;
    Ok(ok(&document::node(node, &managers, &Roots::of(&cluster))))
}

async fn remove(
    State(daemon): State<Daemon>,
    Word(id): Word,
    query: Query,
) -> Result<StatusCode, Error> {
    let node: Node = daemon.find(&id).await?;
    let request = RemoveNodeRequest { node_id: node.id, force: query.is_true("force") };
    daemon.control().await?.remove_node(request).await?;
    Ok(StatusCode::OK)
}

async fn update(
    State(daemon): State<Daemon>,
    Word(id): Word,
    query: Query,
    Json(spec): Json<NodeSpec>,
) -> Result<StatusCode, Error> {
    let version = query.version("node")?;
    let mut spec = shoal_api::NodeSpec::try_from(spec)?;
    let node: Node = daemon.find(&id).await?;
    if spec.name.is_empty() {
        spec.name = node.spec.map(|stored| stored.name).unwrap_or_default();
    }
    let request = UpdateNodeRequest { node_id: node.id, version, spec: Some(spec) };
    daemon.control().await?.update_node(request).await?;
    Ok(StatusCode::OK)
}
