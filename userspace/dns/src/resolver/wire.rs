//! Between bytes and the request handler: what `hickory-server` does only in its own listeners.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use async_trait::async_trait;
use hickory_proto::op::Metadata;
use hickory_proto::op::{Edns, Header, HeaderCounts, Message, ResponseCode};
use hickory_proto::rr::Record;
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder, BinEncoder};
use hickory_server::net::NetError;
use hickory_server::net::xfer::Protocol;
use hickory_server::server::{Request, ResponseHandler, ResponseInfo};
use hickory_server::zone_handler::{MessageResponse, MessageResponseBuilder};
use parking_lot::Mutex;
use shoal_routing::NAME_SERVER;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// Where a task finds it.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::from_octets(NAME_SERVER);
/// The longest query, in bytes. The longest name with EDNS options and a signature needs less.
pub(super) const QUERY_MAX: usize = 1_232;
/// The most records of a query beside its question. Clients send at most EDNS, a signature, and an
/// SOA record for a zone transfer.
pub(super) const QUERY_RECORDS_MAX: usize = 4;
/// The most that one datagram carries by IPv4, in bytes.
pub(super) const DATAGRAM_MAX: u16 = 65_507;
/// Bytes of a query after its labels: the root, the type and the class.
const QUERY_TAIL: usize = 5;

/// Keeps a response as bytes. What does not fit is left out, and the response says so.
///
/// hickory's own handle needs a channel, and would exceed a datagram if a client offers 64 KiB.
#[derive(Clone)]
pub(super) struct Encoded {
    size_max: u16,
    bytes: Arc<Mutex<Option<Vec<u8>>>>,
}

/// `None` for what cannot be read, or exceeds a limit.
pub(super) fn decode(asked: &[u8], by: Protocol) -> Option<Request> {
    // Before parsing: each record of a few bytes can name a long chain of compression pointers, and
    // the time and memory for it are charged to no task.
    let counts = Header::read(&mut BinDecoder::new(asked)).ok()?.counts;
    let records = [counts.answers, counts.authorities, counts.additionals].map(usize::from);
    let records: usize = records.iter().sum();
    if asked.len() > QUERY_MAX || counts.queries != 1 || records > QUERY_RECORDS_MAX {
        return None;
    }
    // The socket tells which task asks, so the source is of no use.
    let request = Request::from_bytes(asked.to_vec(), (ADDRESS, 0).into(), by)
        .inspect_err(|error| tracing::debug!(%error, "cannot parse a task's DNS query"))
        .ok()?;
    // The response repeats the query's bytes. A pointer in them can only lead into the header,
    // which the response changes.
    let labels = request.queries.queries().first()?.original().name().iter();
    let length = labels.map(|label| 1 + label.len()).sum::<usize>() + QUERY_TAIL;
    (request.queries.as_bytes().len() == length).then_some(request)
}

/// Responds with the header and the records of `answer`, the request's query, and EDNS if the
/// request has it.
pub(super) async fn send(
    request: &Request,
    answer: &Message,
    mut to: impl ResponseHandler,
) -> ResponseInfo {
    let edns = request.edns.as_ref().map(|asked| {
        let mut edns = Edns::new();
        edns.set_max_payload(request.max_payload()).set_dnssec_ok(asked.flags().dnssec_ok);
        edns
    });
    let response = MessageResponseBuilder::new(&request.queries, edns.as_ref()).build(
        answer.metadata,
        &answer.answers,
        &answer.authorities,
        [],
        &answer.additionals,
    );
    to.send_response(response).await.unwrap_or_else(|error| {
        tracing::debug!(%error, "cannot encode a DNS response");
        let mut metadata = answer.metadata;
        metadata.response_code = ResponseCode::ServFail;
        Header { metadata, counts: HeaderCounts::default() }.into()
    })
}

impl Encoded {
    pub(super) fn new(size_max: u16) -> Self {
        Self { size_max, bytes: Arc::default() }
    }

    /// `None` if no response could be encoded.
    pub(super) fn take(&self) -> Option<Vec<u8>> {
        self.bytes.lock().take()
    }
}

#[async_trait]
impl ResponseHandler for Encoded {
    async fn send_response<'a>(
        &mut self,
        response: MessageResponse<
            '_,
            'a,
            impl Iterator<Item = &'a Record> + Send + 'a,
            impl Iterator<Item = &'a Record> + Send + 'a,
            impl Iterator<Item = &'a Record> + Send + 'a,
            impl Iterator<Item = &'a Record> + Send + 'a,
        >,
    ) -> Result<ResponseInfo, NetError> {
        let mut bytes = Vec::new();
        let mut encoder = BinEncoder::new(&mut bytes);
        encoder.set_max_size(self.size_max);
        let info = response.destructive_emit(&mut encoder)?;
        *self.bytes.lock() = Some(bytes);
        Ok(info)
    }
}

/// An answer that says nothing yet.
pub(super) fn answer_to(question: &Metadata) -> Message {
    let mut answer = Message::response(question.id, question.op_code);
    answer.metadata = Metadata::response_from_request(question);
    answer.metadata.recursion_available = true;
    answer
}

/// Reads a message behind its length, and discards all but its first `kept_max` bytes.
pub(super) async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    kept_max: usize,
) -> io::Result<Vec<u8>> {
    let length = usize::from(stream.read_u16().await?);
    let mut message = vec![0; length.min(kept_max)];
    stream.read_exact(&mut message).await?;
    if length > kept_max {
        let mut rest = stream.take((length - kept_max) as u64);
        tokio::io::copy(&mut rest, &mut tokio::io::sink()).await?;
    }
    Ok(message)
}

/// Writes a message behind its length.
pub(super) async fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &[u8],
) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}
