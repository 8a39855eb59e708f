//! The datapath: what to do with one packet, and the bytes that kernel and user share.
//!
//! The same code runs in the kernel (bound to hooks and maps by `ebpf/programs`), in the test bed
//! and in `cargo test`: a packet is whatever implements [`Packet`], tables are whatever
//! implements [`Tables`].
//!
//! Each directory imports only those above it:
//!
//! | Directory | Content |
//! | --- | --- |
//! | [`abi`] | map keys and values |
//! | [`wire`] | packet formats |
//! | [`lb`] | filters and backend selection |
//! | [`conntrack`] | flows to local tasks |
//! | [`policy`] | who may call a task, and what it may call |
//! | [`nat`] | DNAT and SNAT |
//! | [`bypass`] | plain TCP between nodes, for bulk flows |
//! | [`tunnel`] | VXLAN between nodes |
//! | [`search`] | the search for a flow that is not at the ring's task |
//! | [`external`] | full NAT to servers outside the cluster |
//! | [`steering`] | NAT inside a task, towards where its server listens |
//! | [`respond`] | packets that the node writes itself |
//! | [`cookie`] | SYN cookies |
//! | [`splice`] | connections to servers that have a PROXY header or a cookie |
//! | [`ipsec`] | the guard that keeps what IPsec must protect from leaving in the clear |
//! | [`runs`] | XDP's cache of its decisions on large segments |
//! | [`hooks`] | attached programs: start reading at `hooks/fast_path.rs` |
//! | [`stages`] | tail-called programs, for all other packets |
//!
//! All decide by [`wire::ip::Family`], so IPv4 and IPv6 share every line that is not about their
//! headers.
//!
//! No state and no clock but the tables', no randomness, no loop of more than a few steps. The time
//! to live stays as it is on the whole way: the mesh stands in for the ingress node's own delivery,
//! where no hop is counted, and nothing can circle, because a packet out of a tunnel is put into
//! one again only in a search, which visits each node once. Only a forwarder counts as a hop.
#![no_std]

pub mod abi;
pub mod bypass;
pub mod conntrack;
pub mod cookie;
pub mod external;
pub mod handover;
pub mod hash;
pub mod hooks;
pub mod ipsec;
pub mod lb;
pub mod nat;
pub mod node;
pub mod policy;
mod reason;
pub mod respond;
pub mod runs;
pub mod search;
mod siphash;
mod skb;
pub mod splice;
pub mod stages;
pub mod steering;
mod tables;
pub mod trace;
pub mod tunnel;
#[cfg(feature = "user")]
mod user;
mod verdict;
pub mod wire;
pub mod word;

pub use conntrack::{alternate_port::find_client_port, client_port::ClientPort, state::expecting};
pub use hooks::{
    cookie_xdp::cookie_xdp,
    decrypted_tc::decrypted_tc,
    external_xdp::{from_server_xdp, to_server_xdp},
    host_tc::host_tc,
    ingress_tc::ingress_tc,
    ingress_xdp::{general_xdp, ingress_xdp},
    l3_tc::l3_tc,
    mesh_tc::mesh_tc,
    names_tc::names_tc,
    overlay_tc::overlay_tc,
    task_tc::task_tc,
};
pub use nat::{
    SnatEvent,
    snat_port::{PortProbe, SpareProbe, allocate_port, better_port, find_port, holds_port},
};
pub use reason::Reason;
pub use skb::{NO_ROUTE, Rewritable, Skb, SocketState};
pub use tables::Tables;
pub use verdict::{Action, Verdict};
pub use wire::{
    bytes::MacWords,
    inner_source::InnerSource,
    ip::Side,
    packet::{Frame, Packet, RouteQuery, Tunnel},
};
