//! The interface between the agent and one node's data plane.
//!
//! `userspace/dataplane` implements it with maps and links, tests with plain collections.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::sync::Arc;

use async_trait::async_trait;
pub use shoal_api::external::Server;
pub use shoal_api::{DataplaneStatus, FloatingReport, KernelReport, NicHook, NicReport, TcHook};
use shoal_datapath::abi::{CallKey, Mac};
pub use shoal_datapath::abi::{NAME_SERVER, NAME_SERVER_BEHIND_ENGINE, NAME_SERVER_PORT};
pub use shoal_datapath::respond::{probe, staleness};
pub use shoal_datapath::trace::{Event, Filter};
pub use shoal_datapath::tunnel::path_test;

use crate::bypass::BypassStatus;
use crate::encryption::Wireguard;
use crate::meter::Meter;
use crate::plan::Plan;
use crate::policy::Guards;

/// A task's address where an interface leads to external networks alone: made for hosts behind a
/// translator, and never on the wire (RFC 7335).
pub const EGRESS_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 2);

/// A task's interface on one network, as it should be.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TaskLink {
    /// Id of the task. It names the veth, so that a restarted daemon finds it.
    pub task_id: String,
    /// Number of the interface in the task: 0 is `eth0`.
    pub interface: u8,
    /// VNI of the network. 0 for the ingress network and for external networks: this interface has
    /// the default route.
    pub vni: u32,
    /// The task's address on the network.
    pub address: IpAddr,
    /// Prefix length of that network.
    pub prefix: u8,
    /// Gateway of the network.
    pub gateway: IpAddr,
    /// MAC address of the task. In the tunnel, it identifies the task.
    pub mac: Mac,
    /// The task's backend number on the network. 0 if it has none.
    pub backend: u32,
    /// The task's IPv6 address on the network, if it has one. It ends in the IPv4 address, and so
    /// does the gateway's.
    pub address6: Option<Ipv6Addr>,
    /// Largest packet that can be sent between the nodes, as the network's spec says, but at most
    /// the MTU of this node's uplink. `None` means the uplink's MTU. The task's own MTU is smaller
    /// by the tunnel's headers, and by WireGuard's where the last plan encrypts the network.
    pub mtu: Option<u32>,
    /// Whether the task may open connections to external networks.
    pub egress: bool,
    /// Whether responses need a routing rule to leave here: the task has overlay networks too, and
    /// a client's address may lie in one of their subnets.
    pub routes_by_source: bool,
    /// The task's UDP ports that are published, each with its published port, and its address if it
    /// has one. Datagrams to outside networks leave from there. For a forwarder, its target ports.
    pub published: Vec<(u16, u16, Option<IpAddr>)>,
}

/// What a forwarder does with its flows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardTo {
    /// Where they go.
    pub server: Server,
    /// Whether each TCP connection begins with a PROXY header.
    pub sends_proxy_header: bool,
    /// Whether each flow has an [account](crate::meter::Account).
    pub has_access_log: bool,
}

/// A task's interface, as it is in the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskPort {
    /// Interface index of the host's side.
    pub ifindex: u32,
    /// MAC of the host's side.
    pub host_mac: Mac,
}

/// The interfaces that a task loses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detachment {
    /// Id of the task.
    pub task_id: String,
    /// The numbers of the interfaces that stay.
    pub kept: Vec<u8>,
}

impl Detachment {
    /// The task loses all of its interfaces.
    #[must_use]
    pub fn whole(task_id: &str) -> Self {
        Self { task_id: task_id.to_owned(), kept: Vec::new() }
    }
}

/// What tracing reports.
#[derive(Clone, Copy, Debug)]
pub enum Told<'a> {
    /// One run of a program.
    Event(&'a Event),
    /// Number of events that were lost, because they were not read fast enough.
    Lost(u64),
}

/// Gets the events. Must not block.
pub type Teller = Arc<dyn Fn(Told<'_>) + Send + Sync>;

/// Gives the round of the latest response to a [`probe`] of the node with this number; 0 for none.
/// One system call, from any thread.
pub type ProbeResponses = Arc<dyn Fn(u16) -> u64 + Send + Sync>;

/// Tells the kernel that the daemon runs now, and what it knows; see [`staleness`]. From any
/// thread.
pub type Watchdog = Arc<dyn Fn(Digests) + Send + Sync>;

/// What nodes compare to find out that one is stale. 0 stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digests {
    /// See [`State::routes_digest`](crate::State::routes_digest). It needs a manager.
    pub routes: u32,
    /// See [`State::checks_digest`](crate::State::checks_digest).
    pub checks: u32,
}

/// Whether an IPsec policy of the host covers the data path to the node at this address.
pub type IpsecPeers = Arc<dyn Fn(IpAddr) -> bool + Send + Sync>;

/// Gives the current status of the tunnel bypass, from any thread.
pub type BypassReader = Arc<dyn Fn() -> BypassStatus + Send + Sync>;

/// The translation that a task needs, because a server of it does not listen on all addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Translation {
    /// IPv6 clients reach the servers that listen only on IPv4.
    Nat64 {
        /// The task's overlay address, if a server listens only there.
        hostname: Option<Ipv4Addr>,
    },
    /// Clients reach the servers on the task's hostname, and IPv4 clients those on IPv6.
    Redirect {
        /// The task's address on the ingress network.
        own: Ipv4Addr,
        /// Its IPv6 address there, if a server listens only on IPv6.
        ipv6: Option<Ipv6Addr>,
        /// Its overlay address of each family, if a server listens only there.
        hostname: (Option<Ipv4Addr>, Option<Ipv6Addr>),
    },
}

/// Attaches a translation inside a task, in the place of an earlier one of its kind. It takes the
/// task's network namespace and the number of its ingress interface, and blocks for milliseconds.
pub type Steer =
    Arc<dyn Fn(BorrowedFd<'_>, u8, Translation) -> Result<(), DriverError> + Send + Sync>;

/// Lets a task accept SYN cookies, or with `false` ends that. It takes the same as [`Steer`].
pub type AcceptCookies =
    Arc<dyn Fn(BorrowedFd<'_>, u8, bool) -> Result<(), DriverError> + Send + Sync>;

/// The parts of a data plane that other threads use. Each is `None` if the data plane lacks it.
#[derive(Clone, Default)]
pub struct DataplaneHandles {
    /// Reads the responses to reachability probes.
    pub probe_responses: Option<ProbeResponses>,
    /// Keeps the kernel from treating its routes as stale.
    pub watchdog: Option<Watchdog>,
    /// Looks up the host's IPsec policies.
    pub ipsec_peers: Option<IpsecPeers>,
    /// Reads the traffic counters and the flow table.
    pub meter: Option<Arc<dyn Meter>>,
    /// Controls the WireGuard devices.
    pub wireguard: Option<Arc<dyn Wireguard>>,
    /// Reads the state of the tunnel bypass.
    pub bypass: Option<BypassReader>,
    /// Leads published ports to a server that does not listen on all addresses.
    pub steer: Option<Steer>,
    /// Prepares a task for a SYN flood.
    pub accept_cookies: Option<AcceptCookies>,
}

/// Why a driver failed. The message names the map, interface or link, and all causes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DriverError(pub String);

/// Work of a driver that does not borrow it, so that plans can be applied meanwhile.
pub type Pending<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Programs one node's kernel.
///
/// All calls are idempotent. The caller reports errors and tries again with the next plan.
///
/// The caller must not let a [`detach`](Self::detach) overlap with another `detach`, an
/// [`attach`](Self::attach) or a [`forward`](Self::forward), nor two links of one task or of one
/// address with each other.
#[async_trait]
pub trait DataplaneDriver: Send + 'static {
    /// Makes the kernel equal to `plan`, in the order of [`diff`](crate::diff::diff), and starting
    /// from what the kernel really holds. Returns the number of writes.
    async fn apply(&mut self, plan: &Plan) -> Result<usize, DriverError>;

    /// Makes the kernel hold these access lists. An interface that is attached later has its lists
    /// before its first packet, even if this call has failed.
    ///
    /// # Errors
    /// A table could not be written.
    fn guard(&mut self, guards: &Guards) -> Result<(), DriverError> {
        let _ = guards;
        Ok(())
    }

    /// Takes the counts of calls since the last time.
    ///
    /// # Errors
    /// A table could not be read.
    fn take_calls(&mut self) -> Result<Vec<(CallKey, u64)>, DriverError> {
        Ok(Vec::new())
    }

    /// Returns what the kernel really holds, from this process or an earlier one. The first plan
    /// continues from there.
    ///
    /// # Errors
    /// A table could not be read.
    fn held(&self) -> Result<Plan, DriverError> {
        Ok(Plan::default())
    }

    /// Compares the kernel's tables, and the host's interfaces and addresses, with the last plan,
    /// and repairs differences. Returns the number of writes. To be called about every half minute.
    /// It first waits for pending attachments and detachments.
    async fn resync(&mut self) -> Result<usize, DriverError> {
        Ok(0)
    }

    /// Creates one of a task's interfaces in `netns`: veth, address, route, neighbour entry of the
    /// gateway, MTU, and our program on the host's side. Also enables loopback. On an overlay
    /// network, port 53 of [`NAME_SERVER`] then leads to [`NAME_SERVER_PORT`] in this namespace.
    /// An interface that is already as `link` describes it is left alone.
    fn attach(
        &mut self,
        link: &TaskLink,
        netns: BorrowedFd<'_>,
    ) -> Pending<Result<TaskPort, DriverError>>;

    /// Gives a forwarder one of its networks: what is delivered to it goes to its server.
    ///
    /// # Errors
    /// A table could not be written.
    fn forward(&mut self, link: &TaskLink, to: ForwardTo) -> Result<(), DriverError> {
        let _ = (link, to);
        Ok(())
    }

    /// Forgets a forwarder's UDP sessions, so that their next datagrams are balanced again.
    ///
    /// # Errors
    /// The flow table cannot be read.
    fn end_sessions(&mut self, task_id: &str) -> Result<(), DriverError> {
        let _ = task_id;
        Ok(())
    }

    /// The host has begun to shut down. Its processes keep the ports that they close from now on.
    fn host_shuts_down(&mut self) {}

    /// Removes the interfaces of tasks, even if their namespaces are gone, and forwarders. One call
    /// for many tasks costs less than one for each.
    fn detach(&mut self, tasks: Vec<Detachment>) -> Pending<Result<(), DriverError>>;

    /// The data plane's counters by reason, as (packets, bytes).
    ///
    /// # Errors
    /// A counter could not be read.
    fn counters(&self) -> Result<BTreeMap<String, (u64, u64)>, DriverError>;

    /// Returns the parts that other threads use.
    fn handles(&self) -> DataplaneHandles {
        DataplaneHandles::default()
    }

    /// Whether its replies depend on [`probed`](Self::probed).
    fn wants_probe(&self) -> bool {
        false
    }

    /// Says whether the network carries this node's packets that have another node's address as
    /// their source, as replies have that go straight to their clients.
    async fn probed(&mut self, carries_foreign: bool) -> Result<(), DriverError> {
        let _ = carries_foreign;
        Ok(())
    }

    /// The slow first step of a [`trace`](Self::trace). The caller can apply plans until the future
    /// is ready. The next call of `trace` uses the result and reports its errors or, without a
    /// filter, discards it.
    fn prepare_trace(&mut self) -> Pending<()> {
        Box::pin(async {})
    }

    /// Reports each packet that matches the filter. `None` ends tracing. Forwarding continues
    /// meanwhile. If the process crashes, the next one ends tracing.
    ///
    /// * `teller` - gets the events until tracing ends.
    async fn trace(&mut self, filter: Option<Filter>, teller: &Teller) -> Result<(), DriverError> {
        let _ = (filter, teller);
        Ok(())
    }

    /// Attaches XDP to the NICs that would get it at the next boot. Their links go down meanwhile.
    async fn start_xdp(&mut self) -> Result<(), DriverError> {
        Ok(())
    }

    /// Returns the driver's share of the node's report: its status, troubles and warnings, the
    /// floating IPs, the NICs and the release of Linux.
    fn report(&self) -> KernelReport {
        KernelReport::default()
    }
}
