//! Caches the responses of upstream servers for all tasks of a node, and merges equal queries.

use std::num::NonZero;
use std::sync::{Arc, LazyLock};

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{RData, Record};
use lru::LruCache;
use parking_lot::Mutex;
use rand::seq::SliceRandom as _;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::exchange::Question;

const ENTRIES: NonZero<usize> = NonZero::new(4_096).expect("it is not zero");
/// Larger responses are not kept, which bounds the cache to about 30 MB. A usual one takes 1 kB.
const RECORDS_MAX: usize = 24;
const BYTES_MAX: usize = 1_232;
/// The most seconds for which a response with records is kept.
const TTL_MAX: u32 = 300;
/// The same without records. It is short because clients poll for names that are about to exist.
const NEGATIVE_TTL_MAX: u32 = 10;

/// It is empty while its query is under way.
type Slot = Arc<OnceCell<Entry>>;

/// The key has the id of the upstream servers.
static CACHE: LazyLock<Mutex<LruCache<(u64, Question), Slot>>> =
    LazyLock::new(|| Mutex::new(LruCache::new(ENTRIES)));

struct Entry {
    response: Option<Message>,
    received_at: Instant,
    /// In seconds.
    lifetime: u32,
}

/// Returns the cached response, that of an equal query which is under way, or that of `ask`.
pub(super) async fn get_or_ask(
    upstream: u64,
    question: &Question,
    ask: impl Future<Output = Option<Message>>,
) -> Option<Message> {
    let key = (upstream, question.clone());
    let slot = {
        let mut cache = CACHE.lock();
        let slot = cache.get_or_insert_mut(key.clone(), Slot::default);
        match slot.get() {
            Some(entry) if entry.age() < entry.lifetime => return entry.reuse(),
            Some(_) => *slot = Slot::default(),
            None => {}
        }
        Arc::clone(slot)
    };
    let entry = slot.get_or_init(async || {
        let response = ask.await;
        let lifetime = response.as_ref().filter(|_| question.recursion_desired).map_or(0, lifetime);
        if lifetime == 0 {
            CACHE.lock().pop(&key);
        }
        Entry { response, received_at: Instant::now(), lifetime }
    });
    entry.await.response.clone()
}

impl Entry {
    fn age(&self) -> u32 {
        self.received_at.elapsed().as_secs().try_into().unwrap_or(u32::MAX)
    }

    fn reuse(&self) -> Option<Message> {
        let (mut response, age) = (self.response.clone()?, self.age());
        let Message { answers, authorities, additionals, .. } = &mut response;
        for record in answers.iter_mut().chain(authorities).chain(additionals) {
            record.ttl = record.ttl.saturating_sub(age);
        }
        // Most clients take the first address, and servers rotate them to spread the load.
        let is_address = |it: &Record| it.record_type().is_ip_addr();
        for addresses in answers.chunk_by_mut(|one, next| is_address(one) && is_address(next)) {
            addresses.shuffle(&mut rand::rng());
        }
        response.metadata.authoritative = false;
        Some(response)
    }
}

/// Returns for how many seconds a response may be kept (RFC 2308 for one without records).
fn lifetime(response: &Message) -> u32 {
    let code = response.metadata.response_code;
    let is_small = || {
        response.all_sections().count() <= RECORDS_MAX
            && response.to_vec().is_ok_and(|bytes| bytes.len() <= BYTES_MAX)
    };
    let is_definite = matches!(code, ResponseCode::NoError | ResponseCode::NXDomain);
    if !is_definite || response.metadata.truncation || !is_small() {
        return 0;
    }
    let negative = response.authorities.iter().filter_map(|record| match &record.data {
        RData::SOA(soa) => Some(record.ttl.min(soa.minimum).min(NEGATIVE_TTL_MAX)),
        _ => None,
    });
    response.answers.iter().map(|it| it.ttl.min(TTL_MAX)).chain(negative).min().unwrap_or(0)
}
