//! Leadership log: one line with host names for each change of the leader, and for each loss and
//! return of the quorum. Every manager logs what it sees itself, and nothing while that stays the
//! same.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use shoal_loops::End;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use crate::leader::has_quorum;
use crate::rpc::{Shared, to_leader};

/// Between two looks while Raft's state does not change: a quorum is lost in silence.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What was told so far.
#[derive(Default)]
struct Logged {
    /// Raft id and host name of the last leader.
    leader: Option<(u64, String)>,
    /// Since when no leader with a quorum is known.
    unled: Option<Instant>,
    /// The loss of the quorum was told.
    lost: bool,
}

impl Logged {
    /// A leader has a quorum: the line, if that is news.
    fn led(&mut self, raft_id: u64, name: String, now: Instant) -> Option<String> {
        let unled = self.unled.take().map_or(0, |since| (now - since).as_secs());
        let before = self.leader.replace((raft_id, name.clone()));
        if std::mem::take(&mut self.lost) {
            return Some(format!(
                "the managers have a quorum again after {unled} s: {name} is the leader"
            ));
        }
        match before {
            None => Some(format!("{name} is the leader")),
            Some((id, _)) if id == raft_id => None,
            Some((_, before)) => Some(format!("{name} is the leader, replacing {before}")),
        }
    }

    /// None has: whether the loss is to be told now. An election is given time first.
    fn unled(&mut self, limit: Duration, now: Instant) -> bool {
        let since = *self.unled.get_or_insert(now);
        now - since >= limit && !std::mem::replace(&mut self.lost, true)
    }
}

/// Runs until Raft ends.
pub async fn run(shared: Arc<Shared>) -> End {
    let mut metrics = shared.raft.server_metrics();
    let mut logged = Logged::default();
    loop {
        let members = metrics.borrow_and_update().membership_config.clone();
        let voters: BTreeSet<u64> = members.membership().voter_ids().collect();
        let mut silent = &voters - &shared.links.connected();
        silent.remove(&shared.raft_id);
        let reaches_majority = silent.len() * 2 < voters.len();
        let current = shared.timing.current();
        if let Some(leader) = leader(&shared, reaches_majority).await {
            // A manager that joins hears the leader before it has the names.
            let line = shared.view.host_name(leader);
            if let Some(line) = line.and_then(|name| logged.led(leader, name, Instant::now())) {
                info!("{line}");
            }
        } else if voters.contains(&shared.raft_id)
            && logged.unled(current.election + current.spread + current.campaign, Instant::now())
        {
            let name = |id: u64| {
                let name = shared.view.host_name(id).or_else(|| shared.book.addr(id));
                name.unwrap_or_else(|| format!("manager {id}"))
            };
            let silent: Vec<String> = silent.into_iter().map(name).collect();
            warn!("{}", loss(&name(shared.raft_id), &silent, voters.len()));
        }
        if let Ok(Err(_ended)) = timeout(CHECK_INTERVAL, metrics.changed()).await {
            return End::Told;
        }
    }
}

/// Raft id of the leader, if it has a quorum.
async fn leader(shared: &Shared, reaches_majority: bool) -> Option<u64> {
    let leader = {
        let metrics = shared.raft.metrics();
        let now = metrics.borrow_watched();
        if now.state == ServerState::Leader {
            return has_quorum(&now).then_some(now.id);
        }
        now.current_leader?
    };
    let current = shared.timing.current();
    if !shared.last_heard.within(current.election) {
        return None;
    }
    // A leader sends heartbeats without a quorum, too; only it can tell whether it has one.
    let deadline = Instant::now() + current.read;
    (reaches_majority || to_leader::read_index(shared, deadline).await.is_some()).then_some(leader)
}

fn loss(own: &str, silent: &[String], voters: usize) -> String {
    let why = match silent {
        [] => format!("{own} reaches the others, but no leader is elected"),
        _ => format!("{own} cannot reach {}", silent.join(", ")),
    };
    format!("the managers have no quorum, which requires {} of {voters}: {why}", voters / 2 + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(2);

    #[test]
    fn a_fail_over_is_one_line() {
        let (mut logged, now) = (Logged::default(), Instant::now());
        assert_eq!(logged.led(1, "n1".into(), now).unwrap(), "n1 is the leader");
        assert_eq!(logged.led(1, "n1".into(), now), None);
        assert!(!logged.unled(LEADERLESS_TIMEOUT, now));
        assert!(!logged.unled(LEADERLESS_TIMEOUT, now + LEADERLESS_TIMEOUT / 2));
        assert_eq!(logged.led(2, "n2".into(), now).unwrap(), "n2 is the leader, replacing n1");
        assert!(
            !logged.unled(LEADERLESS_TIMEOUT, now + LEADERLESS_TIMEOUT * 9),
            "the wait begins anew"
        );
    }

    #[test]
    fn a_lost_quorum_is_told_once_and_so_is_its_return() {
        let (mut logged, now) = (Logged::default(), Instant::now());
        logged.led(1, "n1".into(), now);
        let told = [0, 1, 2, 3]
            .map(|times| logged.unled(LEADERLESS_TIMEOUT, now + LEADERLESS_TIMEOUT * times));
        assert_eq!(told, [false, true, false, false]);
        let back = logged.led(1, "n1".into(), now + LEADERLESS_TIMEOUT * 4).unwrap();
        assert_eq!(back, "the managers have a quorum again after 8 s: n1 is the leader");
        assert_eq!(logged.led(1, "n1".into(), now + LEADERLESS_TIMEOUT * 5), None);
        assert_eq!(
            loss("n1", &["n2".into(), "n3".into()], 3),
            "the managers have no quorum, which requires 2 of 3: n1 cannot reach n2, n3"
        );
    }
}
