//! Secrets and configs: the same but for their data. That of a secret never comes back, that of a
//! config does.

use std::convert::Infallible;
use std::future::ready;

use axum::Router;
use axum::extract::{FromRequestParts, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use axum::routing::{get, post};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;
use shoal_api::{
    Config, CreateConfigRequest, CreateSecretRequest, FileKind, GetConfigRequest, ListRequest,
    Meta, RemoveConfigRequest, RemoveSecretRequest, Secret, UpdateConfigRequest,
    UpdateSecretRequest,
};
use shoal_docker_model::FileSpec;
use shoal_docker_model::document;
use shoal_docker_model::filter::Filters;

use crate::body::{Json, json, ok};
use crate::daemon::Daemon;
use crate::error::Error;
use crate::request::{Query, Word};

pub fn routes() -> Router<Daemon> {
    ["/secrets", "/configs"].into_iter().fold(Router::new(), |router, path| {
        router
            .route(path, get(list))
            .route(&format!("{path}/create"), post(create))
            .route(&format!("{path}/{{id}}"), get(inspect).delete(remove))
            .route(&format!("{path}/{{id}}/update"), post(update))
    })
}

/// Which of both the path is about.
struct Of(FileKind);

impl<S: Sync> FromRequestParts<S> for Of {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let is_secret = parts.uri.path().starts_with("/secrets");
        Ok(Self(if is_secret { FileKind::Secret } else { FileKind::Config }))
    }
}

/// A secret or a config.
struct File {
    id: String,
    meta: Option<Meta>,
    spec: shoal_api::FileSpec,
}

impl From<Secret> for File {
    fn from(secret: Secret) -> Self {
        // The managers do not tell the data, and no client shall depend on that.
        let Secret { id, meta, spec } = secret.without_data();
        Self { id, meta, spec: spec.unwrap_or_default() }
    }
}

impl From<Config> for File {
    fn from(Config { id, meta, spec }: Config) -> Self {
        Self { id, meta, spec: spec.unwrap_or_default() }
    }
}

impl File {
    /// The one that a word means, without its data.
    async fn find(daemon: &Daemon, kind: FileKind, word: &str) -> Result<Self, Error> {
        match kind {
            FileKind::Secret => daemon.find::<Secret>(word).await.map(Self::from),
            FileKind::Config => daemon.find::<Config>(word).await.map(Self::from),
        }
    }

    /// A config with its data, which the managers leave out of lists.
    async fn config(daemon: &Daemon, config_id: String) -> Result<Self, Error> {
        let answer = daemon.control().await?.get_config(GetConfigRequest { config_id }).await?;
        Ok(answer.into_inner().config.ok_or_else(|| Error::unexpected("config"))?.into())
    }

    fn is_wanted(&self, filters: &Filters) -> bool {
        filters.begins("id", &self.id)
            && filters.begins("name", &self.spec.name)
            && filters.is("names", &self.spec.name)
            && filters.labels("label", &self.spec.labels)
    }

    fn show(&self) -> document::File {
        document::File::of(&self.id, self.meta.as_ref(), &self.spec)
    }
}

/// What a list is filtered by; `names` are whole ones.
const FILTERS: [&str; 4] = ["id", "name", "names", "label"];
/// How many configs of a list are read at a time.
const READS_AT_ONCE: usize = 8;

async fn list(State(daemon): State<Daemon>, Of(kind): Of, query: Query) -> Result<Response, Error> {
    let filters = Filters::read(query.get("filters"), &FILTERS)?;
    let mut control = daemon.control().await?;
    let mut files: Vec<File> = match kind {
        FileKind::Secret => {
            let listed = control.list_secrets(ListRequest {}).await?.into_inner().secrets;
            listed.into_iter().map(File::from).collect()
        }
        FileKind::Config => {
            let listed = control.list_configs(ListRequest {}).await?.into_inner().configs;
            listed.into_iter().map(File::from).collect()
        }
    };
    files.retain(|file| file.is_wanted(&filters));
    if kind == FileKind::Config {
        files = with_data(&daemon, files).await?;
    }
    Ok(ok(&files.iter().map(File::show).collect::<Vec<_>>()))
}

/// Clients such as Portainer decode the data of every config in a list. One that has been removed
/// meanwhile is left out.
async fn with_data(daemon: &Daemon, configs: Vec<File>) -> Result<Vec<File>, Error> {
    let reads = stream::iter(configs).map(|config| File::config(daemon, config.id));
    let is_gone = |error: &Error| error.status == StatusCode::NOT_FOUND;
    let reads = reads.buffered(READS_AT_ONCE);
    reads.filter(|read| ready(!read.as_ref().is_err_and(is_gone))).try_collect().await
}

async fn create(
    State(daemon): State<Daemon>,
    Of(kind): Of,
    Json(spec): Json<FileSpec>,
) -> Result<Response, Error> {
    let (spec, mut control) = (Some(spec.into_cluster()?), daemon.control().await?);
    let id = match kind {
        FileKind::Secret => {
            let answer = control.create_secret(CreateSecretRequest { spec }).await?.into_inner();
            answer.secret.map(|secret| secret.id)
        }
        FileKind::Config => {
            let answer = control.create_config(CreateConfigRequest { spec }).await?.into_inner();
            answer.config.map(|config| config.id)
        }
    };
    let id = id.ok_or_else(|| Error::unexpected(kind.word()))?;
    Ok(json(StatusCode::CREATED, &json!({ "ID": id })))
}

async fn inspect(
    State(daemon): State<Daemon>,
    Of(kind): Of,
    Word(word): Word,
) -> Result<Response, Error> {
    let mut file = File::find(&daemon, kind, &word).await?;
    if kind == FileKind::Config {
        file = File::config(&daemon, file.id).await?;
    }
    Ok(ok(&file.show()))
}

async fn remove(
    State(daemon): State<Daemon>,
    Of(kind): Of,
    Word(word): Word,
) -> Result<StatusCode, Error> {
    let id = File::find(&daemon, kind, &word).await?.id;
    let mut control = daemon.control().await?;
    match kind {
        FileKind::Secret => {
            control.remove_secret(RemoveSecretRequest { secret_id: id }).await?;
        }
        FileKind::Config => {
            control.remove_config(RemoveConfigRequest { config_id: id }).await?;
        }
    }
    Ok(StatusCode::NO_CONTENT)
}

async fn update(
    State(daemon): State<Daemon>,
    Of(kind): Of,
    Word(word): Word,
    query: Query,
    Json(spec): Json<FileSpec>,
) -> Result<StatusCode, Error> {
    let version = query.version(kind.word())?;
    let spec = Some(spec.into_cluster()?);
    let id = File::find(&daemon, kind, &word).await?.id;
    let mut control = daemon.control().await?;
    match kind {
        FileKind::Secret => {
            let request = UpdateSecretRequest { secret_id: id, version, spec };
            control.update_secret(request).await?;
        }
        FileKind::Config => {
            let request = UpdateConfigRequest { config_id: id, version, spec };
            control.update_config(request).await?;
        }
    }
    Ok(StatusCode::OK)
}
