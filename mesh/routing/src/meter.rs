//! The interface by which the agent reads what one node's data plane counts.
//!
//! Unlike [`DataplaneDriver`](crate::DataplaneDriver) it may be used from any thread, so that
//! neither a scrape nor a flow log holds up a plan.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::IpAddr;
use std::time::Duration;

pub use shoal_datapath::Reason;
pub use shoal_datapath::abi::{
    Account, CLOSED, ConnectionEvent, Connections, Counter, FlowKey, FlowRecord, HANDSHAKE_BOUNDS,
    LOGS_ENDS, TaskKey,
};
pub use shoal_datapath::wire::protocol::UDP;

/// How full a table is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fill {
    /// Entries that are in use, without those that only wait to be overwritten.
    pub used: u64,
    /// How many it was made for.
    pub capacity: u64,
}

/// How full the tables are that traffic fills.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Occupancy {
    /// Flows to this node's tasks.
    pub flows: Fill,
    /// Their egress flows.
    pub snat: Fill,
    /// Their interfaces.
    pub endpoints: Fill,
    /// SNAT ports towards the destination that has most. Each destination has all ports to itself.
    pub snat_ports: Fill,
}

/// What a forwarder has in place of a network namespace's counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Forwarded {
    /// Bytes of requests, then of responses.
    pub bytes: [u64; 2],
    /// Connections that were counted as accepted, and have timed out since.
    pub vanished: u64,
}

/// The SNAT ports towards an external server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PortUse {
    /// Towards the port of that server that has most.
    pub fill: Fill,
    /// Whether a flow to any server has just been refused for lack of a port.
    pub has_refused: bool,
}

/// One node's counters. What cannot be read is `None`.
pub trait Meter: Debug + Send + Sync {
    /// The connections of a task on one of its networks, since it was attached.
    fn connections(&self, task: TaskKey) -> Option<Connections>;

    /// The same for the traffic of a forwarder.
    fn forwarded(&self, task: TaskKey) -> Option<Forwarded>;

    /// Whether a forwarder has a connection, even half-closed. This walks the bindings, unless a
    /// walk for any forwarder began at most `max_age` ago, so it may block for a second.
    fn has_connections(&self, forwarder: TaskKey, max_age: Duration) -> Option<bool>;

    /// The SNAT ports towards a forwarder's server. This may walk the bindings, too.
    fn ports(&self, forwarder: TaskKey) -> Option<PortUse>;

    /// A UDP port of a forwarder's server that has caused an ICMP error since the last call.
    fn take_unreachable(&self, forwarder: TaskKey) -> Option<u16>;

    /// Sends TCP keepalives to a forwarder's server on some of its connections. If the server's
    /// kernel runs, it responds. Returns whether any has left the host. This walks the bindings.
    fn send_keepalives(&self, forwarder: TaskKey) -> bool;

    /// Resets a forwarder's TCP connections at both ends, and returns their number. This walks the
    /// bindings.
    ///
    /// # Errors
    /// Which map or socket could not be used.
    fn abort_connections(&self, forwarder: TaskKey) -> Result<u64, String>;

    /// What clients have sent to a ring through this node.
    fn ingress(&self, ring: u16) -> Option<Counter>;

    /// The packets that were counted for a reason.
    fn reason(&self, reason: Reason) -> Option<Counter>;

    /// Walks the tables, which takes milliseconds.
    fn occupancy(&self) -> Option<Occupancy>;

    /// If the flow table is nearly full, removes the open connections that were abandoned both at
    /// this call and at the one before. It may block for seconds. Returns the percentage of the
    /// table's last reserve that is in use afterwards: at 100, it refuses connections.
    fn sweep_flows(&self, is_abandoned: &dyn Fn(&FlowKey) -> bool) -> Option<u64>;

    /// Returns the address at which a task's server of the other IP family sees a client.
    fn translated(&self, _client: IpAddr) -> Option<IpAddr> {
        None
    }

    /// Logs connection events for the next few seconds, and no others.
    ///
    /// * `tasks` - each with the [bits](ConnectionEvent::bit) of its events, and with
    ///   [`LOGS_ENDS`] if a forwarder's new flows get accounts. None ends the log.
    ///
    /// # Errors
    /// Which map could not be written.
    fn log_flows(&self, tasks: &BTreeMap<TaskKey, u32>) -> Result<(), String>;

    /// Takes the records that were logged, with their times since the Unix epoch, and the number
    /// of those that were lost.
    fn take_flows(&self) -> (Vec<FlowRecord>, u64);

    /// Takes the accounts that the programs have closed, of the wanted forwarders. It looks at
    /// `max` at most. Here and below, their times are since the Unix epoch.
    fn take_ended(&self, max: usize, is_wanted: &dyn Fn(TaskKey) -> bool) -> Vec<Account>;

    /// The same for the flows that have ended without a last packet. This walks the accounts.
    fn take_abandoned(&self, max: usize, is_wanted: &dyn Fn(TaskKey) -> bool) -> Vec<Account>;

    /// The same for all flows of a forwarder that ends.
    fn take_all_accounts(&self, forwarder: TaskKey) -> Vec<Account>;

    /// The SYN cookies that this node has sent for a ring, and those that it has accepted.
    fn cookies(&self, ring: u16) -> Option<[u64; 2]>;
}
