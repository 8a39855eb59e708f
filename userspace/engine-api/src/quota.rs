//! Quotas of the read-only socket, whose clients are not trusted with the daemon's memory.
//!
//! A response's size is known only once it is built. So each task has a few responses at a time,
//! from the request until it has read the last byte, and its other requests wait. Unread responses
//! of all tasks also share a byte budget. Streams count only as connections.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use axum::body::{Body, HttpBody as _, to_bytes};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::Error;
use crate::stall::IsStream;

/// Of one task. A log collector has one for each container.
const CONNECTIONS_MAX: usize = 1_024;
/// Of one task, being built or unread.
const RESPONSES_MAX: usize = 4;
/// The budget counts whole blocks, so small responses are served even when it is used up.
const BLOCK_BYTES: usize = 64 << 10;
/// 256 MiB.
const BUDGET_BLOCKS: usize = 4_096;
/// The most that one response counts for: one task can take only half of the budget.
const RESPONSE_BLOCKS_MAX: usize = BUDGET_BLOCKS / 2 / RESPONSES_MAX;

/// The quotas of the tasks that are connected.
pub struct Quotas {
    tasks: HashMap<u64, Weak<Quota>>,
    budget: Arc<Semaphore>,
}

/// One task's quota.
struct Quota {
    connections: Arc<Semaphore>,
    responses: Arc<Semaphore>,
    budget: Arc<Semaphore>,
}

/// A connection that counts against its task's quota.
pub struct Connection {
    quota: Arc<Quota>,
    _permit: OwnedSemaphorePermit,
}

/// The permits go with the bytes: hyper drops a body as soon as it has queued them.
struct Unread {
    bytes: Bytes,
    _permits: [OwnedSemaphorePermit; 2],
}

impl AsRef<[u8]> for Unread {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Quotas {
    pub fn new() -> Self {
        Self { tasks: HashMap::new(), budget: Arc::new(Semaphore::new(BUDGET_BLOCKS)) }
    }

    /// `None` if the task has too many connections.
    pub fn connect(&mut self, task: u64) -> Option<Arc<Connection>> {
        let quota = self.tasks.get(&task).and_then(Weak::upgrade).unwrap_or_else(|| {
            let quota = Arc::new(Quota {
                connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
                responses: Arc::new(Semaphore::new(RESPONSES_MAX)),
                budget: Arc::clone(&self.budget),
            });
            self.tasks.retain(|_, quota| quota.strong_count() > 0);
            self.tasks.insert(task, Arc::downgrade(&quota));
            quota
        });
        let permit = Arc::clone(&quota.connections).try_acquire_owned().ok()?;
        Some(Arc::new(Connection { quota, _permit: permit }))
    }
}

/// Serves a request within its task's quota.
pub async fn enforce(
    State(connection): State<Arc<Connection>>,
    request: Request,
    next: Next,
) -> Result<Response, Error> {
    // A sample is small but takes a second, and monitoring agents ask for all containers at once.
    let path = request.uri().path();
    if path.starts_with("/containers/") && path.ends_with("/stats") {
        return Ok(next.run(request).await);
    }
    let Quota { responses, budget, .. } = &*connection.quota;
    let turn = Arc::clone(responses).acquire_owned().await.expect("nobody closes it");
    let response = next.run(request).await;
    if response.body().size_hint().exact().is_none() {
        return Ok(response);
    }
    let (mut parts, body) = response.into_parts();
    // The write timeout applies to all that is buffered, even if it came from a Docker Engine.
    parts.extensions.remove::<IsStream>();
    let bytes = to_bytes(body, usize::MAX).await.map_err(|_| Error::unexpected("complete body"))?;
    let blocks = (bytes.len() / BLOCK_BYTES).min(RESPONSE_BLOCKS_MAX);
    let blocks = u32::try_from(blocks).expect("the maximum fits");
    let memory = Arc::clone(budget).try_acquire_many_owned(blocks).map_err(|_| Error {
        status: StatusCode::TOO_MANY_REQUESTS,
        message: "tasks with a read-only socket have too many unread responses on this node: \
                  try again in a minute"
            .into(),
    })?;
    let unread = Bytes::from_owner(Unread { bytes, _permits: [turn, memory] });
    Ok(Response::from_parts(parts, Body::from(unread)))
}

#[cfg(test)]
mod tests {
    use axum::{Router, middleware};
    use futures::FutureExt as _;
    use tower::Service as _;

    use super::*;

    /// The status and the bytes as hyper would hold them; `None` if the request has to wait.
    fn get(connection: &Arc<Connection>, length: usize) -> Option<(u16, Bytes)> {
        let quota = middleware::from_fn_with_state(Arc::clone(connection), enforce);
        let mut router =
            Router::new().fallback(move || async move { vec![0_u8; length] }).layer(quota);
        let response = router.call(Request::new(Body::empty())).now_or_never()?.unwrap();
        let status = response.status().as_u16();
        Some((status, to_bytes(response.into_body(), usize::MAX).now_or_never()?.unwrap()))
    }

    #[test]
    fn a_task_that_does_not_read_blocks_only_itself_and_all_tasks_share_a_budget() {
        let mut quotas = Quotas::new();
        let [first, same, second, third] = [1, 1, 2, 3].map(|it| quotas.connect(it).unwrap());
        let fill = |task| [(); RESPONSES_MAX].map(|()| get(task, 40 << 20).unwrap());
        let unread = [fill(&first), fill(&second)];
        assert!(unread.iter().flatten().all(|(status, _)| *status == 200));
        assert!(get(&same, 1).is_none());
        assert_eq!([1 << 20, 1_000].map(|length| get(&third, length).unwrap().0), [429, 200]);
        drop(unread);
        assert_eq!(get(&same, 1 << 20).unwrap().0, 200);
    }

    #[test]
    fn a_task_cannot_take_all_connections() {
        let mut quotas = Quotas::new();
        let mut open: Vec<_> = (0..CONNECTIONS_MAX).map(|_| quotas.connect(1).unwrap()).collect();
        assert!(quotas.connect(1).is_none() && quotas.connect(2).is_some());
        open.pop();
        assert!(quotas.connect(1).is_some());
    }
}
