//! Records requests of the Engine API.
//!
//! Most of them become gRPC calls, whose records say more and name the request. A request gets a
//! record of its own only if it has caused none.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use axum::http::{Method, Response};
use shoal_api::escape;
use tokio::sync::oneshot;

use crate::peer::Peer;
use crate::record::{self, Details, Outcome};

const PATH_BYTES_MAX: usize = 300;

/// A request that is being served.
pub(crate) struct Request {
    /// Its method and path. The query is left out, because it may have secrets.
    line: String,
    is_recorded: AtomicBool,
}

tokio::task_local!(static REQUEST: Arc<Request>);

impl Request {
    /// The one that this Tokio task is serving.
    pub(crate) fn current() -> Option<Arc<Self>> {
        REQUEST.try_with(Arc::clone).ok()
    }

    /// Notes that a call's record stands for it, and returns its line.
    pub(crate) fn cover(&self) -> String {
        self.is_recorded.store(true, Relaxed);
        self.line.clone()
    }
}

/// Serves a request of the [current](Peer::current) peer, and records it, also if it is cancelled.
pub async fn record_request<B>(
    method: &Method,
    path: &str,
    serving: impl Future<Output = Response<B>>,
) -> Response<B> {
    let line = escape::truncated(&format!("{method} {path}"), PATH_BYTES_MAX).to_owned();
    let request = Arc::new(Request { line, is_recorded: AtomicBool::new(false) });
    let ((end, ended), peer, own) = (oneshot::channel(), Peer::current(), request.clone());
    // Beside the request: the server would drop a waiting one whose client has finished sending.
    tokio::spawn(async move {
        let caller = peer.identify().await;
        let outcome = ended.await.unwrap_or(Outcome::Interrupted);
        if !own.is_recorded.load(Relaxed) {
            record::write(&own.line, &caller, &outcome, Details::default);
        }
    });
    let response = REQUEST.scope(request, serving).await;
    let _ = end.send(match response.status().as_u16() {
        status @ 400.. => Outcome::Failed(status.to_string()),
        _ => Outcome::Ok,
    });
    response
}
