//! Looks up the DNS names of external backends while this manager leads.
//!
//! The host's resolver is asked, so its search domains and `/etc/hosts` apply. It does not tell a
//! record's TTL, so each name is looked up at a fixed interval.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use shoal_loops::End;
use tokio::net::lookup_host;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::consensus::state_machine::View;
use crate::leader::{Command, Mailbox};

/// Between two searches of the store for names that are new or due.
const SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// Between two lookups of one name.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
/// Each lookup holds a thread, for seconds if a DNS server is down.
const LOOKUPS_MAX: usize = 16;
/// For how long an address stays although the answers no longer have it.
const LINGER: Duration = Duration::from_mins(1);

/// Runs as long as the manager.
pub(crate) async fn run(view: Arc<View>, mailbox: Mailbox) -> End {
    let permits = Arc::new(Semaphore::new(LOOKUPS_MAX));
    // By service and name. Dropping one ends its task.
    let mut followers = BTreeMap::<(String, String), JoinSet<()>>::new();
    loop {
        sleep(SCAN_INTERVAL).await;
        let mut before = std::mem::take(&mut followers);
        if !mailbox.is_open() {
            continue;
        }
        for service in view.store().services() {
            for key in service.backend_names().into_iter().map(|name| (service.id.clone(), name)) {
                let start = || {
                    JoinSet::from_iter([follow(key.clone(), Arc::clone(&permits), mailbox.clone())])
                };
                let follower = before.remove(&key).unwrap_or_else(start);
                followers.insert(key, follower);
            }
        }
    }
}

async fn follow((service_id, name): (String, String), permits: Arc<Semaphore>, mailbox: Mailbox) {
    let mut recent = Recent::default();
    loop {
        let permit = permits.acquire().await;
        let lookup = match lookup_host((&*name, 0)).await {
            Ok(found) => Ok(recent.with(&Vec::from_iter(found.map(|it| it.ip())), Instant::now())),
            Err(error) => Err(error.to_string()),
        };
        drop(permit);
        let (service_id, name) = (service_id.clone(), name.clone());
        // The next lookup follows soon, here or on a new leader.
        let _ = mailbox.send(Command::Resolved { service_id, name, lookup });
        sleep(LOOKUP_INTERVAL).await;
    }
}

/// A name's addresses, each with the time of the last answer that had it.
#[derive(Default)]
struct Recent(BTreeMap<IpAddr, Instant>);

impl Recent {
    /// Some DNS servers answer with another subset each time, so addresses linger. An answer
    /// without any known address means that the name has moved, as in a database's failover.
    fn with(&mut self, answer: &[IpAddr], now: Instant) -> Vec<IpAddr> {
        let has_moved = !answer.iter().any(|ip| self.0.contains_key(ip));
        self.0.retain(|_, seen| !has_moved && now - *seen < LINGER);
        self.0.extend(answer.iter().map(|ip| (*ip, now)));
        self.0.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_lingers_for_a_minute_unless_the_name_has_moved() {
        let (mut recent, start) = (Recent::default(), Instant::now());
        let ips =
            |hosts: &[u8]| Vec::from_iter(hosts.iter().map(|it| IpAddr::from([192, 0, 2, *it])));
        for (seconds, answer, expected) in [
            (0, &[1, 2][..], &[1, 2][..]),
            (5, &[2, 3], &[1, 2, 3]),
            (60, &[3], &[2, 3]),
            (61, &[4], &[4]),
        ] {
            let now = start + Duration::from_secs(seconds);
            assert_eq!(recent.with(&ips(answer), now), ips(expected), "after {seconds} s");
        }
    }
}
