//! Reads the flow log of a service from its nodes, for as long as a page asks for its figures.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use serde_json::{Value, json};
use shoal_api::{FlowsRequest, NodeOverview, NodeState, OverviewRequest, Page, Service, escape};
use shoal_client::Client;
use shoal_client::node::NodeRuntime;
use shoal_terminal::sentence;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use super::tally::Tally;

/// Services at a time. Each takes one of a node's 16 subscriptions, as `shoal flows` does.
const SERVICES_MAX: usize = 4;
/// Nodes of one service. Their events pass through the leader.
const NODES_MAX: usize = 20;
/// The nodes log for this long after a page has last asked.
const LEASE: Duration = Duration::from_secs(10);
/// Between two choices of nodes, which also try those again that have failed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
const ERROR_BYTES: usize = 200;

/// The services that are being watched.
pub struct Flows {
    client: Client,
    /// By service ID. The tasks that read the logs own the entries.
    watched: Mutex<BTreeMap<String, Weak<Mutex<Watched>>>>,
}

struct Watched {
    asked_at: Instant,
    tally: Tally,
    ready_nodes: usize,
    /// By ID, the nodes that have responded, or why their log cannot be read.
    nodes: BTreeMap<String, Result<(), String>>,
}

#[derive(Clone)]
struct Watcher {
    client: Client,
    service_id: String,
    request: FlowsRequest,
    watched: Arc<Mutex<Watched>>,
}

impl Flows {
    pub fn new(client: Client) -> Self {
        Self { client, watched: Mutex::default() }
    }

    /// Returns a service's figures so far, and begins or continues to count them.
    pub fn of(&self, service: &Service) -> Value {
        let mut all = lock(&self.watched);
        all.retain(|_, it| it.strong_count() > 0);
        let watched = match all.get(&service.id).and_then(Weak::upgrade) {
            Some(watched) => watched,
            None if all.len() >= SERVICES_MAX => {
                let message = format!(
                    "The dashboard counts the connections of {SERVICES_MAX} services at a time. \
                     Counting begins {} s after the page of another one was closed.",
                    LEASE.as_secs()
                );
                return json!({ "Message": message });
            }
            None => self.start(service),
        };
        all.insert(service.id.clone(), Arc::downgrade(&watched));
        let mut watched = lock(&watched);
        watched.asked_at = Instant::now();
        watched.tally.follow(service);
        let mut document = watched.tally.document(watched.asked_at);
        document["ReadyNodes"] = json!(watched.ready_nodes);
        document["Nodes"] = json!(watched.nodes.values().filter(|it| it.is_ok()).count());
        document["Errors"] = watched.nodes.values().filter_map(|it| it.clone().err()).collect();
        document
    }

    fn start(&self, service: &Service) -> Arc<Mutex<Watched>> {
        let (tally, ready_nodes, nodes) = Default::default();
        let watched = Watched { asked_at: Instant::now(), tally, ready_nodes, nodes };
        let watched = Arc::new(Mutex::new(watched));
        let watcher = Watcher {
            client: self.client.clone(),
            service_id: service.id.clone(),
            request: FlowsRequest { services: vec![service.name().to_owned()], ..<_>::default() },
            watched: Arc::clone(&watched),
        };
        tokio::spawn(async move {
            tokio::select! {
                () = watcher.abandoned() => {}
                never = watcher.follow_nodes() => match never {},
            }
        });
        watched
    }
}

impl Watcher {
    /// Waits until no page has asked for the time of the lease.
    async fn abandoned(&self) {
        let left = || LEASE.checked_sub(lock(&self.watched).asked_at.elapsed());
        while let Some(left) = left() {
            sleep(left).await;
        }
    }

    /// Keeps a reader for each of the chosen nodes. Dropping the future ends them all.
    async fn follow_nodes(&self) -> Infallible {
        let (mut tasks, mut readers) = (JoinSet::new(), BTreeMap::<String, AbortHandle>::new());
        loop {
            // The page shows the daemon's errors, and the readers go on without a leader.
            if let Ok((own_id, all)) = self.nodes().await {
                let (chosen, ready_nodes) = choose(all);
                for (_, reader) in readers.iter().filter(|(id, _)| !chosen.contains_key(*id)) {
                    reader.abort();
                }
                readers.retain(|id, reader| chosen.contains_key(id) && !reader.is_finished());
                let mut watched = lock(&self.watched);
                watched.ready_nodes = ready_nodes;
                watched.nodes.retain(|id, _| chosen.contains_key(id));
                for (id, name) in chosen {
                    readers.entry(id).or_insert_with_key(|id| {
                        tasks.spawn(self.clone().read(id.clone(), name, own_id.clone()))
                    });
                }
            }
            while tasks.try_join_next().is_some() {}
            sleep(REFRESH_INTERVAL).await;
        }
    }

    /// The ID of this host's node, and all nodes with their part in the service.
    async fn nodes(&self) -> anyhow::Result<(String, Vec<NodeOverview>)> {
        let nodes = Some(Page { limit: u32::MAX, ..Page::default() });
        let request =
            OverviewRequest { service_id: self.service_id.clone(), nodes, ..<_>::default() };
        let nodes = self.client.overview(request).await?.nodes;
        Ok((self.client.info().await?.node_id, nodes))
    }

    /// Counts what a node logs, up to the first error.
    async fn read(self, id: String, name: String, own_id: String) {
        let node = NodeRuntime::ready(&self.client, &id, &own_id);
        let mut responses = node.follow_flows(self.request.clone());
        while let Some(response) = responses.next().await {
            let mut watched = lock(&self.watched);
            let state = match response {
                Ok(response) => {
                    watched.tally.add(&response, Instant::now());
                    Ok(())
                }
                Err(error) => {
                    Err(format!("{name}: {}", escape::truncated(&sentence(&error), ERROR_BYTES)))
                }
            };
            watched.nodes.insert(id.clone(), state);
        }
    }
}

/// The names of the nodes to read by their IDs, and the number of ready nodes.
///
/// A connection is logged by the node of its task. If there is no task, the node that the client
/// has reached logs it.
fn choose(mut nodes: Vec<NodeOverview>) -> (BTreeMap<String, String>, usize) {
    nodes.retain(|node| node.state() == NodeState::Ready);
    let has_ingress = |node: &NodeOverview| node.ingress.iter().any(|it| it.packets > 0.0);
    nodes.sort_by_key(|node| (node.task_count == 0, node.task_count == 0 && !has_ingress(node)));
    let ready = nodes.len();
    (nodes.into_iter().take(NODES_MAX).map(|node| (node.id, node.name)).collect(), ready)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics while it holds the lock")
}

#[cfg(test)]
mod tests {
    use shoal_api::IngressSample;
    use tonic::service::Routes;

    use super::*;

    #[test]
    fn in_a_large_cluster_the_ready_nodes_with_a_part_in_the_service_are_read() {
        let node = |index: u32| NodeOverview {
            id: index.to_string(),
            state: if index == 99 { NodeState::Down } else { NodeState::Ready }.into(),
            task_count: (index >= 98).into(),
            ingress: (index == 97).then(|| IngressSample { packets: 1.0, ..<_>::default() }),
            ..NodeOverview::default()
        };
        let (chosen, ready) = choose((0..100).map(node).collect());
        assert_eq!((chosen.len(), ready), (NODES_MAX, 99));
        let is_chosen = ["96", "97", "98", "99"].map(|id| chosen.contains_key(id));
        assert_eq!(is_chosen, [false, true, true, false]);
    }

    #[tokio::test]
    async fn a_service_that_nobody_looks_at_makes_room_for_another() {
        let flows = Flows::new(Client::in_process(Routes::default()));
        let is_counted = |index: usize| {
            flows.of(&Service { id: index.to_string(), ..Service::default() })["Message"].is_null()
        };
        assert!((0..SERVICES_MAX).all(is_counted));
        assert!(is_counted(0) && !is_counted(SERVICES_MAX));

        let first = lock(&flows.watched)["0"].upgrade().unwrap();
        lock(&first).asked_at -= 2 * LEASE;
        drop(first);
        let room = async {
            while !is_counted(SERVICES_MAX) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(LEASE / 2, room).await.unwrap();
    }
}
