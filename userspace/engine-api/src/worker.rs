//! Another node's Engine API, through the managers.
//!
//! The node may be compromised, so its responses do not reach a client as they came. Each has a
//! size limit and a deadline, and is rebuilt here: a client would follow a redirect to any route of
//! this manager, with the request's method and body.

use std::fmt::Display;
use std::future::ready;
use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::{CONNECTION, CONTENT_TYPE, UPGRADE};
use axum::response::Response;
use serde_json::Value;
use shoal_api::escape;
use shoal_proxy::response::{self, ResponseError, deadline};

use crate::daemon::Daemon;
use crate::engine::Line;
use crate::error::Error;

const TIMEOUT: Duration = if cfg!(test) { Duration::from_secs(3) } else { response::TIMEOUT };

/// A node that is asked.
pub struct Worker<'a> {
    /// Leads to the managers.
    pub daemon: &'a Daemon,
    /// Chosen by the managers' state, never by a response.
    pub node_id: &'a str,
}

impl Worker<'_> {
    /// Sends a request, and gives the object of the response; null if it has none.
    pub async fn call(&self, request: Request) -> Result<Value, Error> {
        self.object(self.send(request).await?).await
    }

    /// Sends a request for a command's streams. They last as long as the command, and are passed on
    /// piece by piece.
    pub async fn stream(&self, request: Request) -> Result<Response, Error> {
        let mut response = self.send(request).await?;
        let headers = std::mem::take(response.headers_mut());
        for name in [CONTENT_TYPE, CONNECTION, UPGRADE] {
            if let Some(value) = headers.get(&name) {
                response.headers_mut().insert(name, value.clone());
            }
        }
        Ok(response)
    }

    /// The node is at fault.
    pub fn failed(&self, cause: impl Display) -> Error {
        let message = format!("node {}: {cause}", self.node_id);
        Error { status: StatusCode::BAD_GATEWAY, message }
    }

    /// The head of a response that is no refusal.
    async fn send(&self, request: Request) -> Result<Response, Error> {
        let silent = || Error {
            status: StatusCode::BAD_GATEWAY,
            message: format!("node {} does not respond: try again", self.node_id),
        };
        // The leader gives up on a node that does not take the connection.
        let connection = self.daemon.tunnel(self.node_id).await?;
        let line = Line::greet(connection).await.ok_or_else(silent)?;
        let response = tokio::select! {
            response = line.pass(request) => response.ok_or_else(silent)?,
            late = deadline(TIMEOUT) => return Err(self.failed(late)),
        };
        match response.status() {
            status if status.is_success() || status == StatusCode::SWITCHING_PROTOCOLS => {
                Ok(response)
            }
            status if status.is_client_error() || status.is_server_error() => {
                let refusal = self.object(response).await?;
                // Docker's client prints it as it is.
                let message = refusal["message"].as_str().unwrap_or_else(|| status.as_str());
                Err(Error { status, message: escape::terminal(message).into_owned() })
            }
            status => Err(self.failed(format!("unexpected status {status}: check its daemon"))),
        }
    }

    async fn object(&self, response: Response) -> Result<Value, Error> {
        let response = ready(Ok::<_, ResponseError>(response));
        let read = response::read(response, deadline(TIMEOUT)).await;
        let read = read.map_err(|error| self.failed(error))?;
        Ok(serde_json::from_slice(read.body()).unwrap_or_default())
    }
}
