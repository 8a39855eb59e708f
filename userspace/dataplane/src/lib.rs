//! Makes one node's kernel equal to a plan.
//!
//! [`Dataplane::load`] puts programs and maps into the kernel, pins them and attaches the programs;
//! [`shoal_routing::DataplaneDriver`] writes plans and connects tasks; a task in the background
//! keeps next hops fresh and follows the host's interfaces. What is pinned forwards on without this
//! process, and the next one takes it over: only [`unload`] ends forwarding.
//!
//! Which backends and ports there are is decided above, what happens to a packet below.

mod attach;
mod attachments;
mod bpf;
mod bpf_maps;
mod bypass;
mod driver;
mod endpoints;
mod error;
mod floating;
mod floods;
mod forwarder_endpoints;
mod host;
pub mod inspect;
mod load;
mod options;
mod policies;
mod takeover;
mod trace;
pub mod trace_event;
mod unload;
mod wireguard;

pub use attach::xdp::boot::attach_at_boot;
pub use bpf::preload::Preload;
pub use bpf_maps::flow_table::FlowTable;
pub use driver::WHOLE_EVERY;
pub use error::{Error, LoadError};
pub use host::net::is_floating;
pub use load::Dataplane;
pub use options::{Options, ReplyMode, TcMode, WireguardDriver, XdpMode};
pub use unload::unload;
