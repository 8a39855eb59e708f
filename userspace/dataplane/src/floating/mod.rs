//! Announces floating IPs, in the background: runs their elections, or keeps their routes.
//!
//! It needs neither a manager nor the agent's attention, only the last plan. Before the first one
//! it changes nothing, so what an earlier daemon held stays.

mod announcer;
mod conflicts;
mod host;
mod replies;
mod shared;
mod socket;

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use shoal_loops::supervise;
use shoal_routing::Plan;
use shoal_routing::driver::FloatingReport;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::announcer::Announcer;
pub(crate) use self::host::{HostView, remove_all, remove_ceded};
use self::shared::{Status, Wanted};
use crate::bpf_maps::tables::Settings;

/// The announcer's task, which ends with this. The IPs that it holds stay.
pub(crate) struct FloatingIps {
    wanted: watch::Sender<Option<Wanted>>,
    status: Arc<Mutex<Status>>,
    _task: JoinSet<()>,
}

impl FloatingIps {
    /// * `maps` - where the flow table is pinned.
    pub(crate) fn start(
        host: watch::Receiver<Arc<HostView>>,
        settings: Settings,
        maps: PathBuf,
    ) -> std::io::Result<Self> {
        let (wanted, plans) = watch::channel(None);
        let (status, mut task) = (Arc::default(), JoinSet::new());
        let announcer = Announcer::new(settings, maps, Arc::clone(&status))?;
        task.spawn(supervise("floating-ips", announcer.run(plans, host)));
        Ok(Self { wanted, status, _task: task })
    }

    /// Follows a plan that the maps hold.
    pub(crate) fn follow(&self, plan: &Plan) {
        let next = Some(Wanted { node: plan.node, floating: plan.floating.clone() });
        if *self.wanted.borrow() != next {
            self.wanted.send_replace(next);
        }
    }

    pub(crate) fn reports(&self) -> Vec<FloatingReport> {
        self.status.lock().reports.clone()
    }

    pub(crate) fn trouble(&self) -> Option<String> {
        self.status.lock().trouble.clone()
    }
}
