//! The flow search finds a flow's task when the task that the ring selects does not have the flow.
//!
//! The ingress node runs it; on an overlay network, that is the client's node. The packet itself
//! carries the [`Message`](crate::abi::Message)s, so a search has no other state.
//!
//! | Step | Node | File |
//! | --- | --- | --- |
//! | 1. The selected task lacks the flow, so the packet returns as a `Miss`. | backend | `miss` |
//! | 2. It goes as a `Query` to each node of the service in turn. | ingress | `ingress` |
//! | 3. Each node returns it as `Absent` or `Found`. | backend | [`backend`] |
//! | 4. The flow gets a pin, and the packet goes to its task. | ingress | `ingress`, [`pins`] |
//!
//! A connection thus depends only on the link from its ingress node to its task, and one node's
//! tables decide where a search ends. If no task has the flow, the selected one gets the packet.
//! That task would reset a connection, so a segment is dropped if a suspected node was left out.
//!
//! `message` has the wire format, and `relay` sends the packet from node to node. [`budget`] limits
//! the rate of searches, and [`unanswered`] leaves out nodes that ignore queries.

pub mod backend;
pub mod budget;
pub(crate) mod ingress;
mod message;
pub(crate) mod miss;
pub mod pins;
mod relay;
mod tables;
pub mod unanswered;

pub use tables::{SearchTables, Sought};
