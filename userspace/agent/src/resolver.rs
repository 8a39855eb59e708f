//! A task's name server: `127.0.0.11` inside the task's own network namespace.
//!
//! What [`Names`] know of the task's networks is answered from there, at once and also when no
//! manager is up; they change together with the kernel's tables. Everything else is asked of the
//! task's own servers or the host's, from the host, unless all networks of the task are internal.
//!
//! Here bytes become an answer; [`serving`] has the sockets that they come by.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{
    Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode,
};
use hickory_proto::rr::rdata::{PTR, SRV};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{
    BinDecodable as _, BinDecoder, BinEncodable as _, BinEncoder,
};
use parking_lot::Mutex;
use rand::seq::SliceRandom as _;
use shoal_api::Task;
use shoal_routing::{NAME_SERVER, Names};
use tokio::net;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use crate::host_dns::HostDns;

#[cfg(any(test, feature = "fuzzing"))]
mod example;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod serving;

pub(crate) use serving::Serving;

/// Where a task finds it.
pub(crate) const ADDRESS: Ipv4Addr = Ipv4Addr::from_octets(NAME_SERVER);
/// Port of other name servers.
const PORT: u16 = 53;

/// How long an answer may be kept, in seconds: short, so that a client that remembers where tasks
/// were does not go on asking those that are gone.
const TTL: u32 = 5;
/// Servers that a question goes to, one after the other.
const SERVERS_MAX: usize = 3;
/// How long each of them has for its answer.
const SERVER_TIMEOUT: Duration = Duration::from_secs(4);
/// Questions of one task that wait for others' answers; beyond that they fail at once.
const WAITING_MAX: usize = 256;
/// The same of all of a host's tasks, so that it keeps its memory, open files and two thirds of its
/// ports.
static WAITING_HERE: Semaphore = Semaphore::const_new(8_192);
/// The most records of an answer: 64 KiB hold no more.
const RECORDS_MAX: usize = 4_096;
/// The most that one datagram carries by IPv4, in bytes.
const DATAGRAM_MAX: u16 = 65_507;

/// What a question came by. It goes on to other servers by the same: who hears that an answer was
/// too long for UDP asks again over TCP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Udp,
    Tcp,
}

/// What a task's name server goes by.
#[derive(Debug)]
pub(crate) struct Resolver {
    /// VNIs of the task's networks.
    networks: Mutex<Arc<[u32]>>,
    /// The task's stack, or empty.
    stack: String,
    names: watch::Receiver<Names>,
    /// Whom it asks for everything else; the host's servers if there are none.
    servers: Vec<SocketAddr>,
    waiting: Semaphore,
}

/// Whether a task needs a name server of its own: it is on a network with names, or the host asks
/// others that tasks cannot reach.
pub(crate) fn is_needed(task: &Task) -> bool {
    if task.predefined_network().is_some() {
        return false;
    }
    let has_names = task.attachments.iter().any(|attachment| attachment.vni != 0);
    has_names || servers(task).is_empty() && !HostDns::suits_tasks()
}

/// The servers that its spec names.
pub(crate) fn servers(task: &Task) -> &[String] {
    let container = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
    let dns = container.and_then(|container| container.dns.as_ref());
    dns.map_or(&[][..], |dns| &dns.nameservers)
}

impl Resolver {
    pub(crate) fn new(
        networks: Vec<u32>,
        names: watch::Receiver<Names>,
        servers: &[String],
    ) -> Self {
        let servers = servers.iter().filter_map(|server| server.parse().ok());
        let servers = servers.map(|server: IpAddr| SocketAddr::new(server, PORT)).collect();
        let networks = Mutex::new(networks.into());
        Self {
            networks,
            stack: String::new(),
            names,
            servers,
            waiting: Semaphore::new(WAITING_MAX),
        }
    }

    /// The same for a task of this stack, whose own names come first.
    pub(crate) fn in_stack(self, stack: &str) -> Self {
        Self { stack: stack.to_owned(), ..self }
    }

    fn networks(&self) -> Arc<[u32]> {
        Arc::clone(&self.networks.lock())
    }

    /// The answer to what a task sent, as bytes. There is none to an answer, which would only cause
    /// another one, nor to what is too short to say what it is.
    pub(crate) async fn respond(&self, asked: &[u8], by: Protocol) -> Option<Vec<u8>> {
        let header = Header::read(&mut BinDecoder::new(asked)).ok()?;
        if header.metadata.message_type == MessageType::Response {
            return None;
        }
        let question = Message::from_vec(asked).unwrap_or_else(|error| {
            tracing::debug!(%error, "a task's question cannot be read");
            // It lacks the one query that it needs, and is answered so.
            let Metadata { id, message_type, op_code, .. } = header.metadata;
            Message::new(id, message_type, op_code)
        });
        let answer = self.answer(&question, asked, by).await;
        let size_max = match by {
            Protocol::Udp => question.max_payload().min(DATAGRAM_MAX),
            Protocol::Tcp => u16::MAX,
        };
        write(&answer, size_max).or_else(|| {
            let Metadata { id, op_code, .. } = answer.metadata;
            write(&Message::error_msg(id, op_code, ResponseCode::ServFail), size_max)
        })
    }

    async fn answer(&self, question: &Message, asked: &[u8], by: Protocol) -> Message {
        let mut answer = answer_to(question);
        let query = match question.queries.as_slice() {
            // Changes of zones and notices of them are for others, who may believe this host.
            _ if question.metadata.op_code != OpCode::Query => Err(ResponseCode::NotImp),
            // RFC 6891, section 6.1.3.
            _ if question.edns.as_ref().is_some_and(|edns| edns.version() > 0) => {
                Err(ResponseCode::BADVERS)
            }
            [query] => Ok(query),
            _ => Err(ResponseCode::FormErr),
        };
        let found = query.map(|query| self.known(query));
        let (covered, outside) = {
            let (names, networks) = (self.names.borrow(), self.networks());
            // Without networks there are only external names.
            let has_outside = networks.is_empty() || names.has_egress(&networks);
            (names.covers(&networks), has_outside)
        };
        let turn =
            self.waiting.try_acquire().and_then(|own| Ok((own, WAITING_HERE.try_acquire()?)));
        answer.metadata.response_code = match (found, turn) {
            (Err(code), _) => code,
            (Ok(Some((answers, additionals))), _) => {
                (answer.answers, answer.additionals) = (answers, additionals);
                ResponseCode::NoError
            }
            // A daemon that just came back knows nobody yet. "No such name" would be believed.
            _ if !covered => ResponseCode::ServFail,
            _ if !outside => ResponseCode::NXDomain,
            (_, Err(_)) => ResponseCode::ServFail,
            (_, Ok(_waits)) => match self.ask_others(question, asked, by).await {
                Some(reply) => return pass_on(answer, reply),
                None => ResponseCode::ServFail,
            },
        };
        answer
    }

    /// What the task's networks know, and what goes with it; `None` for a name that they do not.
    fn known(&self, query: &Query) -> Option<(Vec<Record>, Vec<Record>)> {
        let names = self.names.borrow().clone();
        let (name, of) = (query.name().clone(), query.query_type());
        if of == RecordType::SRV
            && let Some(found) = self.ports(&names, &name)
        {
            return Some(found);
        }
        if of == RecordType::PTR {
            let address = name.parse_arpa_name().ok()?;
            let whole = address.prefix_len() == address.max_prefix_len();
            let found = names.reverse(&self.networks(), address.addr()).filter(|_| whole)?;
            let found = Name::from_ascii(format!("{found}.")).ok()?;
            return Some((vec![Record::from_rdata(name, TTL, RData::PTR(PTR(found)))], Vec::new()));
        }
        // A name without an address of the kind that is asked for exists all the same. Clients that
        // hear otherwise give up.
        let mut addresses = names.lookup(&self.networks(), &self.stack, &name.to_ascii())?;
        addresses.shuffle(&mut rand::rng());
        let data = addresses.into_iter().map(|address| record(name.clone(), address));
        let data = data.filter(|record| record.record_type() == of);
        Some((data.take(RECORDS_MAX).collect(), Vec::new()))
    }

    /// Where a port of a service is: `_80._tcp.web`, or without the underscores. A service answers
    /// on whatever port its tasks listen on, so the number is taken at its word; one of `tasks.web`
    /// gives a record for each task. A port by a name is nowhere.
    fn ports(&self, names: &Names, name: &Name) -> Option<(Vec<Record>, Vec<Record>)> {
        let text = name.to_ascii();
        let (port, rest) = text.split_once('.')?;
        let (protocol, service) = rest.split_once('.')?;
        let protocol = protocol.trim_start_matches('_').to_ascii_lowercase();
        if !["tcp", "udp"].contains(&protocol.as_str()) {
            return None;
        }
        let mut addresses = names.lookup(&self.networks(), &self.stack, service)?;
        addresses.shuffle(&mut rand::rng());
        let port: u16 = port.trim_start_matches('_').parse().unwrap_or_default();
        let (mut answers, mut additionals) = (Vec::new(), Vec::new());
        for address in addresses.into_iter().filter(|_| port != 0).take(RECORDS_MAX) {
            let target = names.reverse(&self.networks(), address)?;
            let target = Name::from_ascii(format!("{target}.")).ok()?;
            // Both addresses of a task have its name, and one record says it.
            if address.is_ipv4() {
                let data = RData::SRV(SRV::new(0, 0, port, target.clone()));
                answers.push(Record::from_rdata(name.clone(), TTL, data));
            }
            additionals.push(record(target, address));
        }
        Some((answers, additionals))
    }

    /// The first useful answer, else the last one.
    async fn ask_others(&self, question: &Message, asked: &[u8], by: Protocol) -> Option<Message> {
        let servers =
            if self.servers.is_empty() { HostDns::read().servers } else { self.servers.clone() };
        let mut last = None;
        for server in servers.into_iter().take(SERVERS_MAX) {
            match timeout(SERVER_TIMEOUT, ask(server, question, asked, by)).await {
                Ok(Ok(reply)) => {
                    let code = reply.metadata.response_code;
                    let useful = !matches!(code, ResponseCode::ServFail | ResponseCode::Refused);
                    last = Some(reply);
                    if useful {
                        break;
                    }
                }
                Ok(Err(error)) => tracing::debug!(%server, %error, "no answer from a name server"),
                Err(_) => tracing::debug!(%server, "a name server does not answer"),
            }
        }
        last
    }
}

/// An answer that says nothing yet.
fn answer_to(question: &Message) -> Message {
    let mut answer = Message::response(question.metadata.id, question.metadata.op_code);
    answer.metadata = Metadata::response_from_request(&question.metadata);
    answer.metadata.recursion_available = true;
    answer.queries = question.queries.clone();
    answer.edns = question.edns.as_ref().map(|asked| {
        let mut edns = Edns::new();
        edns.set_max_payload(question.max_payload()).set_dnssec_ok(asked.flags().dnssec_ok);
        edns
    });
    answer
}

/// What another server said, as an answer to who asked here.
fn pass_on(mut answer: Message, reply: Message) -> Message {
    let Message { metadata, answers, authorities, additionals, .. } = reply;
    answer.metadata = metadata;
    (answer.answers, answer.authorities, answer.additionals) = (answers, authorities, additionals);
    answer
}

/// A message as bytes. What does not fit is left out, and the message says so.
fn write(message: &Message, size_max: u16) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(size_max);
    message.emit(&mut encoder).ok()?;
    Some(bytes)
}

fn record(name: Name, address: IpAddr) -> Record {
    let data = match address {
        IpAddr::V4(address) => RData::A(address.into()),
        IpAddr::V6(address) => RData::AAAA(address.into()),
    };
    Record::from_rdata(name, TTL, data)
}

/// Passes the question on as it is.
async fn ask(
    server: SocketAddr,
    question: &Message,
    asked: &[u8],
    by: Protocol,
) -> io::Result<Message> {
    let reply = if by == Protocol::Udp {
        let any = match server {
            SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
            SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
        };
        let socket = net::UdpSocket::bind(any).await?;
        socket.connect(server).await?;
        socket.send(asked).await?;
        let mut reply = vec![0; question.max_payload().into()];
        loop {
            let length = socket.recv(&mut reply).await?;
            // Whatever else comes here is somebody's guess: the answer may still be on its way.
            match read_reply(question, &reply[..length]) {
                Err(error) => tracing::debug!(%server, %error, "passed over"),
                answer => return answer,
            }
        }
    } else {
        let mut stream = net::TcpStream::connect(server).await?;
        serving::write(&mut stream, asked).await?;
        serving::read(&mut stream).await?
    };
    read_reply(question, &reply)
}

/// Reads what answers this very question, by its number and its words (RFC 5452, section 9.1).
fn read_reply(question: &Message, reply: &[u8]) -> io::Result<Message> {
    let reply = Message::from_vec(reply).map_err(io::Error::other)?;
    // A server that cannot read a question may leave it out.
    let is_asked = reply.queries.is_empty() || reply.queries == question.queries;
    if reply.metadata.id != question.metadata.id
        || reply.metadata.message_type != MessageType::Response
        || !is_asked
    {
        return Err(io::Error::other("this is no answer to the question"));
    }
    Ok(reply)
}

#[cfg(test)]
mod tests;
