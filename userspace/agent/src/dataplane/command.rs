//! The commands that the driver's owner serves, and their results.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use shoal_api::{Assignments, BypassInfo, CallReport, DataplaneStatus};
use shoal_routing::driver::{Filter, ForwardTo};
use shoal_routing::plan::Gap;
use shoal_routing::{Detachment, Directory, DriverError, TaskLink};
use tokio::sync::{mpsc, oneshot};

use crate::traces::TraceItem;

/// Ids of the other nodes, by their data-path addresses.
pub(crate) type Nodes = BTreeMap<IpAddr, String>;

/// Each service's name and the numbers of its rings, by its id.
pub(crate) type RingOwners = BTreeMap<String, (String, Vec<u16>)>;

/// Packets and bytes by reason.
pub type Counters = BTreeMap<String, (u64, u64)>;

/// Why the kernel did not do what was asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DataplaneError {
    /// The driver has failed.
    #[error(transparent)]
    Driver(#[from] DriverError),
    /// The agent has been shut down.
    #[error("the agent has been shut down")]
    Stopped,
}

/// A change to a task's interfaces.
#[derive(Debug)]
pub(super) enum Change {
    Attach(TaskLink, OwnedFd),
    Forward(TaskLink, ForwardTo),
    Detach(Detachment),
}

pub(super) type Reply<T> = oneshot::Sender<Result<T, DataplaneError>>;

#[derive(Debug)]
pub(super) enum Command {
    Assign(Arc<Assignments>, oneshot::Sender<Result<(), Gap>>),
    Change(Change, Reply<()>),
    EndSessions(String, Reply<()>),
    HostShutsDown,
    Probed(bool, Reply<()>),
    LocalBudgets(BTreeMap<String, u32>),
    Bypass(Reply<Option<BypassInfo>>),
    Calls(Option<u64>, Reply<Option<(CallReport, u64)>>),
    Counters(Reply<Counters>),
    Status(Reply<Option<DataplaneStatus>>),
    StartXdp(Reply<()>),
    Directory(Reply<Directory>),
    RingOwners(Reply<Arc<RingOwners>>),
    Trace(Filter, mpsc::Sender<TraceItem>, Reply<()>),
    /// Somebody who looked at packets is gone.
    Untrace,
    Stop(Reply<()>),
}
