//! Records requests of the Engine API.
//!
//! Most of them become gRPC calls, whose records say more and name the request. A request gets a
//! record of its own only if it has caused none that agrees with it on success or failure.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use axum::http::{Method, Response};
use shoal_api::escape;
use tokio::sync::oneshot;

use crate::peer::Origin;
use crate::record::{self, Details, Outcome};

const PATH_BYTES_MAX: usize = 300;

/// A request that is being served.
pub(crate) struct Request {
    /// Its method and path. The query is left out, because it may have secrets.
    pub(crate) line: String,
    /// Whether a call that has failed has a record, and whether one that has succeeded has.
    has_record: [AtomicBool; 2],
}

tokio::task_local!(static REQUEST: Arc<Request>);

impl Request {
    /// The one that this Tokio task is serving.
    pub(crate) fn current() -> Option<Arc<Self>> {
        REQUEST.try_with(Arc::clone).ok()
    }

    /// Whether one of its calls has a record with such an outcome.
    pub(crate) fn has_record(&self, outcome: &Outcome) -> &AtomicBool {
        &self.has_record[usize::from(matches!(outcome, Outcome::Ok))]
    }
}

/// Serves a request of the current [`Origin`], and records even a cancelled one.
pub async fn record_request<B>(
    method: &Method,
    path: &str,
    serving: impl Future<Output = Response<B>>,
) -> Response<B> {
    let line = escape::truncated(&format!("{method} {path}"), PATH_BYTES_MAX).to_owned();
    let request = Arc::new(Request { line, has_record: <_>::default() });
    let ((end, ended), origin, own) = (oneshot::channel(), Origin::current(), request.clone());
    tokio::spawn(async move {
        let caller = origin.caller.await;
        let outcome = ended.await.unwrap_or(Outcome::Interrupted);
        if !own.has_record(&outcome).load(Relaxed) {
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
