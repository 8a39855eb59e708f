//! Forwards a task's query to other name servers, from the host's network namespace.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{LowerQuery, Message, MessageType, ResponseCode};
use hickory_server::net::xfer::Protocol;
use hickory_server::server::Request;
use tokio::net;
use tokio::time::timeout;

use super::wire;
use crate::host_dns::HostDns;

/// Servers that a question goes to, one after the other.
const SERVERS_MAX: usize = 3;
/// How long each of them has for its answer.
const SERVER_TIMEOUT: Duration = Duration::from_secs(4);

/// The first useful answer, else the last one.
///
/// * `servers` - the host's are asked if there are none.
pub(super) async fn ask_each(servers: &[SocketAddr], request: &Request) -> Option<Message> {
    let servers = if servers.is_empty() { HostDns::read().servers } else { servers.to_vec() };
    let mut last = None;
    for server in servers.into_iter().take(SERVERS_MAX) {
        match timeout(SERVER_TIMEOUT, ask(server, request)).await {
            Ok(Ok(reply)) => {
                let code = reply.metadata.response_code;
                let useful = !matches!(code, ResponseCode::ServFail | ResponseCode::Refused);
                last = Some(reply);
                if useful {
                    break;
                }
            }
            Ok(Err(error)) => tracing::debug!(%server, %error, "upstream DNS query failed"),
            Err(_) => tracing::debug!(%server, "an upstream DNS server does not respond"),
        }
    }
    last
}

/// Passes the question on as it is, and by the protocol that it came by: a client whose answer was
/// too long for UDP asks again over TCP.
pub(super) async fn ask(server: SocketAddr, request: &Request) -> io::Result<Message> {
    if request.protocol() != Protocol::Udp {
        let mut stream = net::TcpStream::connect(server).await?;
        wire::write(&mut stream, request.as_slice()).await?;
        return read_reply(request, &wire::read(&mut stream, usize::MAX).await?);
    }
    let any = match server {
        SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
    };
    let socket = net::UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(request.as_slice()).await?;
    let mut reply = vec![0; request.max_payload().into()];
    loop {
        let length = socket.recv(&mut reply).await?;
        // Whatever else comes here is somebody's guess: the answer may still be on its way.
        match read_reply(request, &reply[..length]) {
            Err(error) => tracing::debug!(%server, %error, "ignoring an invalid DNS response"),
            answer => return answer,
        }
    }
}

/// Reads what answers this very question, by its number and its words (RFC 5452, section 9.1).
pub(super) fn read_reply(request: &Request, reply: &[u8]) -> io::Result<Message> {
    let reply = Message::from_vec(reply).map_err(io::Error::other)?;
    let asked = request.queries.queries().iter().map(LowerQuery::original);
    // A server that cannot read a question may leave it out.
    let is_asked = reply.queries.is_empty() || reply.queries.iter().eq(asked);
    if reply.metadata.id != request.metadata.id
        || reply.metadata.message_type != MessageType::Response
        || !is_asked
    {
        return Err(io::Error::other("the DNS response does not match the query"));
    }
    Ok(reply)
}
