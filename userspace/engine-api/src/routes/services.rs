//! Services: created, listed, shown, changed and removed.

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{get, post};
use serde_json::json;
use shoal_api::validate::service_warnings;
use shoal_api::{
    CreateServiceRequest, PullOptions, RemoveServiceRequest, Service, ServiceSpec,
    UpdateServiceRequest,
};
use shoal_client::preflight;
use shoal_client::spec::{pin_image, resolve_networks, set_platforms, unknown_addresses};
use shoal_docker_model as docker;
use shoal_docker_model::document;
use shoal_docker_model::filter::Filters;
use shoal_docker_model::resolve::ResolveError;

use crate::body::{Json, json, ok};
use crate::daemon::Daemon;
use crate::error::Error;
use crate::logs;
use crate::request::{Login, Query, Word};
use crate::version::Version;

pub fn routes() -> Router<Daemon> {
    Router::new()
        .route("/services", get(list))
        .route("/services/create", post(create))
        .route("/services/{id}", get(inspect).delete(remove))
        .route("/services/{id}/update", post(update))
        .route("/services/{id}/logs", get(logs::of_service))
}

/// What a list of services is filtered by.
const FILTERS: [&str; 5] = ["id", "name", "label", "mode", "runtime"];
/// First version whose clients ask for the numbers of tasks.
const STATUS: Version = Version(41);
/// First version whose clients ask a registry for an image's digest by themselves.
const PINS: Version = Version(30);

async fn list(
    State(daemon): State<Daemon>,
    version: Version,
    query: Query,
) -> Result<Response, Error> {
    let filters = Filters::read(query.get("filters"), &FILTERS)?;
    let counts = version >= STATUS && query.flag("status")?;
    // This is how `docker service ps` looks its arguments up.
    let words =
        Vec::from_iter(filters.values("id").chain(filters.values("name")).map(str::to_owned));
    if !counts && !words.is_empty() && !words.iter().any(String::is_empty) {
        let mut services = daemon.services_beginning_with(words).await?;
        services.retain(|service| filters.admits_service(service));
        return Ok(ok(&Vec::from_iter(services.iter().map(|it| document::service(it, false)))));
    }
    let (services, statuses) = daemon.services_with_status().await?;
    let both = services.iter().zip(&statuses);
    let shown =
        both.filter(|(service, _)| filters.admits_service(service)).map(|(service, status)| {
            let mut shown = document::service(service, false);
            if counts {
                shown["ServiceStatus"] = document::status(status);
            }
            shown
        });
    Ok(ok(&shown.collect::<Vec<_>>()))
}

async fn inspect(
    State(daemon): State<Daemon>,
    Word(id): Word,
    query: Query,
) -> Result<Response, Error> {
    let defaults = query.flag("insertDefaults")?;
    Ok(ok(&document::service(&daemon.find(&id).await?, defaults)))
}

async fn remove(State(daemon): State<Daemon>, Word(id): Word) -> Result<StatusCode, Error> {
    let service_id = daemon.find::<Service>(&id).await?.id;
    daemon.control().await?.remove_service(RemoveServiceRequest { service_id }).await?;
    Ok(StatusCode::OK)
}

/// What a client's spec becomes before the cluster gets it.
///
/// * `stored` - what an update replaces.
async fn complete(
    daemon: &Daemon,
    version: Version,
    login: String,
    sent: docker::ServiceSpec,
    stored: Option<&ServiceSpec>,
) -> Result<(ServiceSpec, Vec<String>), Error> {
    let mut spec = sent.into_cluster(stored)?;
    docker::keep_newer_fields(&mut spec, stored, version.0);
    let mut warnings: Vec<String> = service_warnings(&spec).into_iter().map(|it| it.text).collect();
    let mut labelled = spec.clone();
    // The managers report a wrong label.
    let _ = shoal_api::labels::apply(&mut labelled, stored);
    // Not refused: `docker stack deploy` sends the file's number each time.
    if stored.is_some_and(|stored| stored.replicas != spec.replicas) {
        let kept = labelled.autoscale.as_ref().filter(|_| spec.autoscale.is_some());
        warnings.extend(kept.map(|it| format!("the replicas are ignored, since {}", it.refusal())));
    }
    let Some(task) = spec.task.as_deref_mut() else { return Ok((spec, warnings)) };
    // An unknown network is status 500, as with Docker's engines.
    let networks = task.networks.iter_mut().map(|it| &mut it.target).collect();
    resolve_networks(daemon, networks).await.map_err(|error| {
        match error.downcast::<ResolveError>().map(Error::from) {
            Ok(error) if error.status == StatusCode::NOT_FOUND => {
                Error { status: StatusCode::INTERNAL_SERVER_ERROR, ..error }
            }
            converted => converted.unwrap_or_else(Error::from),
        }
    })?;
    let Some(container) = &mut task.container else { return Ok((spec, warnings)) };
    let pinned = match version < PINS {
        true => pin_image(daemon, &mut container.image, &login).await,
        false => Ok(Vec::new()),
    };
    // An empty one keeps the stored login, if the image stays at its registry.
    container.pull_options = Some(PullOptions { registry_auth: login });
    match pinned {
        Ok(platforms) if platforms.is_empty() => {}
        Ok(platforms) => set_platforms(&mut spec, &platforms),
        Err(warning) => warnings.push(warning.to_string()),
    }
    warnings.extend(unknown_addresses(daemon, labelled.ports()).await);
    warnings.extend(preflight::check_write(daemon, stored, &spec).await?);
    Ok((spec, warnings))
}

async fn create(
    State(daemon): State<Daemon>,
    version: Version,
    Login(login): Login,
    Json(sent): Json<docker::ServiceSpec>,
) -> Result<Response, Error> {
    let (spec, mut warnings) = complete(&daemon, version, login, sent, None).await?;
    let answer =
        daemon.control().await?.create_service(CreateServiceRequest { spec: Some(spec) }).await?;
    let answer = answer.into_inner();
    warnings.extend(answer.warnings);
    let service = answer.service.ok_or_else(|| Error::unexpected("service"))?;
    let mut shown = json!({ "ID": service.id });
    if !warnings.is_empty() {
        shown["Warnings"] = warnings.into();
    }
    Ok(json(StatusCode::CREATED, &shown))
}

async fn update(
    State(daemon): State<Daemon>,
    version: Version,
    Word(id): Word,
    Login(login): Login,
    query: Query,
    Json(sent): Json<docker::ServiceSpec>,
) -> Result<Response, Error> {
    let rollback = match query.get("rollback") {
        "" | "none" => false,
        "previous" => true,
        other => return Err(Error::bad(format!("unrecognized rollback option {other}"))),
    };
    let seen = query.version("service")?;
    let service: Service = daemon.find(&id).await?;
    let (spec, mut warnings) = match rollback {
        true => (None, Vec::new()),
        false => {
            let stored = service.spec.as_ref();
            let (spec, warnings) = complete(&daemon, version, login, sent, stored).await?;
            (Some(spec), warnings)
        }
    };
    let request = UpdateServiceRequest {
        service_id: service.id,
        version: seen,
        spec,
        rollback,
        rebalance: false,
        promote: false,
        resume: false,
        force: false,
    };
    warnings.extend(daemon.control().await?.update_service(request).await?.into_inner().warnings);
    let warnings = Some(warnings).filter(|warnings| !warnings.is_empty());
    Ok(ok(&json!({ "Warnings": warnings })))
}
