//! Nodes that listen at the leader for what it wants of them.

use std::collections::BTreeMap;

use tokio::sync::mpsc;
use tonic::Status;

/// Wishes that wait for a node that does not take them: more than that is a node that hangs.
const QUEUE: usize = 256;

/// What a node hears.
pub type Wanted<T> = mpsc::Receiver<Result<T, Status>>;

/// The nodes that listen, by their ids.
pub struct Listeners<T> {
    by_node: BTreeMap<String, Listener<T>>,
    /// Listeners so far: two of one node are told apart.
    listened: u64,
}

struct Listener<T> {
    serial: u64,
    queue: mpsc::Sender<Result<T, Status>>,
}

impl<T> Default for Listeners<T> {
    fn default() -> Self {
        Self { by_node: BTreeMap::new(), listened: 0 }
    }
}

impl<T> Listeners<T> {
    /// Whether a node listens.
    pub fn has(&self, node_id: &str) -> bool {
        self.by_node.contains_key(node_id)
    }

    /// A node listens from now on; what it had before ends. Gives its number.
    pub fn add(&mut self, node_id: &str) -> (u64, Wanted<T>) {
        let (queue, wanted) = mpsc::channel(QUEUE);
        self.listened += 1;
        let serial = self.listened;
        self.by_node.insert(node_id.to_owned(), Listener { serial, queue });
        (serial, wanted)
    }

    /// A node listens no more; `false` where it has begun anew.
    pub fn remove(&mut self, node_id: &str, serial: u64) -> bool {
        let is_it = self.by_node.get(node_id).is_some_and(|it| it.serial == serial);
        is_it && self.by_node.remove(node_id).is_some()
    }

    /// Wants something of a node; `false` where it does not listen.
    pub fn tell(&self, node_id: &str, wish: T) -> bool {
        let listener = self.by_node.get(node_id);
        listener.is_some_and(|listener| listener.queue.try_send(Ok(wish)).is_ok())
    }
}
