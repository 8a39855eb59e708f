//! The datapath: what to do with one packet, and the bytes that kernel and user share.
//!
//! The same code runs in the kernel (bound to hooks and maps by `ebpf/programs`), in the test bed
//! and in `cargo test`: a packet is whatever implements [`Packet`], tables are whatever
//! implements [`Tables`]. One file per hook holds that hook's decisions:
//!
//! 1. [`ingress_xdp`] at the uplink: a packet for a remote task leaves at once in VXLAN, and its
//!    reply to the client.
//! 2. [`ingress_tc`] at the uplink: local tasks, and what XDP left over.
//! 3. [`mesh_tc`] at the VXLAN device, and for what `ingress_tc` took out of the tunnel itself: to
//!    a local task, or a reply on its way out.
//! 4. [`task_tc`] at a task's veth: a reply gets the frontend's address and goes back.
//! 5. [`overlay_tc`] at a task's veth on an overlay network: to the network's other tasks.
//! 6. [`host_tc`] at the host's loopback: the host's own clients, and tasks that ask their host.
//! 7. [`names_tc`] at a task's own loopback: its questions for names, and their answers.
//! 8. [`l3_tc`] at an uplink without Ethernet headers, before `ingress_tc`.
//! 9. [`decrypted_tc`] at a WireGuard device, before `mesh_tc`.
//!
//! A hook hands rare packets over to a [stage](abi::Stage), which then decides and counts in its
//! place: [`answer_tc`] has what the node answers itself, [`begin_tc`] requests that need a search,
//! [`affinity_tc`] those that may be a previous owner's by session affinity, [`direct_tc`] new
//! flows to tasks' own addresses, [`egress_tc`] tasks' new flows to outside networks,
//! [`encrypt_tc`] what goes into WireGuard, and [`reject_tc`] packets whose sender must hear of
//! their loss.
//!
//! What they share: [`ingress`] chooses a backend, [`dnat`] takes a request to its task and
//! [`reply`] its answer back, [`connection`] counts how connections begin and end, [`snat`] is the
//! tasks' way to external networks, and [`tunnel`] the way between nodes.
//!
//! Each decides by [`ip::Family`], so IPv4 and IPv6 share every line that is not about their
//! headers.
//!
//! No state and no clock but the tables', no randomness, no loop of more than a few steps. The time
//! to live stays as it is on the whole way: the mesh stands in for the ingress node's own delivery,
//! where no hop is counted, and nothing can circle, because a packet out of a tunnel is put into
//! one again only on its way to a previous owner, which takes one off it each time.
#![no_std]

pub mod abi;
pub mod affinity;
mod affinity_tc;
mod answer_tc;
mod begin_tc;
mod bytes;
pub mod checksum;
mod client_port;
pub mod connection;
mod decrypted_tc;
mod delivery;
mod direct_tc;
mod dnat;
mod echo;
mod egress_tc;
mod encrypt_tc;
mod floating;
mod flow;
pub mod flow_table;
mod former_task;
pub mod hash;
mod headers;
mod health;
mod host_network;
mod host_tc;
mod icmp_error;
pub mod ingress;
mod ingress_tc;
mod ingress_xdp;
pub mod ip;
mod l3_tc;
mod mesh_tc;
mod names_tc;
mod nat;
pub mod next_hop;
mod overlay_tc;
mod owner_search;
pub mod packet;
mod port_search;
pub mod previous_owners;
pub mod probe;
pub mod protocol;
pub mod rate_limit;
mod reason;
mod refusal;
mod reject_tc;
mod reply;
mod reply_xdp;
mod request;
pub mod screening;
mod segment;
mod sender;
mod skb;
mod slow_path;
mod snat;
mod snat_port;
mod stage;
mod tables;
mod task_tc;
pub mod trace;
pub mod tunnel;
#[cfg(feature = "user")]
mod user;

pub use affinity_tc::affinity_tc;
pub use answer_tc::answer_tc;
pub use begin_tc::begin_tc;
pub use bytes::MacWords;
pub use client_port::ClientPort;
pub use decrypted_tc::decrypted_tc;
pub use direct_tc::direct_tc;
pub use egress_tc::egress_tc;
pub use encrypt_tc::encrypt_tc;
pub use flow::{Side, expecting};
pub use host_tc::host_tc;
pub use ingress_tc::ingress_tc;
pub use ingress_xdp::ingress_xdp;
pub use l3_tc::l3_tc;
pub use mesh_tc::mesh_tc;
pub use names_tc::names_tc;
pub use overlay_tc::overlay_tc;
pub use owner_search::find_owner;
pub use packet::{Action, Frame, Packet, RouteQuery, Tunnel, Verdict};
pub use port_search::find_client_port;
pub use previous_owners::PreviousOwners;
pub use reason::Reason;
pub use reject_tc::reject_tc;
pub use skb::{NO_ROUTE, Skb};
pub use snat_port::{PortProbe, SpareProbe, allocate_port, find_port, holds_port, rank_port};
pub use tables::{Candidates, SnatEvent, Tables};
pub use task_tc::task_tc;
