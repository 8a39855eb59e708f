//! The name server of one task: what it knows about the task, and how it takes a query.

use std::sync::Arc;

use hickory_proto::op::{Header, MessageType, OpCode, ResponseCode};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder};
use hickory_server::net::runtime::TokioTime;
use hickory_server::net::xfer::Protocol;
use hickory_server::server::RequestHandler as _;
use parking_lot::Mutex;
use shoal_routing::Names;
use tokio::sync::{Semaphore, watch};

use super::forward::Forwarder;
use super::wire::{DATAGRAM_MAX, Encoded, answer_to, decode};

/// What a task's name server goes by.
#[derive(Debug)]
pub(crate) struct Resolver {
    /// VNIs of the task's networks.
    pub(super) networks: Mutex<Arc<[u32]>>,
    /// The task's stack, or empty.
    pub(super) stack: String,
    pub(super) names: watch::Receiver<Names>,
    /// It resolves all other names.
    pub(super) forwarder: Forwarder,
    pub(super) waiting: Semaphore,
    /// The task has a default route from its engine, whatever its overlay networks allow.
    pub(crate) is_routed: bool,
}

impl Resolver {
    /// The answer to what a task sent, as bytes. There is none to an answer, which would only cause
    /// another one, nor to what is too short to say what it is.
    pub(crate) async fn respond(&self, asked: &[u8], by: Protocol) -> Option<Vec<u8>> {
        let Header { metadata, .. } = Header::read(&mut BinDecoder::new(asked)).ok()?;
        if metadata.message_type == MessageType::Response {
            return None;
        }
        let refuse = |code| {
            let mut answer = answer_to(&metadata);
            answer.metadata.response_code = code;
            answer.to_vec().ok()
        };
        let Some(request) = decode(asked, by) else {
            let is_query = metadata.op_code == OpCode::Query;
            return refuse(if is_query { ResponseCode::FormErr } else { ResponseCode::NotImp });
        };
        let response = Encoded::new(match by {
            Protocol::Udp => request.max_payload().min(DATAGRAM_MAX),
            _ => u16::MAX,
        });
        self.handle_request::<_, TokioTime>(&request, response.clone()).await;
        response.take().or_else(|| refuse(ResponseCode::ServFail))
    }
}
