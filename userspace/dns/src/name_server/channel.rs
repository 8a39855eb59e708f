//! What a daemon tells the name server that it has started. Both are the same program, so this
//! format may change with any release.

use std::io::{self, IoSlice, Read as _};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd, RawFd};

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use prost::Message as _;
use shoal_api::AssignmentChange;
use shoal_shim::read_with_descriptors;
use tokio::io::{AsyncWriteExt as _, Interest};
use tokio::net::UnixStream;
use tokio::net::unix::WriteHalf;

/// One message. It follows its length, and descriptors come with that.
#[derive(prost::Message)]
pub(super) struct Update {
    /// These take effect together.
    #[prost(message, repeated, tag = "1")]
    pub(super) names: Vec<AssignmentChange>,
    /// With descriptors a new task, else the new networks of a known one.
    #[prost(message, optional, tag = "2")]
    pub(super) task: Option<Scope>,
}

/// What a task's answers depend on.
#[derive(Clone, prost::Message)]
pub(super) struct Scope {
    /// Not the task's id: a task whose loop has failed is served anew.
    #[prost(uint64, tag = "1")]
    pub(super) key: u64,
    /// VNIs.
    #[prost(uint32, repeated, tag = "2")]
    pub(super) networks: Vec<u32>,
    #[prost(string, tag = "3")]
    pub(super) stack: String,
    /// Those of `--dns`.
    #[prost(string, repeated, tag = "4")]
    pub(super) servers: Vec<String>,
    /// Whether a pidfd of the task's first process follows the sockets.
    #[prost(bool, tag = "5")]
    pub(super) has_process: bool,
    /// Whether it has a default route from its engine.
    #[prost(bool, tag = "6")]
    pub(super) is_routed: bool,
    /// The domains of `--dns-search`.
    #[prost(string, repeated, tag = "7")]
    pub(super) search: Vec<String>,
    /// How many of the last descriptors are the sockets for the `servers`, two for each.
    #[prost(uint32, tag = "8")]
    pub(super) upstream_sockets: u32,
}

pub(super) async fn send(
    stream: &mut WriteHalf<'_>,
    update: &Update,
    descriptors: &[RawFd],
) -> io::Result<()> {
    let bytes = update.encode_to_vec();
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    send_descriptors(stream.as_ref(), &length.to_le_bytes(), descriptors).await?;
    stream.write_all(&bytes).await
}

/// Blocks until the next message.
///
/// # Errors
/// [`io::ErrorKind::UnexpectedEof`] when the daemon has closed its end, or
/// [`io::ErrorKind::ConnectionReset`] if it had not read all heartbeats by then.
pub(super) fn receive(
    mut stream: &std::os::unix::net::UnixStream,
) -> io::Result<(Update, Vec<OwnedFd>)> {
    let mut length = [0; 4];
    let (read, descriptors) = read_with_descriptors(stream.as_fd(), &mut length)?;
    stream.read_exact(&mut length[read..])?;
    let mut bytes = vec![0; u32::from_le_bytes(length) as usize];
    stream.read_exact(&mut bytes)?;
    Ok((Update::decode(bytes.as_slice())?, descriptors))
}

/// * `bytes` - so few that the kernel takes all or none.
pub(super) async fn send_descriptors(
    stream: &UnixStream,
    bytes: &[u8],
    descriptors: &[RawFd],
) -> io::Result<()> {
    let send = || {
        let (bytes, rights) = ([IoSlice::new(bytes)], [ControlMessage::ScmRights(descriptors)]);
        Ok(sendmsg::<()>(stream.as_raw_fd(), &bytes, &rights, MsgFlags::MSG_NOSIGNAL, None)?)
    };
    stream.async_io(Interest::WRITABLE, send).await.map(drop)
}
