//! The service `Images`: this host's images, for whoever commands it.

use std::time::{Duration, SystemTime};

use shoal_api::images_server::Images as Service;
use shoal_api::{
    CheckLoginRequest, CheckLoginResponse, GetImageRequest, GetImageResponse, Image, LayerProgress,
    LayerStage, ListImagesRequest, ListImagesResponse, LoadImagesPiece, LoadImagesResponse,
    LoadedImage, Platform, PruneImagesRequest, PruneImagesResponse, PullImageRequest, PullProgress,
    Reference, RemoveImageRequest, RemoveImageResponse, ResolveImageRequest, ResolveImageResponse,
};
use shoal_config::{Config, ImagePull};
use shoal_images::{ImageError, Known, Login, Progress, Removed, Stage};
use shoal_loops::End;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use tracing::warn;

/// Where hosts have certificates of registries, for Docker's engine as for us.
const DOCKER_CERTIFICATES: &str = "/etc/docker/certs.d";
/// Most that a caller is told of a pull: ten times in a second.
const PACE: Duration = Duration::from_millis(100);
/// Between looks for images that go by themselves: a disk can fill within minutes.
const TIDY: Duration = Duration::from_secs(60);

/// The images of this host, which are there before any cluster is. Where their directory cannot be
/// opened, tasks say so that need it, and each tries again.
pub fn of(config: &Config) -> shoal_images::Images {
    shoal_images::Images::new(shoal_images::Options {
        dir: config.state_dir.join("images"),
        insecure_registries: config.insecure_registries.clone(),
        registry_mirrors: config.registry_mirrors.clone(),
        registry_certificates: DOCKER_CERTIFICATES.into(),
        size_max: config.image_size_max,
        prefer_local: config.image_pull == ImagePull::Missing,
    })
}

/// Removes images that nobody needs, for as long as the daemon runs.
///
/// * `keep` - how long after its last use; zero is for ever.
pub async fn tidy(images: shoal_images::Images, keep: Duration) -> End {
    if keep.is_zero() {
        return End::Told;
    }
    let mut had_room = true;
    loop {
        let has_room = match images.tidy(SystemTime::now(), keep).await {
            Ok(has_room) => has_room,
            Err(error) => {
                warn!(%error, "image garbage collection failed; retrying");
                had_room
            }
        };
        if had_room && !has_room {
            warn!(
                "this node's disk is nearly full, and garbage collection can remove no more \
                 images: `shoal image prune --all` removes all that no task uses"
            );
        }
        had_room = has_room;
        tokio::time::sleep(TIDY).await;
    }
}

/// Answers the command line.
pub struct Images(pub shoal_images::Images);

#[tonic::async_trait]
impl Service for Images {
    async fn list(
        &self,
        _: Request<ListImagesRequest>,
    ) -> Result<Response<ListImagesResponse>, Status> {
        let images = self.0.clone();
        let known = tokio::task::spawn_blocking(move || images.list()).await;
        let known = known.map_err(|_| Status::internal("the daemon failed; see its log"))?;
        let known = known.map_err(|it| refusal(&it))?;
        let images = known.into_iter().map(shown).collect();
        Ok(Response::new(ListImagesResponse { images }))
    }

    async fn get(
        &self,
        request: Request<GetImageRequest>,
    ) -> Result<Response<GetImageResponse>, Status> {
        let known = self.0.find(&request.into_inner().image).map_err(|it| refusal(&it))?;
        Ok(Response::new(GetImageResponse { image: Some(shown(known)) }))
    }

    type PullStream = ReceiverStream<Result<PullProgress, Status>>;

    async fn pull(
        &self,
        request: Request<PullImageRequest>,
    ) -> Result<Response<Self::PullStream>, Status> {
        let PullImageRequest { image, registry_auth } = request.into_inner();
        let (images, name) = (self.0.clone(), named(&image)?);
        let pull = images.pull(&name, Login::read(&registry_auth));
        let (tell, told) = mpsc::channel(1);
        tokio::spawn(async move {
            let mut progress = pull.progress();
            loop {
                let now = progress.borrow_and_update().clone();
                let is_over = now.outcome.is_some();
                let is_here = now.outcome.as_ref().is_some_and(Result::is_ok);
                let kept = if is_here { images.keep(&name) } else { Ok(()) };
                let answer = kept.map_err(|error| refusal(&error)).and_then(|()| report(now));
                // Whoever no longer listens no longer wants the image; others may.
                if tell.send(answer).await.is_err() || is_over {
                    return;
                }
                if progress.changed().await.is_err() {
                    let text = "the pull was aborted; see the daemon's log";
                    let _ = tell.send(Err(Status::internal(text))).await;
                    return;
                }
                tokio::select! {
                    () = tell.closed() => return,
                    () = tokio::time::sleep(PACE) => {}
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(told)))
    }

    async fn check_login(
        &self,
        request: Request<CheckLoginRequest>,
    ) -> Result<Response<CheckLoginResponse>, Status> {
        let CheckLoginRequest { registry, registry_auth } = request.into_inner();
        let registry = Reference::registry(&registry).map_err(Status::invalid_argument)?;
        let login = Login::read(&registry_auth);
        let login = login.ok_or_else(|| Status::invalid_argument("a username is required"))?;
        self.0.check_login(&registry, &login).await.map_err(|it| refusal(&it))?;
        Ok(Response::new(CheckLoginResponse {}))
    }

    async fn resolve(
        &self,
        request: Request<ResolveImageRequest>,
    ) -> Result<Response<ResolveImageResponse>, Status> {
        let ResolveImageRequest { image, registry_auth } = request.into_inner();
        let login = Login::read(&registry_auth);
        let described = self.0.describe(&named(&image)?, login.as_ref()).await;
        let described = described.map_err(|it| refusal(&it))?;
        let platform =
            |it: shoal_images::Platform| Platform { architecture: it.architecture, os: it.os };
        Ok(Response::new(ResolveImageResponse {
            digest: described.digest.to_string(),
            platforms: described.platforms.into_iter().map(platform).collect(),
        }))
    }

    async fn load(
        &self,
        request: Request<Streaming<LoadImagesPiece>>,
    ) -> Result<Response<LoadImagesResponse>, Status> {
        let mut pieces = request.into_inner();
        let mut upload = self.0.upload().map_err(|it| refusal(&it))?;
        while let Some(piece) = pieces.message().await? {
            upload = upload.write(piece.data).await.map_err(|it| refusal(&it))?;
        }
        let loaded = upload.load().await.map_err(|it| refusal(&it))?;
        let shown =
            |one: shoal_images::Loaded| LoadedImage { id: one.image.to_string(), names: one.names };
        let images = loaded.into_iter().map(shown).collect();
        Ok(Response::new(LoadImagesResponse { images }))
    }

    async fn remove(
        &self,
        request: Request<RemoveImageRequest>,
    ) -> Result<Response<RemoveImageResponse>, Status> {
        let RemoveImageRequest { image, force } = request.into_inner();
        let removed = self.0.remove(&image, force).await.map_err(|it| refusal(&it))?;
        Ok(Response::new(told(removed)))
    }

    async fn prune(
        &self,
        request: Request<PruneImagesRequest>,
    ) -> Result<Response<PruneImagesResponse>, Status> {
        let PruneImagesRequest { all, created_before_ns } = request.into_inner();
        let goes = move |known: &Known| {
            (all || known.names.is_empty())
                && (created_before_ns == 0 || created_at_ns(known) < created_before_ns)
        };
        let pruned = self.0.prune(goes).await.map_err(|it| refusal(&it))?;
        let removed = pruned.removed.into_iter().map(told).collect();
        Ok(Response::new(PruneImagesResponse { removed, freed_bytes: pruned.bytes }))
    }
}

fn named(image: &str) -> Result<Reference, Status> {
    Reference::parse(image).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn refusal(error: &ImageError) -> Status {
    match error {
        ImageError::NoSuchImage { .. } => Status::not_found(error.to_string()),
        _ => Status::failed_precondition(error.to_string()),
    }
}

/// What became of one image.
fn told(removed: Vec<Removed>) -> RemoveImageResponse {
    let mut response = RemoveImageResponse::default();
    for one in removed {
        match one {
            Removed::Untagged(name) => response.untagged.push(name),
            Removed::Deleted(image) => response.deleted = image.to_string(),
        }
    }
    response
}

/// 0 where the image does not say.
fn created_at_ns(known: &Known) -> u64 {
    let created = known.config.created.as_deref().unwrap_or_default();
    shoal_api::rfc3339::parse(created).unwrap_or_default()
}

fn shown(known: Known) -> Image {
    let created_at_ns = created_at_ns(&known);
    Image {
        id: known.image.to_string(),
        names: known.names,
        digests: known.digests,
        created_at_ns,
        bytes: known.bytes,
        config: known.json,
        task_ids: known.tasks,
    }
}

fn report(progress: Progress) -> Result<PullProgress, Status> {
    let layer = |layer: shoal_images::LayerProgress| LayerProgress {
        digest: layer.digest.to_string(),
        stage: match layer.stage {
            Stage::Waiting => LayerStage::Waiting,
            Stage::Downloading => LayerStage::Downloading,
            Stage::Extracting => LayerStage::Extracting,
            Stage::Done => LayerStage::Done,
            Stage::Exists => LayerStage::Exists,
        }
        .into(),
        bytes: layer.bytes,
        size: layer.size,
    };
    let layers = progress.layers.into_iter().map(layer).collect();
    let mut report = PullProgress { layers, ..PullProgress::default() };
    if let Some(outcome) = progress.outcome {
        let pulled = outcome.map_err(|error| refusal(&error))?;
        report.id = pulled.image.to_string();
        report.digest = pulled.manifest.to_string();
        report.newer = pulled.newer;
    }
    Ok(report)
}
