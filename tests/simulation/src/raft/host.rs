//! A machine: a disk, clocks, and what runs on it while the power is on.

use std::sync::Arc;

use parking_lot::Mutex;

use super::clock::HostClock;
use super::disk::Disk;
use super::manager::{Running, Start};
use crate::agent::Agent;

/// One machine.
pub(super) struct Host {
    pub(super) number: u32,
    pub(super) disk: Arc<Disk>,
    pub(super) clock: HostClock,
    pub(super) running: Mutex<Option<Arc<Running>>>,
    pub(super) state: Mutex<HostState>,
    /// The agent of its node, with the tasks that run here.
    pub(super) agent: Mutex<Agent>,
}

/// What a machine is in the cluster.
#[derive(Default)]
pub(super) struct HostState {
    /// The daemon runs.
    pub(super) powered: bool,
    /// It does not, but the kernel and the tasks do.
    pub(super) daemon_died: bool,
    /// Goes up whenever the daemon ends.
    pub(super) starts: u64,
    /// Goes up when the power fails: what ran before does not run any more.
    pub(super) boots: u64,
    /// Its node, once it has joined.
    pub(super) node_id: Option<String>,
    /// How its manager is started; `None` on a worker.
    pub(super) manager: Option<Start>,
    /// How many nodes it has been.
    pub(super) nodes: u64,
}

impl Host {
    pub(super) fn new(number: u32, rate: u64) -> Self {
        let state = HostState { powered: true, ..HostState::default() };
        Self {
            number,
            disk: Arc::default(),
            clock: HostClock::new(rate),
            running: Mutex::new(None),
            state: Mutex::new(state),
            agent: Mutex::default(),
        }
    }

    pub(super) fn is_powered(&self) -> bool {
        self.state.lock().powered
    }

    pub(super) fn has_kernel(&self) -> bool {
        let state = self.state.lock();
        state.powered || state.daemon_died
    }

    pub(super) fn is_member(&self) -> bool {
        self.state.lock().node_id.is_some()
    }
}
