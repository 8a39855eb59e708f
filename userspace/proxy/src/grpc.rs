//! The gRPC methods that a manager may call on another node.
//!
//! A tunnel begins with HTTP/1, for the Engine API. A request for [`UPGRADE_PATH`] switches it to
//! HTTP/2. Nodes of release 0.3.0 refuse that request, and use [`frames`](crate::frames) instead.

/// The path of the request that switches a tunnel to gRPC. Docker's engines use the same.
pub const UPGRADE_PATH: &str = "/grpc";
/// The value of that request's `Upgrade` header.
pub const PROTOCOL: &str = "h2c";
/// The size limit of one message from a node.
pub const MESSAGE_BYTES_MAX: u32 = 1 << 20;

/// The allow list: each method's path, and which of its directions is a stream.
pub const METHODS: [(&str, Streaming); 9] = [
    ("/shoal.v1.Local/Flows", Streaming::Responses),
    ("/shoal.v1.Runtime/CheckTasks", Streaming::Neither),
    ("/shoal.v1.Runtime/ExportVolume", Streaming::Responses),
    ("/shoal.v1.Runtime/ImportVolume", Streaming::Requests),
    ("/shoal.v1.Runtime/ListSockets", Streaming::Neither),
    ("/shoal.v1.Runtime/ListVolumes", Streaming::Neither),
    ("/shoal.v1.Runtime/ReceiveVolume", Streaming::Both),
    ("/shoal.v1.Runtime/RemoveVolume", Streaming::Neither),
    ("/shoal.v1.Runtime/SendVolume", Streaming::Both),
];

/// Which direction of a method has several messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Streaming {
    /// The method is unary.
    Neither,
    /// The caller sends a stream.
    Requests,
    /// The node responds with a stream.
    Responses,
    /// Both send a stream. Release 0.3.0 has no such method.
    Both,
}

/// Looks a path up in the allow list.
#[must_use]
pub fn allowed(path: &str) -> Option<Streaming> {
    METHODS.iter().find(|(allowed, _)| *allowed == path).map(|(_, streaming)| *streaming)
}
