//! A daemon that answers what it was told to, in gRPC's messages.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use prost::Message;
use serde_json::Value;
use tonic::Status;
use tonic::service::Routes;

use crate::daemon::Daemon;
use crate::execs::Enter;
use crate::{routes, server};

/// Runs every command of a client here.
pub fn enter() -> Enter {
    Arc::new(|exec| {
        let mut command = std::process::Command::new(&exec.argv[0]);
        command.args(&exec.argv[1..]);
        command
    })
}

/// What it answers and what it was asked, by method.
#[derive(Clone, Default)]
pub struct Fake(Arc<Mutex<Told>>);

#[derive(Default)]
struct Told {
    answers: BTreeMap<&'static str, Result<Vec<u8>, Status>>,
    asked: BTreeMap<String, Bytes>,
}

impl Fake {
    fn told(&self) -> std::sync::MutexGuard<'_, Told> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Answers a method, `Control/ListNodes`, with a message from now on.
    pub fn answers(&self, method: &'static str, message: impl Message) -> &Self {
        self.streams(method, &[message])
    }

    /// Answers with a stream of messages.
    pub fn streams(&self, method: &'static str, messages: &[impl Message]) -> &Self {
        let mut frames = Vec::new();
        for message in messages {
            let length = u32::try_from(message.encoded_len()).unwrap();
            frames.push(0);
            frames.extend(length.to_be_bytes());
            message.encode(&mut frames).unwrap();
        }
        self.told().answers.insert(method, Ok(frames));
        self
    }

    /// Refuses a method from now on.
    pub fn refuses(&self, method: &'static str, status: Status) -> &Self {
        self.told().answers.insert(method, Err(status));
        self
    }

    /// What a method was asked last.
    pub fn asked<M: Message + Default>(&self, method: &str) -> M {
        M::decode(self.request(method).unwrap_or_else(|| panic!("{method} was not asked"))).unwrap()
    }

    /// The body of a method's last request, after the header of its first message.
    pub fn request(&self, method: &str) -> Option<Bytes> {
        self.told().asked.get(method).cloned()
    }

    async fn respond(self, request: Request) -> Response {
        let path = request.uri().path().trim_start_matches("/shoal.v1.").to_owned();
        if path == "Proxy/Open" {
            // Its request lasts as long as the tunnel, and cannot be read to its end.
            return Status::unavailable("the fake has no other nodes").into_http();
        }
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let mut told = self.told();
        told.asked.insert(path.clone(), body.slice(5..));
        let missing = || Err(Status::unimplemented(format!("the fake does not answer {path}")));
        match told.answers.get(path.as_str()).cloned().unwrap_or_else(missing) {
            Err(status) => status.into_http(),
            Ok(frames) => {
                let mut trailers = HeaderMap::new();
                trailers.insert("grpc-status", HeaderValue::from_static("0"));
                let body = Full::new(Bytes::from(frames)).with_trailers(async move {
                    // A watch goes on for as long as somebody listens.
                    if path == "Control/Watch" {
                        std::future::pending::<()>().await;
                    }
                    Some(Ok::<_, std::convert::Infallible>(trailers))
                });
                let mut response = Response::new(Body::new(body));
                let kind = HeaderValue::from_static("application/grpc");
                response.headers_mut().insert("content-type", kind);
                response
            }
        }
    }

    /// Its gRPC services.
    pub fn services(&self) -> Routes {
        let fake = self.clone();
        Router::new().fallback(move |request: Request| fake.respond(request)).into()
    }

    /// Sends a request through all that a client's goes through, and gives status and body.
    pub async fn send(&self, request: axum::http::Request<Body>) -> (u16, HeaderMap, Bytes) {
        let router = routes::all(Daemon::new(self.services(), None, enter()));
        let response = server::answer(router, request).await;
        let (parts, body) = response.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        (parts.status.as_u16(), parts.headers, body)
    }

    /// Asks with a method, a path and maybe an object, and gives status and what came as JSON; null
    /// for an empty body.
    pub async fn ask(&self, line: &str, body: Option<Value>) -> (u16, Value) {
        let (method, path) = line.split_once(' ').unwrap();
        let request = axum::http::Request::builder().method(method).uri(path);
        let request = match body {
            Some(body) => request
                .header("content-type", "application/json")
                .body(Body::from(body.to_string())),
            None => request.body(Body::empty()),
        };
        let (status, _, body) = self.send(request.unwrap()).await;
        let value = if body.is_empty() { Ok(Value::Null) } else { serde_json::from_slice(&body) };
        (status, value.unwrap_or_else(|error| panic!("{line}: {error}: {body:?}")))
    }

    /// What a read gives.
    pub async fn get(&self, path: &str) -> Value {
        let (status, value) = self.ask(&format!("GET {path}"), None).await;
        assert_eq!(status, 200, "{path}: {value}");
        value
    }
}
