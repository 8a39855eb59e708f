//! The answers of a task's name server, which is `127.0.0.11` in the task's network namespace.
//!
//! What [`Names`] know of the task's networks is answered from there, at once and also when no
//! manager is up; they change together with the kernel's tables. Everything else is asked of the
//! task's own servers or the host's, from the host, unless all networks of the task are internal.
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
use shoal_api::{EngineNetworks, Task};
use shoal_routing::{NAME_SERVER_BEHIND_ENGINE, Names};
use tokio::sync::{Semaphore, watch};

use crate::host_dns::HostDns;

#[cfg(any(test, feature = "fuzzing"))]
mod example;
mod forward;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub(crate) mod serving;
mod state;
mod wire;

pub(crate) use self::state::Resolver;
pub use self::wire::ADDRESS;
use self::wire::answer_to;

/// Port of other name servers.
const PORT: u16 = 53;

/// How long an answer may be kept, in seconds: short, so that a client that remembers where tasks
/// were does not go on asking those that are gone.
const TTL: u32 = 5;
/// Questions of one task that wait for others' answers; beyond that they fail at once.
const WAITING_MAX: usize = 256;
/// The same of all of a host's tasks, so that it keeps its memory, open files and two thirds of its
/// ports.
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
    has_names || servers(task).is_empty() && !HostDns::suits_tasks()
}

/// Where a task finds it. An engine's DNS server forwards the names that it does not know.
pub fn address(engine_networks: EngineNetworks) -> Ipv4Addr {
    if engine_networks == EngineNetworks::None { ADDRESS } else { NAME_SERVER_BEHIND_ENGINE.into() }
}

/// The VNIs of a task's overlay networks.
pub fn overlays(task: &Task) -> Vec<u32> {
    task.attachments.iter().map(|attachment| attachment.vni).filter(|vni| *vni != 0).collect()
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
            is_routed: false,
        }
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
        let found = query.map(|query| self.known(query));
        let (covered, outside) = {
            let (names, networks) = (self.names.borrow(), self.networks());
            // Without networks there are only external names.
            let has_outside = self.is_routed || networks.is_empty() || names.has_egress(&networks);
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
            (_, Ok(_waits)) => match forward::ask_each(&self.servers, request).await {
                Some(reply) => return reply,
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

fn record(name: Name, address: IpAddr) -> Record {
    let data = match address {
        IpAddr::V4(address) => RData::A(address.into()),
        IpAddr::V6(address) => RData::AAAA(address.into()),
    };
    Record::from_rdata(name, TTL, data)
}

#[cfg(test)]
mod tests;
