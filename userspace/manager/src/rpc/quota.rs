//! Quotas: how many calls one node may have open, and how large their requests may be.
//!
//! They bound the memory that a compromised worker can take from a manager. Each is well above what
//! an agent of any release needs.

use std::collections::HashMap;
use std::sync::Arc;

use futures::TryStreamExt as _;
use futures::future::ready;
use http_body_util::{BodyStream, StreamBody};
use hyper::body::Bytes;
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
    /// Bytes of the request; of a stream, until its first message is [`taken`].
    bytes: usize,
}

/// A stream's first message, and the rest of the HTTP/2 frame in which it ends.
const OPENING: usize = 32 << 10;

/// Buffers of one node's streams of one method, together. A buffer stays as large as its stream's
/// largest message, and an agent's have 128 KiB unless a container writes very long lines.
const STREAM_BUFFERS: usize = 256 << 20;

/// Every method that a worker may call.
const QUOTAS: [Quota; 12] = [
    Quota { path: "/shoal.v1.Ca/Join", calls: 8, bytes: 64 << 10 },
    Quota { path: "/shoal.v1.Ca/Renew", calls: 8, bytes: 64 << 10 },
    // Sessions on dead connections stay until the keepalive notices.
    Quota { path: "/shoal.v1.Dispatcher/Session", calls: 16, bytes: 32 << 10 },
    // A report may list every other node twice, and 64 KiB of volumes.
    Quota { path: "/shoal.v1.Dispatcher/Heartbeat", calls: 8, bytes: 320 << 10 },
    // An agent sends 200 statuses, each with two texts of 1 KiB.
    Quota { path: "/shoal.v1.Dispatcher/UpdateTaskStatus", calls: 8, bytes: 512 << 10 },
    // `docker compose up` starts all its containers at once.
    Quota { path: "/shoal.v1.Dispatcher/Attach", calls: 256, bytes: 16 << 10 },
    // An agent reports 4,096 tasks of 150 bytes at most, 1,000 services, and 4,096 records of
    // calls of 200 bytes.
    Quota { path: "/shoal.v1.Dispatcher/ReportUsage", calls: 2, bytes: 2 << 20 },
    // The same tasks and services, with 60 bytes for each.
    Quota { path: "/shoal.v1.Dispatcher/ReportTraffic", calls: 2, bytes: 320 << 10 },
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

/// What the open calls of all nodes take, by node id and method.
#[derive(Clone, Default)]
pub struct OpenCalls(Arc<Mutex<HashMap<Key, Usage>>>);

type Key = (String, &'static str);

#[derive(Default)]
struct Usage {
    calls: usize,
    /// Bytes of their buffers.
    buffers: usize,
}

/// One open call. It counts until it is dropped.
pub struct Call {
    all: OpenCalls,
    key: Key,
    quota: &'static Quota,
    received: Mutex<Received>,
}

#[derive(Default)]
struct Received {
    /// Bytes since the last message was taken.
    pending: usize,
    /// The most that were ever pending.
    buffer: usize,
    /// A message was taken.
    is_wanted: bool,
}

impl OpenCalls {
    /// Counts one more call of a node.
    ///
    /// # Errors
    /// The node has used up its quota.
    pub fn begin(&self, node_id: &str, quota: &'static Quota) -> Result<Arc<Call>, Status> {
        let (mut all, key) = (self.0.lock(), (node_id.to_owned(), quota.path));
        let usage = all.entry(key.clone()).or_default();
        if usage.calls == quota.calls {
            return Err(status::too_many_calls(node_id, quota.path, quota.calls));
        }
        usage.calls += 1;
        Ok(Arc::new(Call { all: self.clone(), key, quota, received: Mutex::default() }))
    }
}

impl Call {
    /// What it counts against.
    pub fn quota(&self) -> &Quota {
        self.quota
    }

    /// The request's body, which fails once it exceeds the quota.
    pub fn limit(self: Arc<Self>, body: Body) -> Body {
        let frames = BodyStream::new(body).and_then(move |frame| {
            ready(self.receive(frame.data_ref().map_or(0, Bytes::len)).map(|()| frame))
        });
        Body::new(StreamBody::new(frames))
    }

    fn receive(&self, bytes: usize) -> Result<(), Status> {
        let Quota { path, bytes: most, .. } = *self.quota;
        let mut received = self.received.lock();
        received.pending += bytes;
        if !received.is_wanted && received.pending > most {
            return Err(status::request_too_large(path, most));
        }
        let growth = received.pending.saturating_sub(received.buffer);
        if growth > 0 {
            let mut all = self.all.0.lock();
            let usage = all.get_mut(&self.key).expect("an open call is counted");
            if usage.buffers + growth > STREAM_BUFFERS {
                return Err(status::buffers_full(&self.key.0, path, STREAM_BUFFERS));
            }
            usage.buffers += growth;
            received.buffer += growth;
        }
        Ok(())
    }

    fn take_message(&self) {
        let mut received = self.received.lock();
        (received.pending, received.is_wanted) = (0, true);
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        match all.get_mut(&self.key) {
            Some(usage) if usage.calls > 1 => {
                usage.calls -= 1;
                usage.buffers -= self.received.get_mut().buffer;
            }
            _ => drop(all.remove(&self.key)),
        }
    }
}

/// Gives the function that a stream's handler calls for each message that it takes; for the first,
/// only once that has shown that a user waits for the stream.
pub fn taken<T>(request: &Request<T>) -> impl Fn() + use<T> {
    let call = request.extensions().get::<Arc<Call>>().cloned();
    move || call.iter().for_each(|call| call.take_message())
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

    #[test]
    fn the_streams_of_a_node_share_a_budget_for_their_largest_messages() {
        let (calls, publish) = (OpenCalls::default(), Quota::of("/shoal.v1.LogBroker/Publish"));
        let stream = |node_id| {
            let call = calls.begin(node_id, publish.unwrap()).unwrap();
            call.take_message();
            call.receive(4 << 20).ok()?;
            call.take_message();
            Some(call)
        };
        let mut open: Vec<_> = (0..100).map_while(|_| stream("a")).collect();
        assert_eq!(open.len(), 64);
        assert!(open[0].receive(4 << 20).is_ok(), "its buffer has room");
        assert!(stream("b").is_some());
        open.pop();
        assert!(stream("a").is_some());
    }
}
