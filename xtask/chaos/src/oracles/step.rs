//! Judges a step: which incidents and stopped tasks its actions explain, and which they do not.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::actions::Times;
use crate::clients::{Census, Flow, How, Incident, Kind};
use crate::cluster::{Entry, Task, Tasks};
use crate::plan::{Action, Feature, Oracle, Service, Step, join};

/// A process closes its sockets shortly before it disappears.
const EXIT: Duration = Duration::from_millis(200);
/// For new connections to avoid a failed host. Guarantee 16 has 500 ms, on a machine that is idle.
const FAILOVER: Duration = Duration::from_secs(2);
/// For a host to serve again after its link is back or its daemon has started.
pub const RECOVERY: Duration = Duration::from_secs(15);

/// By how many replicas the autoscaler may change `web`.
const AUTOSCALING_RANGE: usize = 2;

/// All that was observed of a step.
pub struct Record<'a> {
    pub features: &'a BTreeSet<Feature>,
    pub step: &'a Step,
    pub times: Times,
    pub before: &'a Tasks,
    pub census: &'a Census,
    pub after: &'a Tasks,
}

impl Record<'_> {
    /// The oracle that an incident violates, if any.
    pub fn judge(&self, Incident { entry, at, kind, .. }: &Incident) -> Option<Oracle> {
        let step = self.step;
        let is_sidelined = |flow: &Flow| self.times.sidelined.as_ref() == Some(&flow.task);
        let (oracle, is_explained) = match kind {
            Kind::Failed { began, how } => {
                (Oracle::Requests, self.may_fail(*entry, *began..*at, *how))
            }
            Kind::Unresolved => {
                (Oracle::Names, step.loses_packets() || !self.stays_up(Service::Web))
            }
            Kind::Broken(flow) => {
                // A host that boots has no published ports yet.
                let is_address_down = entry.host.is_some_and(|host| step.reboots(host));
                (Oracle::Connections, is_address_down || !self.lives(flow, *at))
            }
            Kind::Stalled(flow) => {
                let is_frozen = is_sidelined(flow) && step.actions.contains(&Action::FreezeTask);
                (Oracle::Connections, is_frozen || self.is_cut_off(*entry, flow))
            }
            // Sticky clients leave a task when it drains.
            Kind::Moved(flow) => (
                Oracle::Moves,
                !self.after.contains_key(&flow.task)
                    || is_sidelined(flow)
                    || self.is_cut_off(*entry, flow),
            ),
            Kind::Silent => (Oracle::Sessions, false),
            Kind::Admitted | Kind::Misdirected => (Oracle::Access, false),
            Kind::Lost => (Oracle::Rows, false),
        };
        (!is_explained).then_some(oracle)
    }

    /// Whether a flow's task outlived a moment. One that was replaced while its host was
    /// disconnected did not, although it runs until the host hears of that.
    fn lives(&self, flow: &Flow, at: Instant) -> bool {
        if let Some(host) = flow.forwarder() {
            // One that drains is removed when its host is down.
            return !self.step.disconnects(host);
        }
        self.census.get(&flow.task).is_some_and(|(task, last_seen)| {
            *last_seen > at + EXIT
                && (self.after.contains_key(&flow.task) || !self.step.disconnects(task.host))
        })
    }

    fn is_cut_off(&self, entry: Entry, flow: &Flow) -> bool {
        let hosts =
            [entry.host, flow.forwarder(), self.census.get(&flow.task).map(|(task, _)| task.host)];
        hosts.into_iter().flatten().any(|host| self.step.disconnects(host))
    }

    fn may_fail(&self, entry: Entry, request: Range<Instant>, how: How) -> bool {
        let (step, times) = (self.step, &self.times);
        let meets =
            |blow: &Range<Instant>| request.end > blow.start && request.start < blow.end + FAILOVER;
        // A call may start on a partitioned node.
        let is_partitioned =
            step.has(|it| matches!(it, Action::Block(..))) && entry.service == Service::Edge;
        let is_cut_off = (is_partitioned || entry.host.is_some_and(|it| step.disconnects(it)))
            && times.ended.is_none_or(|ended| request.start < ended + RECOVERY);
        let is_down = !self.stays_up(entry.service)
            || entry.service == Service::Edge && !self.stays_up(Service::Web);
        times.blows.iter().any(meets)
            || is_cut_off
            || self.is_unpublished(entry)
            || is_down && (how != How::Ignored || step.loses_packets())
    }

    /// Whether the step may leave an address without the port. The host's firewall drops such
    /// requests.
    pub fn is_unpublished(&self, entry: Entry) -> bool {
        match (entry.service, entry.host) {
            (Service::Db, _) => self.step.actions.contains(&Action::RemoveDb),
            (service @ Service::Edge, Some(host))
                if self.features.contains(&Feature::HostPorts) =>
            {
                self.must_leave(Task { service, host }) || self.victims(service) > 0
            }
            _ => false,
        }
    }

    /// Whether some task of a service can serve at every moment of the step.
    fn stays_up(&self, service: Service) -> bool {
        if service == Service::Legacy {
            return !self.step.actions.contains(&Action::Blackout);
        }
        let of_it = || self.before.values().filter(|it| it.service == service);
        let lost =
            of_it().filter(|it| self.step.disconnects(it.host) || self.must_leave(**it)).count();
        let is_updated = service == Service::Web
            && self.step.has(|it| matches!(it, Action::Update | Action::Canary));
        of_it().count()
            > lost + self.victims(service) + self.surplus(service) + usize::from(is_updated)
    }

    /// Whether what happens to its host may end a task.
    fn must_leave(&self, Task { service, host }: Task) -> bool {
        let is_stateless = service == Service::Web && !self.features.contains(&Feature::Volumes);
        self.step.reboots(host)
            || self.step.drains(host) && service != Service::Db
            || self.step.actions.contains(&Action::Cut(host)) && is_stateless
    }

    /// How many of a service's tasks the actions hit, wherever those run.
    fn victims(&self, service: Service) -> usize {
        let hits = |action: &&Action| match **action {
            Action::BadImage(it) | Action::CrashLoop(it) | Action::KillTask(it) => it == service,
            Action::StopDb | Action::RemoveDb | Action::MoveDb(_) => service == Service::Db,
            _ => false,
        };
        self.step.actions.iter().filter(hits).count()
    }

    /// How many tasks a scale-down has removed.
    fn surplus(&self, service: Service) -> usize {
        let count = |tasks: &Tasks| tasks.values().filter(|it| it.service == service).count();
        let is_autoscaled = self.features.contains(&Feature::Autoscaling);
        let is_scaled = self.step.has(|it| matches!(it, Action::Scale(_)));
        let net = count(self.before).saturating_sub(count(self.after));
        match service {
            // The autoscaler may shrink it within its old range, just before the step raises that.
            Service::Web if is_autoscaled && is_scaled => net.max(AUTOSCALING_RANGE),
            Service::Web if is_autoscaled || is_scaled => net,
            _ => 0,
        }
    }

    /// Names the tasks of a service that were stopped, if they are more than the step explains.
    pub fn stopped(&self, service: Service) -> Option<String> {
        let is_release = |it| matches!(it, Action::Update | Action::StartFirst | Action::Canary);
        if service == Service::Web && self.step.has(is_release) {
            return None;
        }
        let gone = self.before.iter().filter(|(id, task)| {
            task.service == service && !self.after.contains_key(*id) && !self.must_leave(**task)
        });
        let gone: Vec<_> = gone.map(|(id, task)| format!("{id} on {}", task.host)).collect();
        let explained = self.victims(service) + self.surplus(service);
        (gone.len() > explained).then(|| {
            format!(
                "the step explains {explained} of these stopped tasks of {service}: {}",
                join(gone, ", ")
            )
        })
    }
}
