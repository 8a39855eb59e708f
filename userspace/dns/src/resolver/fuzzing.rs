//! Fuzzing entry points for `tests/fuzz`: arbitrary bytes as input of a task's DNS server.
//!
//! Each function panics when something is wrong. Compiled with the feature `fuzzing` only.

use futures::FutureExt as _;
use hickory_proto::op::{Edns, MessageType};
use hickory_server::net::xfer::Protocol;

use super::example::{FRONT, names};
use super::*;

/// Bytes of a message's header.
const HEADER: usize = 12;

/// Asks a task's name server.
///
/// # Panics
/// It is silent where it should answer, answers an answer, or says what nobody can read, or more
/// than the client takes.
pub fn question(bytes: &[u8], by_tcp: bool) {
    // On an internal network alone: nobody else is asked.
    let resolver = Resolver::new(vec![FRONT], names("web", true), Forwarder::default());
    let by = if by_tcp { Protocol::Tcp } else { Protocol::Udp };
    let answer = resolver.respond(bytes, by).now_or_never().expect("it asks nobody");
    let is_question = bytes.len() >= HEADER && bytes[2] & 0x80 == 0;
    assert_eq!(answer.is_some(), is_question);
    let Some(answer) = answer else { return };
    let asked = Message::from_vec(bytes).ok();
    let read = Message::from_vec(&answer).expect("an answer can be read");
    assert_eq!(answer[..2], bytes[..2], "the answer is to another question");
    assert_eq!(read.metadata.message_type, MessageType::Response);
    let size_max = asked.as_ref().map_or(512, Message::max_payload);
    assert!(by_tcp || answer.len() <= size_max.into(), "{} bytes", answer.len());
    assert!(asked.is_some() || read.metadata.response_code != ResponseCode::NoError);
}

/// Answers a task's name server, which had passed a question on.
///
/// # Panics
/// What the task is told cannot be read.
pub fn reply(bytes: &[u8]) {
    let query = ask_for("example.org.", RecordType::A);
    let asked = query.to_vec().expect("it is small");
    let request = wire::decode(&asked, Protocol::Tcp).expect("a good question");
    let Ok(reply) = exchange::read_response(&query, bytes) else { return };
    let response = wire::Encoded::new(u16::MAX);
    wire::send(&request, &reply, response.clone()).now_or_never().expect("it waits for nothing");
    let told = response.take();
    assert!(told.is_none_or(|told| Message::from_vec(&told).is_ok()));
}

/// Good questions, and an answer to [`reply`]'s.
///
/// # Panics
/// Never: small messages can be written.
#[must_use]
pub fn seeds() -> (Vec<Vec<u8>>, Vec<u8>) {
    let bytes = |message: &Message| message.to_vec().expect("a small message can be written");
    let mut questions: Vec<Message> = [
        ("web.", RecordType::A),
        ("tasks.web.front.", RecordType::AAAA),
        ("_80._tcp.tasks.web.", RecordType::SRV),
        ("2.0.1.10.in-addr.arpa.", RecordType::PTR),
        ("nobody.", RecordType::ANY),
    ]
    .map(|(name, of)| ask_for(name, of))
    .into();
    let mut edns = Edns::new();
    edns.set_max_payload(1232).set_dnssec_ok(true);
    questions[0].set_edns(edns);
    questions[3].metadata.op_code = OpCode::Update;
    let asked = ask_for("example.org.", RecordType::A);
    let mut answer = answer_to(&asked.metadata);
    answer.queries = asked.queries;
    let name = answer.queries[0].name().clone();
    answer.add_answer(record(name, ADDRESS.into()));
    (questions.iter().map(bytes).collect(), bytes(&answer))
}

fn ask_for(name: &str, of: RecordType) -> Message {
    let mut question = Message::new(0, MessageType::Query, OpCode::Query);
    question.add_query(Query::query(Name::from_ascii(name).expect("a good name"), of));
    question
}
