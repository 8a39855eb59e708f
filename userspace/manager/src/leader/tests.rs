//! A leader whose machine the test holds up, its clock, and how much it takes at once.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use parking_lot::Mutex;
use shoal_api::{JoinRequest, Network, NodeState, SessionRequest};
use shoal_identity::Key;
use shoal_transport::Credentials;
use tokio::sync::{mpsc, oneshot};

use super::*;
use crate::config::Timings;
use crate::consensus::address_book::AddressBook;
use crate::consensus::links::Links;
use crate::consensus::network::Network as RaftNetwork;
use crate::consensus::state_machine::StateMachine;
use crate::consensus::types::Identity;
use crate::consensus::types::Peer;
use crate::founding::{Founding, NewCluster};
use crate::platform::wall;
use crate::storage::identity::{self, LOG};
use crate::storage::log_store::LogStore;
use crate::storage::vault::Vault;

/// More than one step takes.
const NODES: usize = TAKEN + 100;
/// A node is down after three heartbeats of a second.
const SILENCE: Duration = Duration::from_secs(3);

/// A manager that leads alone, all of it on the test's own thread.
struct Alone {
    mailbox: Mailbox,
    view: Arc<View>,
    token: String,
}

fn founding() -> (Founding, Credentials) {
    let key = Key::from_seed(&[7; 32]);
    let new = NewCluster { node: request(0, ""), ..NewCluster::default() };
    let (founding, issued) = Founding::new(new, &key, wall()).unwrap();
    (founding, Credentials::new(&issued.chain_pem, &key, &issued.roots_pem).unwrap())
}

impl Alone {
    async fn start(directory: &Path) -> Self {
        Self::start_beside(directory, Clocks::new(Env::default())).await
    }

    /// Beside managers whose clocks say that.
    async fn start_beside(directory: &Path, clocks: Clocks) -> Self {
        let (founding, credentials) = founding();
        let token = founding.tokens().worker;
        let vault = Vault::create(directory, None).unwrap();
        let identity = Identity { node_id: founding.node_id().to_owned(), raft_id: 1 };
        identity::claim(directory, &vault, &identity, Some(&founding)).unwrap();
        let view = Arc::new(View::default());
        let log = LogStore::open(&directory.join(LOG), &vault, &identity).unwrap();
        let machine = StateMachine::open(directory.into(), vault, view.clone()).unwrap();
        let book = Arc::new(AddressBook::new(shoal_api::ManagerAddress::default()));
        let timing = AdaptiveTiming::new(Timings::default(), view.clone());
        let network = RaftNetwork {
            id: 1,
            view: view.clone(),
            links: Links::new(book, credentials.clone(), timing.clone()),
            credentials,
            clocks: clocks.clone(),
            timing: timing.clone(),
        };
        let config = Arc::new(Timings::default().raft().validate().unwrap());
        let raft = Raft::new(1, config, network, log, machine).await.unwrap();
        raft.initialize(BTreeMap::from([(1, Peer::default())])).await.unwrap();
        let mailbox = Mailbox::default();
        let leadership = Leadership {
            raft,
            env: Env::default(),
            raft_id: 1,
            view: view.clone(),
            mailbox: mailbox.clone(),
            last_heard: LastHeard::new(Env::default()),
            clocks,
            bootstrap: Some(founding.into_control()),
            forced: None,
            founding: Mutex::new(None),
            agent_heartbeat: Duration::from_secs(1),
            timing,
        };
        tokio::spawn(leadership.run());
        let alone = Self { mailbox, view, token };
        alone.until("it leads", |store| store.cluster().is_some()).await;
        alone
    }

    async fn until(&self, what: &str, holds: impl Fn(&Store) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(30);
        while !holds(&self.view.store()) {
            assert!(Instant::now() < deadline, "not in time: {what}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn join(&self, number: usize) {
        let (reply, answer) = oneshot::channel();
        let write = Write { write: Some(write::Write::Join(request(number, &self.token))) };
        let write = Box::new(write);
        self.mailbox.send(Command::Write { write, user: String::new(), reply }).unwrap();
        answer.await.unwrap().unwrap();
    }

    /// Opens a node's session, whose messages nobody reads but that are taken.
    fn open(&self, number: usize) {
        let (messages, mut taken) = mpsc::channel(SESSION_QUEUE);
        tokio::spawn(async move { while taken.recv().await.is_some() {} });
        let request = SessionRequest { node_id: node(number), ..SessionRequest::default() };
        let session_id = session(number);
        self.mailbox.send(Command::Open { session_id, request, messages }).unwrap();
    }

    /// A sign of life, and whether the loop knew the session.
    fn beat(&self, number: usize) -> oneshot::Receiver<Option<u64>> {
        let (reply, known) = oneshot::channel();
        let request =
            HeartbeatRequest { session_id: session(number), ..HeartbeatRequest::default() };
        self.mailbox.send(Command::Heartbeat { caller: node(number), request, reply }).unwrap();
        known
    }
}

fn node(number: usize) -> String {
    format!("node{number}")
}

fn session(number: usize) -> String {
    format!("session{number}")
}

fn request(number: usize, token: &str) -> JoinRequest {
    let host = format!("10.88.{}.{}", number / 250, number % 250 + 1);
    JoinRequest {
        node_id: node(number),
        addr: format!("{host}:2377"),
        data_path_addr: host,
        token: token.to_owned(),
        ..JoinRequest::default()
    }
}

fn ready(store: &Store) -> usize {
    store.nodes().filter(|node| node.state() == NodeState::Ready).count()
}

#[tokio::test]
async fn a_leader_that_was_held_up_hears_all_nodes_before_it_judges_one() {
    let directory = tempfile::tempdir().unwrap();
    let leader = Alone::start(directory.path()).await;
    futures::future::join_all((1..=NODES).map(|number| leader.join(number))).await;
    (1..=NODES).for_each(|number| leader.open(number));
    leader.until("all nodes are ready", |store| ready(store) == NODES).await;
    let beats = (1..=NODES).map(|number| leader.beat(number));
    futures::future::join_all(beats).await;

    // The leader has no other thread: it stands still as on a machine that is too busy.
    std::thread::sleep(SILENCE + Duration::from_millis(100));
    let mut beats: Vec<_> = (1..NODES).map(|number| leader.beat(number)).collect();
    // What the last one said took longer through this process.
    tokio::time::sleep(STALL_GRACE_PERIOD / 4).await;
    beats.push(leader.beat(NODES));
    for (at, known) in futures::future::join_all(beats).await.into_iter().enumerate() {
        assert!(known.unwrap().is_some(), "node {} has no session any more", at + 1);
    }
    leader.join(NODES + 1).await;
    assert_eq!(ready(&leader.view.store()), NODES);
}

#[tokio::test]
async fn a_node_that_is_silent_beside_a_busy_leader_is_down() {
    let directory = tempfile::tempdir().unwrap();
    let leader = Alone::start(directory.path()).await;
    leader.join(1).await;
    leader.open(1);
    leader.until("the node is ready", |store| ready(store) == 1).await;
    std::thread::sleep(SILENCE + Duration::from_millis(100));
    leader.until("the node is down", |store| ready(store) == 0).await;
}

#[tokio::test]
async fn a_leader_whose_clock_is_years_ahead_goes_by_the_other_managers() {
    let directory = tempfile::tempdir().unwrap();
    let right = wall() - Duration::from_secs(5 * 365 * 24 * 60 * 60);
    let clocks = Clocks::new(Env::default());
    clocks.heard(2, right.nanos());
    let leader = Alone::start_beside(directory.path(), clocks).await;
    let store = leader.view.store();
    let founded = store.cluster().and_then(|cluster| cluster.meta).unwrap().created_at_ns;
    let minutes = Duration::from_secs(600).as_nanos();
    assert!((0..minutes).contains(&u128::from(founded - right.nanos())), "{founded}");
}

#[test]
fn time_goes_on_after_a_leader_whose_clock_was_ahead() {
    let ahead = wall() + Duration::from_secs(3_600);
    let mut store = Store::default();
    let network = Network { id: "n".into(), ..Network::default() };
    store
        .apply(
            1,
            &Batch { changes: vec![network.put()], now_ns: ahead.nanos(), ..Batch::default() },
        )
        .unwrap();
    assert!(Clock::start(&store, &Clocks::new(Env::default())).now() >= ahead);
}

#[test]
fn a_step_takes_in_fewer_commands_when_they_are_large() {
    let (reply, _) = oneshot::channel();
    let updates = vec![shoal_api::TaskStatusUpdate::default(); 200];
    let (session_id, caller) = ("s".into(), "n".into());
    let report = Command::Statuses { session_id, caller, updates, reply };
    assert_eq!(weight(&report), 201);
    assert_eq!(weight(&Command::Close { session_id: "s".into() }), 1);
}
