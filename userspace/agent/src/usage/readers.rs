//! The state of those who read the kernel's flow log.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Instant;

use ipnetwork::IpNetwork;
use parking_lot::Mutex;
use shoal_api::FlowsResponse;
use shoal_routing::meter::{ConnectionEvent, TaskKey};
use tokio::sync::{mpsc, watch};

use super::access_log::Sink;
use crate::dataplane::Routes;

/// Which connections somebody wants.
#[derive(Clone, Debug, Default)]
pub struct FlowFilter {
    /// Names; empty for all.
    pub services: Vec<String>,
    /// Where their clients are.
    pub client: Option<IpNetwork>,
    /// Only those that were refused or reset.
    pub failed: bool,
}

/// A set, so that a busy client does not crowd out the others.
pub(super) type EventsByClient = BTreeSet<(IpAddr, ConnectionEvent)>;

/// All who read the log.
#[derive(Debug, Default)]
pub(super) struct Readers {
    pub(super) subscribers: Vec<Subscriber>,
    /// The [`ClientEvents`], under each key of their tasks.
    pub(super) watchers: BTreeMap<TaskKey, Weak<Mutex<EventsByClient>>>,
    /// The access logs, under each key of their forwarders.
    pub(super) sinks: BTreeMap<TaskKey, Weak<Sink>>,
    /// The kernel does not log for one of them yet.
    pub(super) has_new: bool,
}

#[derive(Debug)]
pub(super) struct Subscriber {
    pub(super) routes: watch::Receiver<Arc<Routes>>,
    pub(super) node_name: Arc<str>,
    pub(super) filter: FlowFilter,
    pub(super) to: mpsc::Sender<Result<FlowsResponse, String>>,
    pub(super) lost: u64,
    /// `None` until its first response, which says that the kernel logs for it.
    pub(super) told_at: Option<Instant>,
}

/// A task, as events name it.
pub(super) struct Place {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) service: String,
    pub(super) seen_at: Instant,
}
