//! `docker images`, `pull` and `rmi`: this node's images.

use std::convert::Infallible;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::{Value, json};
use shoal_api::bulk::PIECE_BYTES;
use shoal_api::{
    GetImageRequest, Image, LayerStage, ListImagesRequest, LoadImagesPiece, LoadedImage,
    PullImageRequest, PullProgress, Reference, RemoveImageRequest, RemoveImageResponse,
};
use shoal_docker_model::Texts;
use shoal_docker_model::filter::Filters;
use shoal_docker_model::time;
use tokio::io::AsyncReadExt as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::StreamReader;

use crate::body::ok;
use crate::daemon::Daemon;
use crate::error::Error;
use crate::request::{Login, Query, Word};
use crate::stall::IsStream;

/// A full name as people write it.
fn familiar(name: &str) -> String {
    Reference::parse(name).map_or_else(|_| name.to_owned(), |name| name.familiar())
}

/// All of this node.
pub async fn all(daemon: &Daemon) -> Result<Vec<Image>, Error> {
    Ok(daemon.images().await?.list(ListImagesRequest {}).await?.into_inner().images)
}

/// An image's configuration; null if it cannot be read.
pub fn config(image: &Image) -> Value {
    serde_json::from_slice(&image.config).unwrap_or_default()
}

pub fn labels(image: &Image) -> Texts {
    serde_json::from_value(config(image)["config"]["Labels"].take()).unwrap_or_default()
}

/// Whether a reference names an image: by its digest if it has one, and else by its tag.
pub fn is_named(image: &Image, reference: &str) -> bool {
    if let Some((_, digest)) = reference.split_once('@') {
        return image.digests.iter().any(|name| name.split('@').nth(1) == Some(digest));
    }
    let wanted = familiar(reference);
    let mut names = image.names.iter().map(|name| familiar(name));
    names.any(|name| name == wanted || name.strip_suffix(":latest") == Some(&wanted))
}

/// Whether a user's word means an image: a reference, or the beginning of its id.
pub fn is_meant(image: &Image, word: &str) -> bool {
    let [id, prefix] = [&image.id, word].map(|it| it.trim_start_matches("sha256:"));
    is_named(image, word) || (!prefix.is_empty() && id.starts_with(prefix))
}

/// What lists and inspections have in common.
fn shown(image: &Image) -> Value {
    let tags = image.names.iter().filter(|name| !name.contains('@')).map(|name| familiar(name));
    json!({
        "Id": image.id,
        "ParentId": "",
        "RepoTags": tags.collect::<Vec<_>>(),
        "RepoDigests": image.digests.iter().map(|name| familiar(name)).collect::<Vec<_>>(),
        "Size": image.bytes,
        "VirtualSize": image.bytes,
        "SharedSize": -1,
        "Containers": -1,
    })
}

/// An image as lists have it.
pub fn row(image: &Image) -> Value {
    let mut shown = shown(image);
    shown["Created"] = (image.created_at_ns / 1_000_000_000).into();
    shown["Labels"] = json!(labels(image));
    shown
}

pub async fn list(State(daemon): State<Daemon>, query: Query) -> Result<Response, Error> {
    let filters = Filters::read(query.get("filters"), &["dangling", "label", "reference"])?;
    let (dangling, listed) = (filters.boolean("dangling")?, all(&daemon).await?);
    let is_wanted = |image: &&Image| {
        let is_it = |wanted: &str| {
            let mut names = image.names.iter().map(|name| familiar(name));
            // Without a tag, all of them are meant.
            names.any(|name| {
                name == wanted || name.rsplit_once(':').is_some_and(|it| it.0 == wanted)
            })
        };
        filters.any("reference", is_it)
            && dangling.is_none_or(|dangling| dangling == image.names.is_empty())
            && filters.labels("label", &labels(image))
    };
    Ok(ok(&listed.iter().filter(is_wanted).map(row).collect::<Vec<_>>()))
}

pub async fn inspect(State(daemon): State<Daemon>, Word(path): Word) -> Result<Response, Error> {
    let image = path.strip_suffix("/json").ok_or_else(|| Error::missing(MISSING))?.to_owned();
    let answer = daemon.images().await?.get(GetImageRequest { image }).await?.into_inner();
    let image = answer.image.ok_or_else(|| Error::unexpected("image"))?;
    let config = config(&image);
    let mut shown = shown(&image);
    shown["Created"] = time::rfc3339(image.created_at_ns).into();
    shown["Architecture"] = config["architecture"].clone();
    shown["Os"] = config["os"].clone();
    shown["Config"] = config["config"].clone();
    shown["RootFS"] = json!({ "Type": "layers", "Layers": config["rootfs"]["diff_ids"] });
    Ok(ok(&shown))
}

/// What else clients ask of an image.
const MISSING: &str = "no Docker Engine responds on this host: without one, images can be \
     listed, inspected, pulled, loaded, removed and pruned";

pub async fn remove(
    State(daemon): State<Daemon>,
    Word(image): Word,
    query: Query,
) -> Result<Response, Error> {
    let request = RemoveImageRequest { image, force: query.is_true("force") };
    Ok(ok(&removal(daemon.images().await?.remove(request).await?.get_ref())))
}

/// What a removal did, a step each.
pub fn removal(removed: &RemoveImageResponse) -> Vec<Value> {
    let mut shown: Vec<Value> =
        removed.untagged.iter().map(|name| json!({ "Untagged": name })).collect();
    if !removed.deleted.is_empty() {
        shown.push(json!({ "Deleted": removed.deleted }));
    }
    shown
}

pub async fn pull(
    State(daemon): State<Daemon>,
    query: Query,
    Login(registry_auth): Login,
) -> Result<Response, Error> {
    let (name, tag) = (query.get("fromImage"), query.get("tag"));
    if name.is_empty() {
        return Err(Error::missing(MISSING));
    }
    let image = match tag {
        "" => name.to_owned(),
        digest if digest.contains(':') => format!("{name}@{digest}"),
        tag => format!("{name}:{tag}"),
    };
    let shown = Reference::parse(&image).map_err(Error::bad)?.familiar();
    let request = PullImageRequest { image, registry_auth };
    let progress = daemon.images().await?.pull(request).await?.into_inner();
    let lines = progress.map(move |progress| {
        let lines = match progress {
            Ok(progress) => lines(&progress, &shown),
            Err(status) => {
                let message = Error::from(status).message;
                vec![json!({ "errorDetail": { "message": message }, "error": message })]
            }
        };
        let text: String = lines.iter().map(|line| format!("{line}\r\n")).collect();
        Ok::<_, Infallible>(text)
    });
    let kind = [(CONTENT_TYPE, "application/json")];
    let mut response = (kind, Body::from_stream(lines)).into_response();
    response.extensions_mut().insert(IsStream);
    Ok(response)
}

/// Takes in an archive of images.
pub async fn load(State(daemon): State<Daemon>, request: Request) -> Result<Response, Error> {
    let body = request.into_body().into_data_stream().map_err(std::io::Error::other);
    let (mut body, (pieces, sent)) = (StreamReader::new(body), mpsc::channel(1));
    let reading = async move {
        loop {
            // The client's chunks are small, and each piece wakes the thread that unpacks it.
            let mut data = Vec::with_capacity(PIECE_BYTES);
            let read = (&mut body).take(PIECE_BYTES as u64).read_to_end(&mut data).await;
            // The call ends with this one's failure, so that a part is never taken for the whole.
            read.map_err(|error| Error::bad(format!("cannot read the request body: {error}")))?;
            // The daemon says why it wants no more.
            if data.is_empty() || pieces.send(LoadImagesPiece { data: data.into() }).await.is_err()
            {
                return Ok::<_, Error>(());
            }
        }
    };
    let mut images = daemon.images().await?;
    let loading = async { Ok(images.load(ReceiverStream::new(sent)).await?.into_inner()) };
    let (loaded, ()) = tokio::try_join!(loading, reading)?;
    let told = |image: &LoadedImage| match &image.names[..] {
        [] => format!("Loaded image ID: {}\n", image.id),
        names => names.iter().map(|name| format!("Loaded image: {name}\n")).collect(),
    };
    let lines = loaded.images.iter().map(|image| json!({ "stream": told(image) }));
    let text: String = lines.map(|line| format!("{line}\r\n")).collect();
    Ok(([(CONTENT_TYPE, "application/json")], text).into_response())
}

/// What Docker's client draws: a line for each layer, and the end.
fn lines(progress: &PullProgress, image: &str) -> Vec<Value> {
    let layer = |layer: &shoal_api::LayerProgress| {
        let word = match layer.stage() {
            LayerStage::Waiting => "Waiting",
            LayerStage::Downloading => "Downloading",
            LayerStage::Extracting => "Extracting",
            LayerStage::Done => "Pull complete",
            LayerStage::Exists => "Already exists",
        };
        let hex = layer.digest.rsplit(':').next().unwrap_or_default();
        json!({
            "status": word, "id": hex.get(..12).unwrap_or(hex),
            "progressDetail": { "current": layer.bytes, "total": layer.size },
        })
    };
    let mut lines: Vec<Value> = progress.layers.iter().map(layer).collect();
    if !progress.id.is_empty() {
        let news = if progress.newer { "Downloaded newer image" } else { "Image is up to date" };
        lines.push(json!({ "status": format!("Digest: {}", progress.digest) }));
        lines.push(json!({ "status": format!("Status: {news} for {image}") }));
    }
    lines
}
