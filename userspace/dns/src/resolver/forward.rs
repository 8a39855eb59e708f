//! Resolves a task's external names: through the cache, and with its search domains.
//!
//! A task on an overlay network has `ndots:0`, so that its resolver asks for a service's name as it
//! is. With that option musl never appends a search domain, so this server does.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::rdata::CNAME;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::cache;
use super::exchange::Question;
use super::task_sockets::TaskSockets;
use super::upstream::{Host, Reach, Upstream};

/// How long an answer may be kept, in seconds: short, so that a client that remembers where tasks
/// were does not go on asking those that are gone.
pub(super) const TTL: u32 = 5;
/// A client's search follows the negative response to the plain name within this time.
const SEARCH_WINDOW: Duration = Duration::from_secs(2);
/// The most names whose search is expected at one time.
const SEARCHES_MAX: usize = 64;

/// The DNS settings of one task's spec. The host's apply where it has none.
#[derive(Debug, Default)]
pub(crate) struct Forwarder {
    upstream: Option<Arc<Upstream>>,
    search: Vec<String>,
    /// The task's recent queries for names of the cluster that have got no record.
    denied: Mutex<Vec<(Query, ResponseCode, Instant)>>,
}

impl Forwarder {
    /// * `sockets` - each belongs to one of the servers.
    pub(crate) fn new(
        servers: &[SocketAddr],
        mut sockets: Vec<TaskSockets>,
        search: Vec<String>,
    ) -> Self {
        let with_sockets = |server: &SocketAddr| {
            (*server, sockets.extract_if(.., |it| it.server == *server).next())
        };
        let upstream = (!servers.is_empty())
            .then(|| Arc::new(Upstream::new(servers.iter().map(with_sockets))));
        Self { upstream, search, denied: Mutex::default() }
    }

    /// Whether the task may resolve external names.
    pub(super) fn is_open(&self, reach: &Reach<'_>) -> bool {
        reach.has_egress || self.upstream.as_ref().is_some_and(|it| it.is_reachable(reach))
    }

    /// Notes that a query for a name of the cluster has got no record. The task's resolver will try
    /// the search domains next, and a wildcard record in one of them must not stand in for it.
    pub(super) fn expect_search(&self, query: &Query, code: ResponseCode) {
        let mut denied = self.denied.lock();
        denied.retain(|(other, _, at)| other != query && at.elapsed() < SEARCH_WINDOW);
        if denied.len() < SEARCHES_MAX {
            denied.push((query.clone(), code, Instant::now()));
        }
    }

    /// Returns the first query's response code if this one is part of such a search. At other times
    /// it is an ordinary query for an external name.
    pub(super) fn continued_search(&self, query: &Query) -> Option<ResponseCode> {
        let denied = self.denied.lock();
        let is_continued = |(first, _, at): &&(Query, _, Instant)| {
            at.elapsed() < SEARCH_WINDOW
                && first.query_type() == query.query_type()
                && self.with_search_domains(first.name()).contains(query.name())
        };
        denied.iter().find(is_continued).map(|(_, code, _)| *code)
    }

    fn with_search_domains(&self, name: &Name) -> Vec<Name> {
        let host = self.search.is_empty().then(Host::current);
        let domains = host.as_ref().map_or(&self.search[..], |host| host.search());
        let append = |domain| name.clone().append_domain(&Name::from_ascii(domain).ok()?).ok();
        // A lone dot means no search.
        domains.iter().filter_map(append).filter(|long| long != name).collect()
    }

    /// Returns an upstream server's response, if there is any.
    pub(super) async fn resolve(
        &self,
        mut question: Question,
        reach: &Reach<'_>,
    ) -> Option<Message> {
        let name = question.query.name().clone();
        let plain = self.ask(&question, reach).await?;
        let is_short = name.iter().len() == 1 && question.query.query_type().is_ip_addr();
        // Without networks, the task has no `ndots:0`.
        if !is_short
            || reach.networks.is_empty()
            || self.names_a_host(&question, &plain, reach).await
        {
            return Some(plain);
        }
        for long in self.with_search_domains(&name) {
            question.query.set_name(long.clone());
            let mut response = self.ask(&question, reach).await?;
            if self.names_a_host(&question, &response, reach).await {
                let alias = Record::from_rdata(name, TTL, RData::CNAME(CNAME(long)));
                response.answers.insert(0, alias);
                response.metadata.authentic_data = false;
                return Some(response);
            }
        }
        Some(plain)
    }

    /// Whether the name has an address of either family, which ends a search. Clients ask for the
    /// two families separately, and must get both from the same domain.
    async fn names_a_host(
        &self,
        question: &Question,
        response: &Message,
        reach: &Reach<'_>,
    ) -> bool {
        let has_address = |it: &Message| it.answers.iter().any(|it| it.record_type().is_ip_addr());
        if response.metadata.response_code != ResponseCode::NoError {
            return false;
        }
        let mut other = question.clone();
        other.query.set_query_type(match question.query.query_type() {
            RecordType::A => RecordType::AAAA,
            _ => RecordType::A,
        });
        response.metadata.truncation
            || has_address(response)
            || self.ask(&other, reach).await.as_ref().is_some_and(has_address)
    }

    async fn ask(&self, question: &Question, reach: &Reach<'_>) -> Option<Message> {
        let upstream =
            self.upstream.clone().unwrap_or_else(|| Arc::clone(&Host::current().upstream));
        cache::get_or_ask(upstream.id, question, upstream.ask(question, reach)).await
    }
}
