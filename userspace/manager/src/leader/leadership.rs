//! What the leader's loop needs in every term.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_api::JoinRequest;
use shoal_control::Founding;

use super::clock::Clocks;
use super::{LastHeard, Mailbox, Reply};
use crate::consensus::state_machine::Raft;
use crate::consensus::state_machine::View;
use crate::consensus::timing::AdaptiveTiming;
use crate::consensus::types::Real;
use crate::platform::{Env, Platform};

/// What the supervisor of the loop needs.
pub struct Leadership<P: Platform = Real> {
    /// The Raft node.
    pub raft: Raft<P>,
    /// Clocks, timers and chance.
    pub env: Env,
    /// This manager's Raft id.
    pub raft_id: u64,
    /// The store.
    pub view: Arc<View>,
    /// Where commands are handed in.
    pub mailbox: Mailbox,
    /// The leader before.
    pub last_heard: LastHeard,
    /// What time the other managers have.
    pub clocks: Clocks,
    /// What the cluster starts from that this manager founds.
    pub bootstrap: Option<Founding>,
    /// This manager's node, when it goes on alone and the store does not say so yet.
    pub forced: Option<JoinRequest>,
    /// Who waits for the cluster to be founded.
    pub founding: Mutex<Option<Reply>>,
    /// How often an agent must send a heartbeat, where the cluster's spec says nothing.
    pub agent_heartbeat: Duration,
    /// How long the other managers are waited for.
    pub timing: AdaptiveTiming,
}
