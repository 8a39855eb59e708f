//! Quotas: how many calls one node may have open, and how large their requests may be.
//!
//! They bound the memory that a compromised worker can take from a manager. Each is well above what
//! an agent of any release needs.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::TryStreamExt as _;
use futures::future::ready;
use http_body_util::{BodyStream, StreamBody};
use parking_lot::Mutex;
use tonic::body::Body;
use tonic::{Request, Status};

use super::status;

/// What one node may ask of one method.
#[derive(Debug)]
pub struct Quota {
    path: &'static str,
    /// Calls at a time.
    calls: usize,
    /// Bytes of the request; of a stream, until [`lift_size_limit`].
    bytes: usize,
}

/// A stream's first message, and the rest of the HTTP/2 frame in which it ends.
const OPENING: usize = 32 << 10;

/// Every method that a worker may call.
const QUOTAS: [Quota; 10] = [
    Quota { path: "/shoal.v1.Ca/Join", calls: 8, bytes: 64 << 10 },
    Quota { path: "/shoal.v1.Ca/Renew", calls: 8, bytes: 64 << 10 },
    // Sessions on dead connections stay until the keepalive notices.
    Quota { path: "/shoal.v1.Dispatcher/Session", calls: 16, bytes: 32 << 10 },
    // A report may list every other node twice.
    Quota { path: "/shoal.v1.Dispatcher/Heartbeat", calls: 8, bytes: 256 << 10 },
    // An agent sends 200 statuses, each with two texts of 1 KiB.
    Quota { path: "/shoal.v1.Dispatcher/UpdateTaskStatus", calls: 8, bytes: 512 << 10 },
    // `docker compose up` starts all its containers at once.
    Quota { path: "/shoal.v1.Dispatcher/Attach", calls: 256, bytes: 16 << 10 },
    Quota { path: "/shoal.v1.LogBroker/Listen", calls: 16, bytes: 1 << 10 },
    // An agent has 1,024 of these at most, and 256 proxy connections.
    Quota { path: "/shoal.v1.LogBroker/Publish", calls: 1_280, bytes: OPENING },
    Quota { path: "/shoal.v1.ProxyBroker/Listen", calls: 16, bytes: 1 << 10 },
    Quota { path: "/shoal.v1.ProxyBroker/Accept", calls: 320, bytes: OPENING },
];

impl Quota {
    /// The quota of a method; `None` if only managers may call it.
    pub fn of(path: &str) -> Option<&'static Self> {
        QUOTAS.iter().find(|quota| quota.path == path)
    }

    /// Whether the request is a stream of messages.
    pub fn is_stream(&self) -> bool {
        self.path.ends_with("/Publish") || self.path.ends_with("/Accept")
    }
}

/// The open calls of all nodes, by node id and method.
#[derive(Clone, Default)]
pub struct OpenCalls(Arc<Mutex<HashMap<(String, &'static str), usize>>>);

/// One open call. It counts until it is dropped.
pub struct Call {
    all: OpenCalls,
    node_id: String,
    quota: &'static Quota,
    is_unlimited: AtomicBool,
}

impl OpenCalls {
    /// Counts one more call of a node.
    ///
    /// # Errors
    /// The node has used up its quota.
    pub fn begin(&self, node_id: &str, quota: &'static Quota) -> Result<Arc<Call>, Status> {
        let mut all = self.0.lock();
        let open = all.entry((node_id.to_owned(), quota.path)).or_default();
        if *open == quota.calls {
            return Err(status::too_many_calls(node_id, quota.path, quota.calls));
        }
        *open += 1;
        let (node_id, is_unlimited) = (node_id.to_owned(), AtomicBool::new(false));
        Ok(Arc::new(Call { all: self.clone(), node_id, quota, is_unlimited }))
    }
}

impl Call {
    /// What it counts against.
    pub fn quota(&self) -> &Quota {
        self.quota
    }

    /// The request's body, which fails once it exceeds the quota.
    pub fn limit(self: Arc<Self>, body: Body) -> Body {
        let mut bytes = 0_usize;
        let frames = BodyStream::new(body).and_then(move |frame| {
            bytes = bytes.saturating_add(frame.data_ref().map_or(0, |data| data.len()));
            let Quota { path, bytes: most, .. } = *self.quota;
            let fits = bytes <= most || self.is_unlimited.load(Ordering::Relaxed);
            ready(if fits { Ok(frame) } else { Err(status::request_too_large(path, most)) })
        });
        Body::new(StreamBody::new(frames))
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let key = (std::mem::take(&mut self.node_id), self.quota.path);
        let mut all = self.all.0.lock();
        match all.get_mut(&key) {
            Some(open) if *open > 1 => *open -= 1,
            _ => drop(all.remove(&key)),
        }
    }
}

/// Gives the function that lets a stream go on past its first message. It is called when that
/// message has shown that a user waits for the stream.
pub fn lift_size_limit<T>(request: &Request<T>) -> impl FnOnce() + use<T> {
    let call = request.extensions().get::<Arc<Call>>().cloned();
    move || call.iter().for_each(|call| call.is_unlimited.store(true, Ordering::Relaxed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_has_used_up_a_quota_holds_up_no_other_node_or_method() {
        let [renew, join] = ["Renew", "Join"].map(|it| Quota::of(&format!("/shoal.v1.Ca/{it}")));
        let (calls, renew) = (OpenCalls::default(), renew.unwrap());
        let mut open: Vec<_> = (0..8).map(|_| calls.begin("a", renew).unwrap()).collect();
        let refused = calls.begin("a", renew).err().unwrap();
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
        assert!(calls.begin("b", renew).is_ok() && calls.begin("a", join.unwrap()).is_ok());
        open.pop();
        assert!(calls.begin("a", renew).is_ok());
        drop(open);
        assert!(calls.0.lock().is_empty());
    }
}
