//! `docker system df` and the `prune` commands, for this node's images and tasks.

use axum::extract::State;
use axum::response::Response;
use serde_json::{Value, json};
use shoal_api::{Image, PruneImagesRequest, PruneImagesResponse, RemoveImageRequest};
use shoal_docker_model::filter::Filters;
use shoal_docker_model::time;
use tracing::debug;

use super::inventory::{self, Depth};
use super::{containers, images};
use crate::body::ok;
use crate::daemon::Daemon;
use crate::error::Error;
use crate::request::Query;
use crate::version::Version;

/// First version whose clients want sums, and not only lists.
const SUMS: Version = Version(52);

/// One object that takes room.
struct Item {
    row: Value,
    bytes: u64,
    is_used: bool,
}

/// The answer to `docker system df`.
///
/// * `volumes` - each with its `UsageData`.
pub async fn disk_usage(
    daemon: &Daemon,
    version: Version,
    volumes: Vec<Value>,
) -> Result<Value, Error> {
    let (mut tasks, images) =
        tokio::try_join!(inventory::containers(daemon, Depth::Sizes), images::all(daemon))?;
    tasks.iter_mut().for_each(|container| container.find_image(&images));
    let of_images = images.iter().map(|image| {
        let mut row = images::row(image);
        row["Containers"] = image.task_ids.len().into();
        // The store does not tell which layers images share.
        row["SharedSize"] = 0.into();
        Item { row, bytes: image.bytes, is_used: !image.task_ids.is_empty() }
    });
    let of_tasks = tasks.iter().map(|container| {
        let mut row = containers::row(container);
        containers::add_sizes(&mut row, container, &images);
        Item { row, bytes: container.details.written_bytes, is_used: container.is_running() }
    });
    let of_volumes = volumes.into_iter().map(|row| {
        let number = |name: &str| row["UsageData"][name].as_u64().unwrap_or_default();
        Item { bytes: number("Size"), is_used: number("RefCount") > 0, row }
    });
    let kinds: [(&str, &str, Vec<Item>); 4] = [
        ("Images", "ImageUsage", of_images.collect()),
        ("Containers", "ContainerUsage", of_tasks.collect()),
        ("Volumes", "VolumeUsage", of_volumes.collect()),
        ("BuildCache", "BuildCacheUsage", Vec::new()),
    ];
    let mut shown = json!({ "LayersSize": images.iter().map(|image| image.bytes).sum::<u64>() });
    for (list, sums, items) in kinds {
        shown[list] = items.iter().map(|item| item.row.clone()).collect();
        if version >= SUMS {
            let unused = || items.iter().filter(|item| !item.is_used);
            shown[sums] = json!({
                "TotalCount": items.len(),
                "ActiveCount": items.len() - unused().count(),
                "TotalSize": items.iter().map(|item| item.bytes).sum::<u64>(),
                "Reclaimable": unused().map(|item| item.bytes).sum::<u64>(),
                "Items": shown[list],
            });
        }
    }
    Ok(shown)
}

/// An ended task has given up its files by itself. Its output stays for as long as the managers
/// keep it in its slot's history, so nothing is left to prune.
pub async fn prune_containers(query: Query) -> Result<Response, Error> {
    Filters::read(query.get("filters"), &["label", "label!", "until"])?;
    Ok(ok(&json!({ "ContainersDeleted": null, "SpaceReclaimed": 0 })))
}

/// Nothing is built without an engine. `docker system prune` asks all the same.
pub async fn prune_builds() -> Response {
    ok(&json!({ "CachesDeleted": null, "SpaceReclaimed": 0 }))
}

pub async fn prune_images(State(daemon): State<Daemon>, query: Query) -> Result<Response, Error> {
    let filters = Filters::read(query.get("filters"), &["dangling", "label", "label!", "until"])?;
    let until = filters.values("until").next().map(|it| time::past(it, time::now())).transpose()?;
    let request = PruneImagesRequest {
        all: filters.boolean("dangling")? == Some(false),
        // 0 would mean all.
        created_before_ns: until.map_or(0, |until| until.max(1)),
    };
    let pruned = match filters.has("label") || filters.has("label!") {
        true => prune_labelled(&daemon, request, &filters).await?,
        false => daemon.images().await?.prune(request).await?.into_inner(),
    };
    let removed: Vec<Value> = pruned.removed.iter().flat_map(images::removal).collect();
    let removed = Some(removed).filter(|removed| !removed.is_empty());
    Ok(ok(&json!({ "ImagesDeleted": removed, "SpaceReclaimed": pruned.freed_bytes })))
}

/// The daemon's own pruning knows no labels, so these images go one by one.
async fn prune_labelled(
    daemon: &Daemon,
    PruneImagesRequest { all, created_before_ns }: PruneImagesRequest,
    filters: &Filters,
) -> Result<PruneImagesResponse, Error> {
    let goes = |image: &Image| {
        image.task_ids.is_empty()
            && (all || image.names.is_empty())
            && (created_before_ns == 0 || image.created_at_ns < created_before_ns)
            && filters.lets_prune(&images::labels(image))
    };
    let mut pruned = PruneImagesResponse::default();
    for image in images::all(daemon).await?.into_iter().filter(goes) {
        // By force, for all its names. A task that has begun meanwhile keeps its files.
        let request = RemoveImageRequest { image: image.id.clone(), force: true };
        match daemon.images().await?.remove(request).await {
            Ok(removed) => {
                pruned.removed.push(removed.into_inner());
                pruned.freed_bytes += image.bytes;
            }
            Err(status) => debug!(image = image.id, %status, "failed to prune"),
        }
    }
    Ok(pruned)
}
