//! Connections between nodes: TLS 1.3 with certificates of the cluster on both sides.
//!
//! The one place that knows rustls. A node's [`Credentials`] serve both directions and can be
//! replaced while connections are open: those go on, every new handshake uses the new ones.
//! [`connect`] reaches managers only, whatever answers at the address; [`connect_with_token`] is
//! for a node that has no certificate yet. [`serve`] answers at a port; [`accept`] lets in members
//! there and, for a short time, strangers, and says of each call who makes it ([`Peer`]) and
//! whether its certificate still holds. What a peer may do is decided by the services.
//! [`Handshakes`] alone serves a port that has other certificates.
//!
//! A manager that a forced recovery has superseded is cut off here, in both directions
//! ([`Credentials::superseded_by`]).
//!
//! There is no session resumption: each connection presents its certificate anew. Nothing here
//! keeps a certificate on disk, asks for a new one, or knows who was removed from the cluster.

mod accept;
mod credentials;
mod dial;
mod epochs;
mod error;
mod handshake_limit;
mod handshakes;
mod serve;
mod stream;
mod verify;
mod worker_connections;

pub use accept::{Accepting, Incoming, Peer, Stale, accept};
pub use credentials::Credentials;
pub use dial::{Dial, connect, connect_with_token, https_config, lazy};
pub use error::{DialError, Refusal, dial_error};
pub use handshakes::{Handshake, HandshakeError, Handshakes};
pub use serve::serve;
pub use stream::Stream;
pub use verify::{CredentialsError, PROVIDER};
