//! The state that a manager's gRPC services share.

use std::sync::Arc;

use shoal_control::{Claim, Samples};
use shoal_transport::Credentials;
use tokio::sync::{Mutex, Semaphore, watch};
use tonic::transport::Channel;

use crate::brokers::log_broker::LogBroker;
use crate::brokers::proxy_broker::ProxyBroker;
use crate::consensus::address_book::AddressBook;
use crate::consensus::links::Links;
use crate::consensus::state_machine::Raft;
use crate::consensus::state_machine::View;
use crate::consensus::timing::AdaptiveTiming;
use crate::leader::{Clocks, LastHeard, Mailbox};

/// What the services share.
pub struct Shared {
    pub raft: Raft,
    pub raft_id: u64,
    pub node_id: String,
    pub view: Arc<View>,
    /// Why the disk refuses writes.
    pub disk: watch::Receiver<Option<String>>,
    pub mailbox: Mailbox,
    pub last_heard: LastHeard,
    /// What time the managers have.
    pub clocks: Clocks,
    /// This node's certificate.
    pub credentials: Credentials,
    /// Where the managers are.
    pub book: Arc<AddressBook>,
    /// To the leader.
    pub line: Line,
    /// Brings tasks' output to users, while this manager leads.
    pub logs: Arc<LogBroker>,
    /// Joins users with the nodes that they want to speak to, while this manager leads.
    pub proxy: Arc<ProxyBroker>,
    /// What the nodes measure, while this manager leads.
    pub samples: Arc<Mutex<Samples>>,
    /// Snapshots that may be taken in at once.
    pub snapshots: Semaphore,
    /// To the other managers.
    pub links: Links,
    /// How long they are waited for.
    pub timing: AdaptiveTiming,
}

impl Shared {
    /// Whether this manager leads or was just led by another than this Raft member: its store then
    /// has all that happened but for the last moment.
    pub(super) fn has_leader_beside(&self, raft_id: u64) -> bool {
        self.mailbox.is_open()
            || self.last_heard.another_within(raft_id, self.timing.current().lease)
    }

    /// Node id of a Raft member.
    pub(super) fn node_of(&self, raft_id: u64) -> Option<String> {
        self.view.store().holder(&Claim::RaftId(raft_id)).map(str::to_owned)
    }
}

/// The connection to the leader that was used last: where to, and with which of our certificates.
#[derive(Default)]
pub struct Line(pub(super) parking_lot::Mutex<Option<(String, u64, Channel)>>);
