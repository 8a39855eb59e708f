//! Handshake limit: bounds the TLS handshakes in progress and the unauthenticated connections.
//!
//! A client is silent until it is [`heard`](Permit::heard). The silent clients of one source
//! address hold only a share of the slots. When slots run out, a client whose grace period is over
//! is evicted: silent ones first, and of those the oldest of the source that has the most. So
//! half-open connections can neither keep others out nor displace a handshake that makes progress.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The limits of one [`Limiter`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Slots in all.
    pub(crate) slots: usize,
    /// Slots that silent clients of one source may hold.
    pub(crate) per_source: usize,
    /// How long a silent client is safe from eviction.
    pub(crate) silent: Duration,
    /// The same for a client that was heard.
    pub(crate) heard: Duration,
}

/// Why there is no slot now.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Full {
    /// Its source address is at its limit; the client is refused.
    Source,
    /// All slots are taken, and none can be evicted before this time has passed.
    Total(Duration),
}

/// Hands out a bounded number of slots.
#[derive(Debug)]
pub(crate) struct Limiter {
    limits: Limits,
    clients: Mutex<Clients>,
}

#[derive(Debug, Default)]
struct Clients {
    /// By number: the oldest first.
    all: BTreeMap<u64, Client>,
    next: u64,
}

#[derive(Debug)]
struct Client {
    source: IpAddr,
    since: Instant,
    heard: bool,
    out: oneshot::Sender<()>,
}

/// One client's slot.
#[derive(Debug)]
pub(crate) struct Slot {
    pub(crate) permit: Permit,
    /// Ready when the client is evicted.
    pub(crate) out: oneshot::Receiver<()>,
}

/// Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct Permit {
    limiter: Arc<Limiter>,
    number: u64,
}

impl Limiter {
    pub(crate) fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self { limits, clients: Mutex::default() })
    }

    /// Takes a slot, and evicts another client for it if necessary.
    pub(crate) fn enter(self: &Arc<Self>, source: IpAddr, now: Instant) -> Result<Slot, Full> {
        let source = network(source);
        let mut clients = self.clients.lock();
        let mut silent: HashMap<IpAddr, usize> = HashMap::new();
        for client in clients.all.values().filter(|client| !client.heard) {
            *silent.entry(client.source).or_default() += 1;
        }
        if silent.get(&source).is_some_and(|count| *count >= self.limits.per_source) {
            clients.evict(Some(source), now, self.limits.silent).map_err(|_| Full::Source)?;
        } else if clients.all.len() >= self.limits.slots {
            // The address breaks ties: any order will do.
            let most = silent.into_iter().max_by_key(|(source, count)| (*count, *source));
            let silent = match most {
                Some((most, _)) => clients.evict(Some(most), now, self.limits.silent),
                None => Err(Duration::MAX),
            };
            if let Err(wait) = silent {
                let heard = clients.evict(None, now, self.limits.heard);
                heard.map_err(|longer| Full::Total(wait.min(longer)))?;
            }
        }
        let number = clients.next;
        clients.next += 1;
        let (sender, out) = oneshot::channel();
        clients.all.insert(number, Client { source, since: now, heard: false, out: sender });
        Ok(Slot { permit: Permit { limiter: Arc::clone(self), number }, out })
    }

    #[cfg(test)]
    fn count(&self) -> usize {
        self.clients.lock().all.len()
    }
}

impl Clients {
    /// Evicts the oldest silent client of a source, or the oldest that was heard, if its grace
    /// period is over; else returns the rest of that period.
    fn evict(
        &mut self,
        silent_of: Option<IpAddr>,
        now: Instant,
        time: Duration,
    ) -> Result<(), Duration> {
        let oldest = self.all.iter().find(|(_, client)| match silent_of {
            Some(source) => !client.heard && client.source == source,
            None => client.heard,
        });
        let Some((&number, client)) = oldest else { return Err(Duration::MAX) };
        let stayed = now.saturating_duration_since(client.since);
        if stayed < time {
            return Err(time - stayed);
        }
        let client = self.all.remove(&number).expect("it was just found");
        // It may be about to leave anyway.
        let _ = client.out.send(());
        Ok(())
    }
}

impl Permit {
    /// The client has sent a valid message.
    pub(crate) fn heard(&self) {
        if let Some(client) = self.limiter.clients.lock().all.get_mut(&self.number) {
            client.heard = true;
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.limiter.clients.lock().all.remove(&self.number);
    }
}

/// A whole IPv6 network of 64 bits counts as one source: its hosts choose their addresses.
fn network(source: IpAddr) -> IpAddr {
    match source.to_canonical() {
        IpAddr::V6(addr) => IpAddr::V6((u128::from(addr) & (u128::MAX << 64)).into()),
        addr @ IpAddr::V4(_) => addr,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_millis(250);

    fn limiter() -> Arc<Limiter> {
        Limiter::new(Limits { slots: 4, per_source: 2, silent: GRACE, heard: GRACE * 4 })
    }

    fn from(last: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, last])
    }

    #[test]
    fn a_source_with_enough_places_loses_its_oldest_once_that_has_had_its_time() {
        let (limiter, now) = (limiter(), Instant::now());
        let mut first = limiter.enter(from(1), now).unwrap();
        let mut second = limiter.enter(from(1), now).unwrap();
        assert_eq!(limiter.enter(from(1), now + GRACE / 2).unwrap_err(), Full::Source);
        let _third = limiter.enter(from(1), now + GRACE).unwrap();
        assert!(first.out.try_recv().is_ok() && second.out.try_recv().is_err());
        assert_eq!(limiter.count(), 2);
    }

    #[test]
    fn a_full_room_takes_from_the_source_with_the_most() {
        let (limiter, now) = (limiter(), Instant::now());
        let mut single = limiter.enter(from(1), now).unwrap();
        let mut first = limiter.enter(from(2), now).unwrap();
        let _second = limiter.enter(from(2), now).unwrap();
        let _other = limiter.enter(from(3), now).unwrap();
        assert_eq!(limiter.enter(from(4), now).unwrap_err(), Full::Total(GRACE));
        let _late = limiter.enter(from(4), now + GRACE).unwrap();
        assert!(first.out.try_recv().is_ok() && single.out.try_recv().is_err());
    }

    #[test]
    fn who_was_heard_stays_longer_than_the_silent_and_not_for_ever() {
        let (limiter, now) = (limiter(), Instant::now());
        let mut heard = limiter.enter(from(1), now).unwrap();
        heard.permit.heard();
        // Those of its source that were heard do not count.
        let others: Vec<_> = (0..2).map(|_| limiter.enter(from(1), now).unwrap()).collect();
        for slot in &others {
            slot.permit.heard();
        }
        let mut silent = limiter.enter(from(2), now).unwrap();
        let last = limiter.enter(from(3), now + GRACE).unwrap();
        assert!(silent.out.try_recv().is_ok() && heard.out.try_recv().is_err());
        last.permit.heard();
        let late = now + GRACE * 4;
        assert_eq!(limiter.enter(from(4), late - GRACE / 5).unwrap_err(), Full::Total(GRACE / 5));
        let _late = limiter.enter(from(4), late).unwrap();
        assert!(heard.out.try_recv().is_ok());
        assert_eq!(limiter.count(), 4);
    }

    #[test]
    fn a_place_is_free_when_its_guest_has_gone() {
        let (limiter, now) = (limiter(), Instant::now());
        let clients: Vec<_> = (1..=4).map(|last| limiter.enter(from(last), now).unwrap()).collect();
        drop(clients);
        assert_eq!(limiter.count(), 0);
        limiter.enter(from(9), now).unwrap();
    }

    #[test]
    fn neighbours_in_an_ipv6_network_are_one_source() {
        let check = |a: &str, b: &str, same: bool| {
            assert_eq!(network(a.parse().unwrap()) == network(b.parse().unwrap()), same);
        };
        check("fd00::1", "fd00::ffff:1:2:3", true);
        check("fd00::1", "fd00:0:0:1::1", false);
        check("::ffff:192.0.2.1", "192.0.2.1", true);
        check("192.0.2.1", "192.0.2.2", false);
    }
}
