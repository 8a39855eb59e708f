//! Connections whose two halves, the client's and the server's, count their bytes differently.
//!
//! That is so if the server gets a PROXY header, or the client has got a [cookie](crate::cookie).
//!
//! * The server gets a SYN whose number is lower by the header's length, so the client's bytes keep
//!   their numbers. The client's first ACK becomes the header. If that is lost, the server's next
//!   segment shows it, even if it is a reset, and is answered with the header.
//! * The server's numbers are shifted, and with them the client's acknowledgements and SACK blocks.
//!   The client never learns the real ones, which may be a SYN cookie of the server's own: with
//!   that, it could open a connection whose header it writes itself.
//! * After a cookie, the client's ACK becomes the SYN, and the client waits at a zero window until
//!   the server has answered. The server's timestamps and windows are then converted, too.
//!
//! Both directions are changed while they have the addresses of the client and the forwarder.

mod edit;
mod header;
mod numbers;
pub(crate) mod request;
pub(crate) mod response;
mod tables;

pub(crate) use request::begin_by_cookie;
pub use tables::SpliceTables;
