//! The reason why a task is unschedulable, in Docker's wording.
//!
//! Source: `SwarmKit`, manager/scheduler/filter.go.

use std::fmt;

use crate::{Exclusion, SchedulerFilter as Filter, Task, TaskState, Unschedulable};

impl Task {
    /// Why the task is pending, if the scheduler has found no node for it.
    #[must_use]
    pub fn unschedulable(&self) -> Option<&Unschedulable> {
        self.unschedulable.as_ref().filter(|_| self.state() == TaskState::Pending)
    }
}

/// `no suitable node (insufficient resources on 3 nodes; …)`.
impl fmt::Display for Unschedulable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts: Vec<_> = self.exclusions.iter().copied().map(Exclusion::text).collect();
        if texts.is_empty() {
            return f.write_str("no suitable node");
        }
        write!(f, "no suitable node ({})", texts.join("; "))
    }
}

impl Exclusion {
    /// `insufficient resources on 3 nodes`.
    #[must_use]
    pub fn text(self) -> String {
        let nodes =
            if self.nodes == 1 { "1 node".to_owned() } else { format!("{} nodes", self.nodes) };
        match self.filter() {
            Filter::Ready => format!("{nodes} not available for new tasks"),
            Filter::DiskFull => format!("disk full on {nodes}"),
            Filter::DiskReadOnly => format!("disk read-only on {nodes}"),
            Filter::Runtime => format!("no Docker Engine responds on {nodes}"),
            Filter::Resource => format!("insufficient resources on {nodes}"),
            Filter::Plugin => format!("missing plugin on {nodes}"),
            Filter::Constraint => format!("scheduling constraints not satisfied on {nodes}"),
            Filter::Platform => format!("unsupported platform on {nodes}"),
            Filter::HostPort => format!("host-mode port already in use on {nodes}"),
            Filter::MaxReplicas => "max replicas per node limit exceed".to_owned(),
            Filter::Wireguard => format!("no WireGuard for an encrypted network on {nodes}"),
            Filter::FeatureLevel => format!("release too old for the task's options on {nodes}"),
            Filter::Volume => "volume not available".to_owned(),
        }
    }
}
