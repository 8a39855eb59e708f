//! The known violations. Each names the open issue whose fix deletes its entry.
//!
//! They are reported, and fail a run only with `--strict`.

use std::time::Duration;

use super::step::Record;
use crate::clients::{Flow, How, Incident, Kind};
use crate::cluster::Tasks;
use crate::plan::{Feature, Host, Service};

/// The shortest outage after which a host may count as down.
const DOWN_AFTER: Duration = Duration::from_secs(2);

/// What has happened to the rings, step by step.
#[derive(Default)]
pub struct History {
    web: Vec<usize>,
    edge: Vec<usize>,
    has_shrunk: bool,
}

impl History {
    /// The entry that covers an incident of the last step.
    pub fn incident(
        &self,
        record: &Record<'_>,
        Incident { entry, kind, .. }: &Incident,
    ) -> Option<&'static str> {
        let changes = |flow| self.changes(record, entry.service, flow);
        let outage =
            record.times.blows.first().zip(record.times.ended).map(|(blow, end)| end - blow.start);
        let is_daemon_away = Host::ALL.into_iter().any(|host| record.step.stops_daemon(host));
        match kind {
            Kind::Broken(flow) if record.is_cut_off(*entry, flow) && outage > Some(DOWN_AFTER) => {
                Some("issue 59: a host's outage resets connections to tasks that survive it")
            }
            Kind::Broken(flow) | Kind::Stalled(flow) if changes(flow) > 1 => {
                Some("issue 59: connections break or stall after several changes of a ring")
            }
            Kind::Moved(flow) if changes(flow) > 0 => {
                Some("issue 59: UDP sessions and sticky clients move when a ring changes")
            }
            Kind::Unresolved | Kind::Failed { how: How::Late, .. }
                if entry.service == Service::Edge && is_daemon_away =>
            {
                Some("issue 59: DNS queries fail while a daemon is down")
            }
            _ => None,
        }
    }

    /// The entry that covers uneven load.
    pub fn imbalance(&self) -> Option<&'static str> {
        self.has_shrunk.then_some("issue 59: shares are uneven after a scale-down")
    }

    pub fn add(&mut self, record: &Record<'_>) {
        let count =
            |tasks: &Tasks, service| tasks.values().filter(|it| it.service == service).count();
        for (service, changes) in [(Service::Web, &mut self.web), (Service::Edge, &mut self.edge)] {
            let [before, after] = [record.before, record.after].map(|it| count(it, service));
            let seen = record.census.values().filter(|(it, _)| it.service == service).count();
            // Guarantee 12 ends at four times the replicas.
            let kinds = [
                after != before,
                after > 4 * before,
                seen > before.max(after),
                record.step.loses_packets(),
            ];
            changes.push(kinds.into_iter().filter(|it| *it).count());
            self.has_shrunk |= after < before;
        }
    }

    /// How often a ring has changed during a flow's life.
    fn changes(&self, record: &Record<'_>, service: Service, flow: &Flow) -> usize {
        let lived = |steps: &[usize]| steps.iter().rev().take(flow.age + 1).sum::<usize>();
        match service {
            // Spilling over changes a ring, and cannot be seen from outside.
            Service::Web => {
                lived(&self.web) + usize::from(record.features.contains(&Feature::Locality))
            }
            Service::Edge if !record.features.contains(&Feature::HostPorts) => lived(&self.edge),
            Service::Edge | Service::Db => 0,
        }
    }
}
