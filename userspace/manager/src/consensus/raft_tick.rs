//! Raft tick: sends the leader's heartbeats and starts elections, in place of openraft's own clock.
//!
//! The times of that clock are fixed when Raft starts, and it wakes an idle manager many times a
//! second. These follow the [`Timing`](crate::consensus::timing::Timing), and wake it only when
//! something is due.

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use shoal_loops::End;

use crate::consensus::state_machine::Raft;
use crate::consensus::timing::AdaptiveTiming;
use crate::leader::LastHeard;
use crate::platform::{Env, Platform};

/// Runs until Raft ends.
pub async fn run<P: Platform>(
    raft: Raft<P>,
    last_heard: LastHeard,
    timing: AdaptiveTiming,
    env: Env,
) -> End {
    let mut dice = StdRng::from_seed(env.random());
    let mut metrics = raft.server_metrics();
    let mut known_vote = None;
    // When this manager last voted, campaigned or sent a heartbeat.
    let mut acted = env.now();
    let mut share: f64 = dice.random();
    let mut is_start = true;
    loop {
        let (state, vote, is_only_voter) = {
            let now = metrics.borrow_and_update();
            let voters = now.membership_config.membership().voter_ids();
            (now.state, now.vote, voters.eq([now.id]))
        };
        if known_vote.replace(vote) != Some(vote) {
            (acted, share) = (env.now(), dice.random());
        }
        let leads = state == ServerState::Leader;
        // An only voter's campaign waits for nothing but its disk, and a second one would undo it.
        // Raft's own clock knows whether one is under way.
        raft.runtime_config().tick(is_only_voter && !leads);
        let current = timing.current();
        let due = match state {
            ServerState::Shutdown => return End::Told,
            ServerState::Leader => acted + current.heartbeat,
            ServerState::Follower if is_only_voter && is_start => acted,
            _ if is_only_voter => env.now() + current.election,
            _ => {
                let again = acted + current.campaign;
                let silent = last_heard.at().map_or(again, |heard| heard + current.election);
                again.max(silent) + current.spread.mul_f64(share)
            }
        };
        if due <= env.now() {
            let trigger = raft.trigger();
            // With a pre-vote, which disturbs no leader that the others still hear.
            let done = if leads { trigger.heartbeat().await } else { trigger.elect(true).await };
            if done.is_err() {
                return End::Told;
            }
            (acted, share, is_start) = (env.now(), dice.random(), false);
            continue;
        }
        // A shorter time that is set meanwhile holds from the next look on.
        let look = due.saturating_duration_since(env.now()).min(current.lease * 2);
        if let Some(Err(_ended)) = env.timeout(look, metrics.changed()).await {
            return End::Told;
        }
    }
}
