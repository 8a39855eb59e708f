//! Sends one query to one upstream server, and waits for its response.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, Query};
use hickory_server::net::xfer::Protocol;
use hickory_server::server::Request;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::wire;

/// The UDP payload that is offered to servers. It needs no fragments on any usual path.
const EDNS_PAYLOAD: u16 = 1_232;
/// A datagram is sent again after this time, because the client's own retries wait for it too.
const RESEND_INTERVAL: Duration = Duration::from_millis(900);
/// This allows for one lost SYN.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Everything of a client's query that its response depends on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Question {
    pub(super) query: Query,
    pub(super) recursion_desired: bool,
    checking_disabled: bool,
    authentic_data: bool,
    /// `None` if the client does not use EDNS.
    dnssec_ok: Option<bool>,
    /// A client whose response was truncated asks again over TCP.
    pub(super) by_tcp: bool,
}

impl Question {
    pub(super) fn new(request: &Request, query: Query) -> Self {
        Self {
            query,
            recursion_desired: request.metadata.recursion_desired,
            checking_disabled: request.metadata.checking_disabled,
            authentic_data: request.metadata.authentic_data,
            dnssec_ok: request.edns.as_ref().map(|edns| edns.flags().dnssec_ok),
            by_tcp: request.protocol() != Protocol::Udp,
        }
    }

    /// The message has a random id of its own, so a task cannot forge the response that others get.
    pub(super) fn message(&self) -> Message {
        let mut message = Message::query();
        message.metadata.recursion_desired = self.recursion_desired;
        message.metadata.checking_disabled = self.checking_disabled;
        message.metadata.authentic_data = self.authentic_data;
        // A client that has come over TCP gets the whole response even if it travels over UDP here.
        if self.by_tcp || self.dnssec_ok.is_some() {
            let payload = if self.by_tcp { wire::DATAGRAM_MAX } else { EDNS_PAYLOAD };
            let edns = message.edns.insert(Edns::new());
            edns.set_max_payload(payload).set_dnssec_ok(self.dnssec_ok == Some(true));
        }
        message.add_query(self.query.clone());
        message
    }
}

/// Asks from the host's network namespace, by the client's protocol and from a new port.
pub(super) async fn from_host(server: SocketAddr, question: &Question) -> io::Result<Message> {
    let query = question.message();
    // A server that cannot be reached over TCP may still send a long response over UDP.
    if question.by_tcp
        && let Ok(Ok(mut stream)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(server)).await
    {
        return over_tcp(&mut stream, &query).await;
    }
    let socket = UdpSocket::bind(any_address(server)).await?;
    socket.connect(server).await?;
    let response = async {
        loop {
            // Anything else is a forgery, and the response may still be on its way.
            match read_response(&query, &receive(&socket).await?) {
                Err(error) => tracing::debug!(%server, %error, "ignoring an invalid DNS response"),
                response => return response,
            }
        }
    };
    send_until(&socket, &query, response).await
}

pub(super) async fn over_tcp(stream: &mut TcpStream, query: &Message) -> io::Result<Message> {
    wire::write(stream, &query.to_vec().map_err(io::Error::other)?).await?;
    read_response(query, &wire::read(stream, usize::MAX).await?)
}

/// Returns the address that a socket for this server is bound to.
pub(super) fn any_address(server: SocketAddr) -> SocketAddr {
    match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    }
}

pub(super) async fn send_until(
    socket: &UdpSocket,
    query: &Message,
    response: impl Future<Output = io::Result<Message>>,
) -> io::Result<Message> {
    let (query, mut response) = (query.to_vec().map_err(io::Error::other)?, pin!(response));
    loop {
        socket.send(&query).await?;
        if let Ok(response) = timeout(RESEND_INTERVAL, &mut response).await {
            return response;
        }
    }
}

/// Receives a datagram of any size, because some routers ignore the size that a query offers.
pub(super) async fn receive(socket: &UdpSocket) -> io::Result<Vec<u8>> {
    // A query that only waits holds no buffer.
    socket.peek_from(&mut [0]).await?;
    let mut datagram = Vec::with_capacity(u16::MAX.into());
    socket.recv_buf(&mut datagram).await?;
    Ok(datagram)
}

/// Parses a response if it has the query's id and question (RFC 5452, section 9.1).
pub(super) fn read_response(query: &Message, response: &[u8]) -> io::Result<Message> {
    let response = Message::from_vec(response).map_err(io::Error::other)?;
    // A server that cannot read a question may leave it out.
    let is_asked = response.queries.is_empty() || response.queries == query.queries;
    if response.metadata.id != query.metadata.id
        || response.metadata.message_type != MessageType::Response
        || !is_asked
    {
        return Err(io::Error::other("the DNS response does not match the query"));
    }
    Ok(response)
}
