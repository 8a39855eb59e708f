//! SYN cookies: while a service is flooded, ingress nodes answer its SYNs themselves.
//!
//! 1. A SYN whose ring slot has [`COOKIES`](crate::abi::Slot::COOKIES) gets a SYN-ACK whose
//!    sequence number is a cookie (`hooks/cookie_xdp.rs`, [`challenge`](crate::stages::challenge)).
//! 2. The client's ACK is forwarded as any segment is. It has no flow at the backend node, so that
//!    node checks its cookie, and opens one ([`admit`](crate::stages::admit)).
//! 3. A task's kernel creates the connection from that ACK ([`accept`]). A forwarder instead opens
//!    a second connection to its server, and [splices](crate::splice) the two.

pub mod accept;
mod format;
mod tables;

pub use format::{SCALE, cookie_of};
pub(crate) use format::{SynAck, lag_if_valid, offer_in};
pub use tables::CookieTables;
pub(crate) use tables::read_options;
