//! Records gRPC calls.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use axum::body::Body;
use axum::extract::Request;
use axum::http::Extensions;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use prost_reflect::{DynamicMessage, MethodDescriptor, ReflectMessage as _};
use shoal_api::events::{Subject, SubjectSlot, User};
use tonic::service::Routes;
use tonic::{Code, Status};

use crate::fields::Fields;
use crate::http;
use crate::methods::{self, Rule};
use crate::peer::{Caller, Origin, Peer};
use crate::record::{self, Details, Outcome};

/// A message begins with a flag and its length.
const PREFIX: usize = 5;

/// Wraps services so that their calls are recorded, and name their [`User`].
///
/// * `peer_of` - finds the peer in what the server knows of a connection. Without one, a call
///   is that of the [current](Origin::current) origin.
#[must_use]
pub fn record_calls(services: Routes, peer_of: fn(&Extensions) -> Option<Peer>) -> Routes {
    let layer = from_fn(move |request, next| serve(request, next, peer_of));
    services.into_axum_router().layer(layer).into()
}

async fn serve(
    mut request: Request,
    next: Next,
    peer_of: fn(&Extensions) -> Option<Peer>,
) -> Response {
    let name = request.uri().path().strip_prefix("/shoal.v1.").unwrap_or_default();
    let Some((rule, method)) =
        methods::rule(name).and_then(|it| Some((it, methods::descriptor(name)?)))
    else {
        return next.run(request).await;
    };
    let (name, peer) = (name.to_owned(), peer_of(request.extensions()));
    let mut call = Call {
        name,
        rule,
        method,
        caller: match peer {
            Some(peer) => peer.identify().await,
            None => Origin::current().caller.await,
        },
        request: http::Request::current(),
        first: Arc::default(),
        subject: SubjectSlot::default(),
        code: None,
    };
    request.extensions_mut().insert(User(call.caller.user.clone()));
    request.extensions_mut().insert(call.subject.clone());
    if rule != Rule::IfDenied {
        request = request.map(|body| copying_first(body, call.first.clone()));
    }
    let response = next.run(request).await;
    call.code = Some(Status::from_header_map(response.headers()).map_or(Code::Ok, |it| it.code()));
    drop(call);
    response
}

/// Copies a body's first message as the service reads it. Nothing is read for the record's sake, so
/// the service's own limits and checks apply.
fn copying_first(body: Body, first: Arc<Mutex<Vec<u8>>>) -> Body {
    Body::new(body.map_frame(move |frame| {
        let mut first = first.lock();
        if let Some(data) = frame.data_ref().filter(|_| first_message(&first).is_none()) {
            first.extend_from_slice(data);
        }
        frame
    }))
}

/// `None` until it is complete.
fn first_message(bytes: &[u8]) -> Option<&[u8]> {
    let ([_, length @ ..], rest) = bytes.split_first_chunk::<PREFIX>()?;
    rest.get(..u32::from_be_bytes(*length) as usize)
}

/// Writes the record when it is dropped, and so also for a call that is cancelled.
struct Call {
    name: String,
    rule: Rule,
    method: MethodDescriptor,
    caller: Caller,
    request: Option<Arc<http::Request>>,
    first: Arc<Mutex<Vec<u8>>>,
    subject: SubjectSlot,
    /// `None` until it has a response.
    code: Option<Code>,
}

impl Call {
    fn message(&self) -> Option<DynamicMessage> {
        DynamicMessage::decode(self.method.input(), first_message(&self.first.lock())?).ok()
    }

    fn is_recorded(&self) -> bool {
        let is_denied = matches!(self.code, Some(Code::PermissionDenied | Code::Unauthenticated));
        let declines_tokens = || self.message()?.get_field_by_name("without_tokens")?.as_bool();
        match self.rule {
            Rule::Always => true,
            Rule::IfDenied => is_denied,
            Rule::IfFound => self.code != Some(Code::NotFound),
            // A request that is refused may not have been read.
            Rule::IfWithTokens => {
                is_denied || !declines_tokens().unwrap_or_else(|| self.code != Some(Code::Ok))
            }
        }
    }

    fn fields(&self) -> Option<String> {
        let (mut message, mut fields) = (self.message()?, Fields::default());
        message.clear_field_by_name("version");
        let specs = self.subject.get().and_then(|it| it.specs.as_ref());
        let spec = message.descriptor().get_field_by_name("spec");
        let compared = specs.zip(spec).and_then(|([old, new], field)| {
            let kind = field.kind();
            let decode =
                |bytes: &[u8]| DynamicMessage::decode(kind.as_message()?.clone(), bytes).ok();
            decode(old).zip(decode(new)).inspect(|_| message.clear_field(&field))
        });
        fields.add(&message);
        if let Some((old, new)) = compared {
            fields.compare("spec.", &old, &new);
        }
        fields.joined()
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if !self.is_recorded() {
            return;
        }
        let outcome = match self.code {
            None => Outcome::Interrupted,
            Some(Code::Ok) => Outcome::Ok,
            Some(code) => Outcome::Failed(format!("{code:?}")),
        };
        let is_written = record::write(&self.name, &self.caller, &outcome, || Details {
            request: self.request.as_ref().map(|it| it.line.clone()),
            object: self.subject.get().map(|Subject { name, .. }| name.clone()),
            fields: self.fields(),
        });
        if let Some(request) = self.request.as_ref().filter(|_| is_written) {
            request.has_record(&outcome).store(true, Relaxed);
        }
    }
}
