//! Events of the cluster and of the host's containers, an object in JSON for each event, for
//! as long as the client listens.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use bytes::Bytes;
use futures::channel::oneshot;
use futures::{Stream, StreamExt as _};
use shoal_api::events::Message;
use shoal_api::{Kind, WatchResponse};
use shoal_client::events::{Start, Update, Updates, follow};
use shoal_docker_model::filter::Filters;
use shoal_docker_model::time;
use tonic::{Code, Status};

use crate::daemon::Daemon;
use crate::error::Error;
use crate::native::events::{self as native, CONTAINER};
use crate::request::Query;
use crate::stall::IsStream;
use crate::version::Version;

pub fn routes() -> Router<Daemon> {
    Router::new().route("/events", get(events))
}

/// What has events.
const KINDS: [Kind; 6] =
    [Kind::Service, Kind::Node, Kind::Network, Kind::Secret, Kind::Config, Kind::VolumeLocation];
/// Filters that name an object.
const NAMES: [&str; 10] = [
    "service",
    "node",
    "network",
    "secret",
    "config",
    "container",
    "image",
    "volume",
    "plugin",
    "daemon",
];
/// When a client wants only what has happened, the log counts as read after so long without more.
const SILENCE: Duration = Duration::from_millis(500);
/// How long the managers may be without a leader before the stream ends.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);

async fn events(
    State(daemon): State<Daemon>,
    version: Version,
    query: Query,
    request: Request,
) -> Result<Response, Error> {
    let filters = Arc::new(Filters::read(query.get("filters"), &[])?);
    let since = time::parse(query.get("since"))?;
    let until = time::parse(query.get("until"))?;
    let path = request.uri().to_string();
    let start = if since.is_some() { Start::Oldest } else { Start::Now };
    let watch = follow(&daemon, &KINDS, start, RECONNECT_TIMEOUT).await;
    let others = match &daemon.engine {
        Some(engine) => engine.lines(&path, version).await,
        None => None,
    };
    let is_no_manager = |status: &Status| status.code() == Code::FailedPrecondition;
    let watch = match watch {
        // A host that manages nothing has its containers' all the same.
        Err(error) if others.is_some() || error.downcast_ref().is_some_and(is_no_manager) => None,
        watch => Some(watch?),
    };
    let (lost, is_lost) = oneshot::channel::<()>();
    let others = match others {
        Some(others) => others.boxed(),
        None if !filters.is("type", CONTAINER) && watch.is_some() => {
            futures::stream::empty().boxed()
        }
        None => {
            let tasks = of_tasks(daemon, Arc::clone(&filters), since, until);
            // A client comes back for the cluster's events only when its stream ends.
            if watch.is_some() && until.is_none() {
                tasks.take_until(is_lost).boxed()
            } else {
                tasks.boxed()
            }
        }
    };
    let listening = watch.map(|watch| Listening {
        _lost: lost,
        watch,
        filters,
        since: since.unwrap_or_default(),
        until,
    });
    let own = futures::stream::unfold(listening, |listening| async move {
        let mut listening = listening?;
        let piece = listening.next().await?;
        Some((piece, Some(listening)))
    });
    let kind = [(CONTENT_TYPE, "application/json")];
    let both = futures::stream::select(own, others).map(Ok::<_, Infallible>);
    let mut response = (kind, Body::from_stream(both)).into_response();
    response.extensions_mut().insert(IsStream);
    Ok(response)
}

/// What an engine would tell of its containers.
fn of_tasks(
    daemon: Daemon,
    filters: Arc<Filters>,
    since: Option<u64>,
    until: Option<u64>,
) -> impl Stream<Item = Bytes> {
    let span = since.unwrap_or_else(time::now)..=until.unwrap_or(u64::MAX);
    native::follow(daemon, until).flat_map(move |mut messages| {
        messages.retain(|message| span.contains(&message.time_ns) && is_wanted(message, &filters));
        futures::stream::iter(messages).map(|message| line(&message).into())
    })
}

struct Listening {
    /// Tells by its end that no more comes.
    _lost: oneshot::Sender<()>,
    watch: Updates,
    filters: Arc<Filters>,
    since: u64,
    until: Option<u64>,
}

impl Listening {
    /// One batch, from the next manager where one is lost; `None` at the end.
    async fn batch(&mut self) -> Option<WatchResponse> {
        loop {
            if let Update::Batch(batch) = self.watch.next().await?.ok()? {
                return Some(batch);
            }
        }
    }

    /// The events of one batch; `None` at the end.
    async fn next(&mut self) -> Option<Bytes> {
        let batch = match self.until {
            None => self.batch().await?,
            Some(until) => {
                let left = Duration::from_nanos(until.saturating_sub(time::now()));
                tokio::time::timeout(left.max(SILENCE), self.batch()).await.ok()??
            }
        };
        let mut text = Vec::new();
        let now = time::now();
        for message in batch.events.iter().filter_map(|event| Message::of(event, now)) {
            if self.until.is_some_and(|until| message.time_ns > until) {
                return None;
            }
            if message.time_ns >= self.since && is_wanted(&message, &self.filters) {
                text.extend(line(&message).into_bytes());
            }
        }
        Some(text.into())
    }
}

fn scope(message: &Message) -> &'static str {
    if message.kind == CONTAINER { "local" } else { "swarm" }
}

fn line(message: &Message) -> String {
    let mut json = message.json();
    json["scope"] = scope(message).into();
    // Clients tell by a container's labels which service it is of.
    if message.kind == CONTAINER {
        for (key, value) in &message.labels {
            if !message.attributes.contains_key(key.as_str()) {
                json["Actor"]["Attributes"][key] = value.as_str().into();
            }
        }
    }
    format!("{json}\n")
}

fn is_wanted(message: &Message, filters: &Filters) -> bool {
    let is_it = |word: &str| message.id.starts_with(word) || message.attributes["name"] == word;
    filters.is("type", message.kind)
        && filters.is("event", message.action)
        && filters.is("scope", scope(message))
        && filters.labels("label", &message.labels)
        && NAMES
            .iter()
            .all(|kind| !filters.has(kind) || *kind == message.kind && filters.any(kind, is_it))
}
