//! Joins a user's connection with the one of the node that the user wants.
//!
//! Nodes listen at the leader and come to it: a worker has no port. Each end's messages become the
//! other's answer as they are, so nothing is held here, and who reads slowly slows down the other
//! end by HTTP/2's flow control.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use parking_lot::Mutex;
use shoal_api::id::from_bits;
use shoal_api::{ProxyConnection, ProxyPiece};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::Status;

use crate::brokers::listeners::{Listeners, Wanted};

/// How long a node that listens may take to come.
const CONNECT_BACK_TIMEOUT: Duration = Duration::from_secs(10);

/// What one end says.
pub type Pieces = BoxStream<'static, Result<ProxyPiece, Status>>;

/// The leader's broker.
#[derive(Default)]
pub struct ProxyBroker(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    listeners: Listeners<ProxyConnection>,
    /// Users whose node has not come yet, by connection.
    waiting: BTreeMap<String, Waiting>,
}

struct Waiting {
    node_id: String,
    user: Pieces,
    node: oneshot::Sender<Pieces>,
}

/// A node's stream of users who want it, until it is dropped.
pub struct Listening {
    broker: Arc<ProxyBroker>,
    node_id: String,
    serial: u64,
}

impl Drop for Listening {
    fn drop(&mut self) {
        self.broker.0.lock().listeners.remove(&self.node_id, self.serial);
    }
}

/// Forgets a user who waits no more.
struct Place<'b>(&'b ProxyBroker, String);

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.0.0.lock().waiting.remove(&self.1);
    }
}

impl ProxyBroker {
    /// A node listens from now on.
    pub fn listen(self: &Arc<Self>, node_id: &str) -> (Listening, Wanted<ProxyConnection>) {
        let (serial, wanted) = self.0.lock().listeners.add(node_id);
        (Listening { broker: self.clone(), node_id: node_id.to_owned(), serial }, wanted)
    }

    /// Gives a user what the node says.
    ///
    /// # Errors
    /// The node does not listen, or does not come.
    pub async fn open(&self, node_id: &str, user: Pieces) -> Result<Pieces, Status> {
        let id = from_bits(rand::random());
        let (node, coming) = oneshot::channel();
        let waiting = Waiting { node_id: node_id.to_owned(), user, node };
        // Before the node hears of it.
        self.0.lock().waiting.insert(id.clone(), waiting);
        let _place = Place(self, id.clone());
        if !self.0.lock().listeners.tell(node_id, ProxyConnection { id }) {
            return Err(Status::not_found(format!(
                "node {node_id} is not connected: it is down, or its daemon is starting"
            )));
        }
        let came = timeout(CONNECT_BACK_TIMEOUT, coming).await;
        came.ok().and_then(Result::ok).ok_or_else(|| {
            Status::unavailable(format!("node {node_id} does not respond: try again"))
        })
    }

    /// Gives a node what its user says.
    ///
    /// # Errors
    /// Nobody waits for this node by that connection.
    pub fn accept(&self, id: &str, node_id: &str, node: Pieces) -> Result<Pieces, Status> {
        let gone = || Status::cancelled("the client has closed this connection");
        let waiting = {
            let mut inner = self.0.lock();
            if inner.waiting.get(id).is_none_or(|waiting| waiting.node_id != node_id) {
                return Err(gone());
            }
            inner.waiting.remove(id).ok_or_else(gone)?
        };
        waiting.node.send(node).map_err(|_| gone())?;
        Ok(waiting.user)
    }
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt as _, stream};
    use tonic::Code;

    use super::*;

    fn says(text: &str) -> Pieces {
        stream::iter([Ok(ProxyPiece { data: text.to_owned().into(), ..ProxyPiece::default() })])
            .boxed()
    }

    async fn heard(mut pieces: Pieces) -> String {
        String::from_utf8(pieces.next().await.unwrap().unwrap().data.into()).unwrap()
    }

    #[tokio::test]
    async fn each_end_hears_the_other_and_only_the_node_that_is_wanted_may_come() {
        let broker = Arc::new(ProxyBroker::default());
        let (_listening, mut wanted) = broker.listen("n1");
        let user = tokio::spawn({
            let broker = broker.clone();
            async move { heard(broker.open("n1", says("question")).await.unwrap()).await }
        });
        let id = wanted.recv().await.unwrap().unwrap().id;
        let refused = broker.accept(&id, "n2", says("lie")).err().unwrap();
        assert_eq!(refused.code(), Code::Cancelled);
        assert_eq!(heard(broker.accept(&id, "n1", says("answer")).unwrap()).await, "question");
        assert_eq!(user.await.unwrap(), "answer");
        assert!(broker.accept(&id, "n1", says("again")).is_err());
        assert!(broker.0.lock().waiting.is_empty());
    }

    #[tokio::test]
    async fn a_user_is_told_of_a_node_that_does_not_listen() {
        let broker = Arc::new(ProxyBroker::default());
        let refused = broker.open("n1", says("")).await.err().unwrap();
        assert_eq!(refused.code(), Code::NotFound, "{refused}");
        drop(broker.listen("n1"));
        assert_eq!(broker.open("n1", says("")).await.err().unwrap().code(), Code::NotFound);
        assert!(broker.0.lock().waiting.is_empty());
    }
}
