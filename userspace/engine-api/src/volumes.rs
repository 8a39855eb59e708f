//! `/volumes`: all routes where no Docker Engine is, and else those that [`needs_usage`] names.

use axum::Router;
use axum::extract::State;
use axum::http::{Method, StatusCode, Uri};
use axum::response::Response;
use axum::routing::{get, post};
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_api::volume_use::{ClusterView, Usage, VIEW_TIMEOUT};
use shoal_api::{CreateVolumeRequest, ListVolumesRequest, RemoveVolumeRequest, Volume};
use shoal_docker_model::Texts;
use shoal_docker_model::filter::Filters;
use shoal_docker_model::time;
use tokio::time::timeout;
use tonic::Code;

use crate::body::{Json, json, ok};
use crate::daemon::Daemon;
use crate::error::Error;
use crate::request::{Query, Word};
use crate::version::Version;

/// From this version on, a prune leaves named volumes unless it is told otherwise.
const PRUNE_KEEPS_NAMED: Version = Version(42);

pub fn routes() -> Router<Daemon> {
    Router::new()
        .route("/volumes", get(list))
        .route("/volumes/create", post(create))
        .route("/volumes/prune", post(prune))
        .route("/volumes/{name}", get(inspect).delete(remove))
}

/// Whether a request depends on which volumes are in use. An engine counts only its containers, and
/// would delete the data of a service that has none at the moment.
pub fn needs_usage(method: &Method, uri: &Uri) -> bool {
    match (method, uri.path()) {
        (&Method::GET, "/volumes") => uri.query().is_some_and(|query| query.contains("dangling")),
        (&Method::POST, "/volumes/prune") => true,
        (&Method::DELETE, path) => path.starts_with("/volumes/"),
        _ => false,
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Creation {
    name: Option<String>,
    driver: Option<String>,
    driver_opts: Option<Texts>,
    labels: Option<Texts>,
}

/// The volumes of `docker system df`.
pub async fn disk_usage(daemon: &Daemon) -> Result<Vec<Value>, Error> {
    let with_usage = |(volume, usage): &(Volume, Option<Usage>)| {
        let mut shown = object(volume);
        let size = volume.bytes.map_or_else(|| json!(-1), Value::from);
        shown["UsageData"] = json!({ "Size": size, "RefCount": u8::from(usage.is_some()) });
        shown
    };
    Ok(judged(daemon, all(daemon, true).await?).await?.iter().map(with_usage).collect())
}

async fn all(daemon: &Daemon, sizes: bool) -> Result<Vec<Volume>, Error> {
    Ok(daemon
        .runtime()
        .await?
        .list_volumes(ListVolumesRequest { sizes })
        .await?
        .into_inner()
        .volumes)
}

/// Each volume with the reason why it is in use, if it is.
async fn judged(
    daemon: &Daemon,
    volumes: Vec<Volume>,
) -> Result<Vec<(Volume, Option<Usage>)>, Error> {
    let cluster = match ClusterView::without_managers(&daemon.info().await?) {
        Some(view) => view,
        None => match timeout(VIEW_TIMEOUT, daemon.services()).await {
            Ok(Ok(services)) => ClusterView::Known { services },
            _ => ClusterView::Unavailable,
        },
    };
    let usages: Vec<_> = volumes.iter().map(|volume| cluster.usage(volume)).collect();
    Ok(volumes.into_iter().zip(usages).collect())
}

fn object(volume: &Volume) -> Value {
    // Where an agent finds it that has mounted `/var/lib/docker/volumes`.
    let mountpoint = match volume.mountpoint.is_empty() {
        true => String::new(),
        false => format!("/var/lib/docker/volumes/{}/_data", volume.name),
    };
    json!({
        "Name": volume.name,
        "Driver": volume.driver,
        "Mountpoint": mountpoint,
        "CreatedAt": time::rfc3339(volume.created_at_ns),
        "Labels": volume.labels,
        "Options": volume.options,
        "Scope": "local",
    })
}

async fn list(State(daemon): State<Daemon>, query: Query) -> Result<Response, Error> {
    let filters = Filters::read(query.get("filters"), &["dangling", "driver", "label", "name"])?;
    let dangling = filters.boolean("dangling")?;
    let mut volumes = all(&daemon, false).await?;
    if let Some(dangling) = dangling {
        let judged = judged(&daemon, volumes).await?.into_iter();
        volumes =
            judged.filter_map(|(it, usage)| (usage.is_none() == dangling).then_some(it)).collect();
    }
    volumes.retain(|volume| {
        filters.is("driver", &volume.driver)
            && filters.labels("label", &volume.labels)
            && filters.any("name", |part| volume.name.contains(part))
    });
    let volumes: Vec<_> = volumes.iter().map(object).collect();
    Ok(ok(&json!({ "Volumes": volumes, "Warnings": null })))
}

async fn inspect(State(daemon): State<Daemon>, Word(name): Word) -> Result<Response, Error> {
    let found = all(&daemon, false).await?.into_iter().find(|volume| volume.name == name);
    Ok(ok(&object(&found.ok_or_else(|| Error::not_found(format!("get {name}: no such volume")))?)))
}

async fn create(
    State(daemon): State<Daemon>,
    Json(body): Json<Creation>,
) -> Result<Response, Error> {
    let request = CreateVolumeRequest {
        name: body.name.unwrap_or_default(),
        driver: body.driver.unwrap_or_default(),
        labels: body.labels.unwrap_or_default(),
        options: body.driver_opts.unwrap_or_default(),
    };
    let volume = daemon.runtime().await?.create_volume(request).await?.into_inner().volume;
    Ok(json(StatusCode::CREATED, &object(&volume.ok_or_else(|| Error::unexpected("volume"))?)))
}

async fn remove(
    State(daemon): State<Daemon>,
    Word(name): Word,
    query: Query,
) -> Result<StatusCode, Error> {
    let mut volumes = all(&daemon, false).await?;
    volumes.retain(|volume| volume.name == name);
    let even_if_idle = match judged(&daemon, volumes).await?.pop() {
        // The node refuses a mounted one, in Docker's words.
        None | Some((_, Some(Usage::Mounted))) => false,
        Some((volume, None | Some(Usage::Unverified))) => volume.idle,
        Some((_, Some(usage))) => {
            return Err(Error::conflict(format!(
                "remove {name}: volume is in use: {usage}. Use `shoal volume rm --force` to delete \
                 its data anyway"
            )));
        }
    };
    match daemon.runtime().await?.remove_volume(RemoveVolumeRequest { name, even_if_idle }).await {
        Ok(_) => Ok(StatusCode::NO_CONTENT),
        Err(status) => match status.code() {
            Code::NotFound if query.is_true("force") => Ok(StatusCode::NO_CONTENT),
            Code::FailedPrecondition => {
                Err(Error { status: StatusCode::CONFLICT, ..status.into() })
            }
            _ => Err(status.into()),
        },
    }
}

async fn prune(
    State(daemon): State<Daemon>,
    version: Version,
    query: Query,
) -> Result<Response, Error> {
    let filters = Filters::read(query.get("filters"), &["all", "label", "label!"])?;
    let named_too = filters.boolean("all")?.unwrap_or(version < PRUNE_KEEPS_NAMED);
    let (mut removed, mut reclaimed) = (Vec::new(), 0);
    for (volume, usage) in judged(&daemon, all(&daemon, true).await?).await? {
        let is_spared =
            usage.is_some() || (filters.has("label!") && filters.labels("label!", &volume.labels));
        let is_chosen = filters.labels("label", &volume.labels) && !is_spared;
        if volume.is_prunable(named_too) && is_chosen {
            let request =
                RemoveVolumeRequest { name: volume.name.clone(), even_if_idle: volume.idle };
            match daemon.runtime().await?.remove_volume(request).await {
                Ok(_) => {
                    reclaimed += volume.bytes.unwrap_or_default();
                    removed.push(volume.name);
                }
                // A task has taken it meanwhile, or another client has removed it.
                Err(it) if matches!(it.code(), Code::FailedPrecondition | Code::NotFound) => {}
                Err(status) => return Err(status.into()),
            }
        }
    }
    Ok(ok(&json!({ "VolumesDeleted": removed, "SpaceReclaimed": reclaimed })))
}
