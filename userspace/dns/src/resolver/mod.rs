//! The answers of a task's name server, which is `127.0.0.11` in the task's network namespace.
//!
//! What [`Names`] know of the task's networks is answered from there, at once and also when no
//! manager is up; they change together with the kernel's tables. Everything else is asked of the
//! task's own servers or the host's ([`forward`]), unless all networks of the task are internal.
//!
//! This is the request handler. [`wire`] decodes and encodes for it, [`serving`] has the sockets,
//! and [`name_server`](crate::name_server) the process that it runs in.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use async_trait::async_trait;
use hickory_proto::op::{Message, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{PTR, SRV};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_server::net::runtime::Time;
use hickory_server::server::{Request, RequestHandler, ResponseHandler, ResponseInfo};
use parking_lot::Mutex;
use rand::seq::SliceRandom as _;
use shoal_api::{DnsConfig, EngineNetworks, Task};
use shoal_routing::{NAME_SERVER_BEHIND_ENGINE, Names};
use tokio::sync::{Semaphore, watch};

use crate::host_dns::HostDns;

mod cache;
#[cfg(any(test, feature = "fuzzing"))]
mod example;
mod exchange;
mod forward;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub(crate) mod serving;
mod state;
mod task_sockets;
mod upstream;
mod wire;

use self::exchange::Question;
pub(crate) use self::forward::Forwarder;
use self::forward::TTL;
pub(crate) use self::state::Resolver;
pub(crate) use self::task_sockets::TaskSockets;
use self::upstream::Reach;
pub use self::wire::ADDRESS;
use self::wire::answer_to;

/// Port of other name servers.
const PORT: u16 = 53;

/// Questions of one task that wait for others' answers; beyond that they fail at once.
const WAITING_MAX: usize = 256;
/// The same of all of a host's tasks, so that it keeps its memory, open files and ports.
static WAITING_HERE: Semaphore = Semaphore::const_new(8_192);
/// The most records of an answer: 64 KiB hold no more.
const RECORDS_MAX: usize = 4_096;

/// Whether a task needs a name server of its own: it is on a network with names, or the host asks
/// others that tasks cannot reach.
pub fn is_needed(task: &Task) -> bool {
    if task.predefined_network().is_some() {
        return false;
    }
    let has_names = task.attachments.iter().any(|attachment| attachment.vni != 0);
    let has_servers = settings(task).is_some_and(|dns| !dns.nameservers.is_empty());
    has_names || !has_servers && !HostDns::suits_tasks()
}

/// Where a task finds it. An engine's DNS server forwards the names that it does not know.
pub fn address(engine_networks: EngineNetworks) -> Ipv4Addr {
    if engine_networks == EngineNetworks::None { ADDRESS } else { NAME_SERVER_BEHIND_ENGINE.into() }
}

/// The VNIs of a task's overlay networks.
pub fn overlays(task: &Task) -> Vec<u32> {
    task.attachments.iter().map(|attachment| attachment.vni).filter(|vni| *vni != 0).collect()
}

/// The DNS settings of its spec.
pub(crate) fn settings(task: &Task) -> Option<&DnsConfig> {
    task.spec.as_ref()?.container.as_ref()?.dns.as_ref()
}

/// Parses the servers of `--dns`. Compose files often name this server itself among them.
pub(crate) fn addresses(servers: &[String]) -> Vec<SocketAddr> {
    let servers = servers.iter().filter_map(|server| server.parse().ok());
    let servers = servers.filter(|server| *server != ADDRESS);
    servers
        .map(|server: IpAddr| SocketAddr::new(server, PORT))
        .take(upstream::SERVERS_MAX)
        .collect()
}

impl Resolver {
    pub(crate) fn new(
        networks: Vec<u32>,
        names: watch::Receiver<Names>,
        forwarder: Forwarder,
    ) -> Self {
        let (networks, waiting) = (Mutex::new(networks.into()), Semaphore::new(WAITING_MAX));
        Self { networks, stack: String::new(), names, forwarder, waiting, is_routed: false }
    }

    /// The same for a task of this stack, whose own names come first.
    pub(crate) fn in_stack(self, stack: &str) -> Self {
        Self { stack: stack.to_owned(), ..self }
    }

    fn networks(&self) -> Arc<[u32]> {
        Arc::clone(&self.networks.lock())
    }

    /// Answers for the networks with these VNIs from now on.
    pub(crate) fn set_networks(&self, networks: Vec<u32>) {
        *self.networks.lock() = networks.into();
    }

    /// The response's header and records; [`wire::send`] adds the rest.
    async fn answer(&self, request: &Request) -> Message {
        let mut answer = answer_to(&request.metadata);
        let query = match request.queries.queries() {
            // Changes of zones and notices of them are for others, who may believe this host.
            _ if request.metadata.op_code != OpCode::Query => Err(ResponseCode::NotImp),
            // RFC 6891, section 6.1.3.
            _ if request.version() > 0 => Err(ResponseCode::BADVERS),
            [query] => Ok(query.original()),
            _ => Err(ResponseCode::FormErr),
        };
        answer.metadata.response_code = match query.map(|query| (query, self.known(query))) {
            Err(code) => code,
            Ok((query, Some((answers, additionals)))) => {
                if answers.is_empty() {
                    self.forwarder.expect_search(query, ResponseCode::NoError);
                }
                (answer.answers, answer.additionals) = (answers, additionals);
                ResponseCode::NoError
            }
            Ok((query, None)) => match self.forward(Question::new(request, query.clone())).await {
                Ok(mut response) => {
                    response.metadata.id = request.metadata.id;
                    return response;
                }
                Err(code) => code,
            },
        };
        answer
    }

    /// Resolves a name that has no address on the task's networks. An error is the code of a
    /// response without records.
    async fn forward(&self, question: Question) -> Result<Message, ResponseCode> {
        let (names, networks) = (self.names.borrow().clone(), self.networks());
        // A daemon that just came back knows nobody yet. "No such name" would be believed.
        if !names.covers(&networks) {
            return Err(ResponseCode::ServFail);
        }
        let text = question.query.name().to_ascii();
        if names.is_service(&networks, split_port(&text).map_or(&text, |(_, service)| service)) {
            self.forwarder.expect_search(&question.query, ResponseCode::NXDomain);
            return Err(ResponseCode::NXDomain);
        }
        // Without networks there are only external names.
        let has_egress = self.is_routed || networks.is_empty() || names.has_egress(&networks);
        let reach = Reach { names: &names, networks: &networks, has_egress };
        if !self.forwarder.is_open(&reach) {
            return Err(ResponseCode::NXDomain);
        }
        if let Some(code) = self.forwarder.continued_search(&question.query) {
            return Err(code);
        }
        let permits =
            self.waiting.try_acquire().and_then(|own| Ok((own, WAITING_HERE.try_acquire()?)));
        let _permits = permits.map_err(|_| ResponseCode::ServFail)?;
        self.forwarder.resolve(question, &reach).await.ok_or(ResponseCode::ServFail)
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
        let (port, service) = split_port(&text)?;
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
}

#[async_trait]
impl RequestHandler for Resolver {
    async fn handle_request<R: ResponseHandler, T: Time>(
        &self,
        request: &Request,
        response_handle: R,
    ) -> ResponseInfo {
        wire::send(request, &self.answer(request).await, response_handle).await
    }
}

/// Splits the name of an SRV record into its port and what follows the protocol.
fn split_port(name: &str) -> Option<(&str, &str)> {
    let (port, rest) = name.split_once('.')?;
    let (protocol, service) = rest.split_once('.')?;
    let protocol = protocol.trim_start_matches('_');
    ["tcp", "udp"].iter().any(|it| it.eq_ignore_ascii_case(protocol)).then_some((port, service))
}

fn record(name: Name, address: IpAddr) -> Record {
    let data = match address {
        IpAddr::V4(address) => RData::A(address.into()),
        IpAddr::V6(address) => RData::AAAA(address.into()),
    };
    Record::from_rdata(name, TTL, data)
}

#[cfg(test)]
mod forward_tests;
#[cfg(test)]
mod tests;
