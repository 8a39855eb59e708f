//! The known violations. Each names the open issue whose fix deletes its entry.
//!
//! They are reported, and fail a run only with `--strict`.

use std::collections::BTreeSet;

use super::step::Record;
use crate::clients::{Flow, Incident, Kind};
use crate::cluster::{Entry, Task, Tasks};
use crate::plan::{Feature, Host, Service};

/// What has happened to the rings, step by step.
#[derive(Default)]
pub struct History {
    web: Vec<usize>,
    edge: Vec<usize>,
    /// Whether the ring of `web` had a vacant place after the last step.
    has_vacancy: bool,
}

/// The entry that covers uneven load, given the task slots of `web`.
pub fn imbalance(slots: &BTreeSet<usize>) -> Option<&'static str> {
    has_vacancy(slots).then_some("issue 59: shares are uneven after a scale-down")
}

/// A scale-down may leave gaps between the task slots. The oldest tasks get their shares.
fn has_vacancy(slots: &BTreeSet<usize>) -> bool {
    slots.last().is_some_and(|last| *last > slots.len())
}

/// Spilling over changes a node's local ring, and cannot be seen from outside. Floating IPs do not
/// use that ring, and a node without a task has nothing to spill.
fn may_spill(record: &Record<'_>, entry: Entry) -> bool {
    let is_near = |task: &Task| task.service == entry.service && Some(task.host) == entry.host;
    record.features.contains(&Feature::Locality)
        && record.census.values().any(|(task, _)| is_near(task))
}

impl History {
    /// The entry that covers an incident of the last step.
    pub fn incident(
        &self,
        record: &Record<'_>,
        Incident { entry, kind, .. }: &Incident,
    ) -> Option<&'static str> {
        let changes = |flow| self.changes(record, *entry, flow);
        match kind {
            Kind::Broken(flow) | Kind::Stalled(flow) if changes(flow) > 1 => {
                Some("issue 59: connections break or stall after several changes of a ring")
            }
            Kind::Moved(flow) if changes(flow) > 0 => {
                Some("issue 59: UDP sessions and sticky clients move when a ring changes")
            }
            _ => None,
        }
    }

    /// * `slots` - the task slots of `web` after the step.
    pub fn add(&mut self, record: &Record<'_>, slots: &BTreeSet<usize>) {
        let step = record.step;
        let count =
            |tasks: &Tasks, service| tasks.values().filter(|it| it.service == service).count();
        let has_reboot = Host::ALL.into_iter().any(|host| step.reboots(host));
        for (service, changes) in [(Service::Web, &mut self.web), (Service::Edge, &mut self.edge)] {
            let [before, after] = [record.before, record.after].map(|it| count(it, service));
            let seen = record.census.values().filter(|(it, _)| it.service == service).count();
            // A replica's replacement inherits its ring slots, so a reboot is one change. The ring
            // of a global service changes twice: when the node leaves, and when it joins.
            let is_web = service == Service::Web;
            let is_lost = |it: &&Task| is_web && it.service == service && step.reboots(it.host);
            let lost = record.before.values().filter(is_lost).count();
            let kinds = [
                after != before,
                // Guarantee 12 ends at four times the replicas.
                after > 4 * before,
                seen > before.max(after) + lost,
                step.loses_packets(),
                // A node without history may choose other fallbacks for a vacant place.
                is_web && has_reboot && self.has_vacancy,
            ];
            changes.push(kinds.into_iter().filter(|it| *it).count());
        }
        self.has_vacancy = has_vacancy(slots);
    }

    /// How often a ring has changed during a flow's life.
    fn changes(&self, record: &Record<'_>, entry: Entry, flow: &Flow) -> usize {
        let lived = |steps: &[usize]| steps.iter().rev().take(flow.age + 1).sum::<usize>();
        match entry.service {
            Service::Web => lived(&self.web) + usize::from(may_spill(record, entry)),
            Service::Edge if !record.features.contains(&Feature::HostPorts) => lived(&self.edge),
            Service::Edge | Service::Db => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::{Duration, Instant};

    use super::*;
    use crate::actions::Times;
    use crate::clients::Census;
    use crate::plan::Host::{N1, N2, N3, N4};
    use crate::plan::Step;

    /// An incident in the last of some steps, of a flow to the task on `n1` that is as old as they.
    struct Case {
        service: Service,
        features: BTreeSet<Feature>,
        /// The ingress node; `None` for a floating IP.
        host: Option<Host>,
        slots: BTreeSet<usize>,
    }

    fn web() -> Case {
        let (features, slots) = (BTreeSet::new(), BTreeSet::from([1, 2, 3]));
        Case { service: Service::Web, features, host: None, slots }
    }

    impl Case {
        /// Tasks run on `n1` to `n3`. A step replaces those of hosts that it drains or reboots.
        fn is_known(&self, steps: &str, kind: fn(Flow) -> Kind) -> bool {
            let (service, now) = (self.service, Instant::now());
            let (mut history, mut known) = (History::default(), None);
            for (age, text) in steps.split(';').enumerate() {
                let step: Step = text.parse().unwrap();
                let task = |host: Host, is_new: bool| {
                    (format!("{host}{}", if is_new { "-new" } else { "" }), Task { service, host })
                };
                let before = Tasks::from([N1, N2, N3].map(|it| task(it, false)));
                let after = [N1, N2, N3].map(|it| task(it, step.reboots(it) || step.drains(it)));
                let after = Tasks::from(after);
                let census: Census =
                    before.iter().chain(&after).map(|(id, it)| (id.clone(), (*it, now))).collect();
                let ended = Some(now + Duration::from_secs(step.seconds));
                let blows = step.loses_packets().then_some(now..now).into_iter().collect();
                let record = Record {
                    features: &self.features,
                    step: &step,
                    times: Times { blows, ended },
                    before: &before,
                    census: &census,
                    after: &after,
                };
                history.add(&record, &self.slots);
                let address = SocketAddr::from(([192, 0, 2, 1], 80));
                let incident = Incident {
                    entry: Entry { service, address, host: self.host },
                    at: now,
                    kind: kind(Flow { task: N1.to_string(), age }),
                    detail: String::new(),
                };
                known = history.incident(&record, &incident);
            }
            known.is_some()
        }
    }

    #[test]
    fn locality_excuses_a_move_only_through_a_node_with_a_task() {
        let local = |host| Case { features: BTreeSet::from([Feature::Locality]), host, ..web() };
        assert!(local(Some(N2)).is_known("ban", Kind::Moved));
        assert!(!local(Some(N4)).is_known("ban", Kind::Moved));
        assert!(!local(None).is_known("ban", Kind::Moved));
        assert!(local(None).is_known("drain n2", Kind::Moved));
        assert!(!Case { host: Some(N2), ..web() }.is_known("ban", Kind::Moved));
    }

    #[test]
    fn a_reboot_is_one_change_of_a_replicated_service() {
        assert!(web().is_known("reboot n2 for 5s", Kind::Moved));
        assert!(!web().is_known("reboot n2 for 5s", Kind::Broken));
        assert!(web().is_known("drain n3; reboot n2 for 5s", Kind::Broken));
        assert!(web().is_known("drain n3 + reboot n2 for 5s", Kind::Broken));
    }

    #[test]
    fn a_reboot_is_two_changes_of_a_global_service_or_with_a_vacant_place() {
        assert!(Case { service: Service::Edge, ..web() }.is_known("reboot n2", Kind::Broken));
        let shrunk = Case { slots: BTreeSet::from([1, 2, 5]), ..web() };
        assert!(shrunk.is_known("ban; reboot n2", Kind::Broken));
        assert!(!web().is_known("ban; reboot n2", Kind::Broken));
    }

    #[test]
    fn no_outage_excuses_a_reset() {
        assert!(!web().is_known("cut n1 for 5s", Kind::Broken));
        assert!(!web().is_known("block n1 n2 + block n3 n1 + block n1 n4 for 5s", Kind::Broken));
        assert!(!web().is_known("cut n1 for 1s", Kind::Broken));
        assert!(!web().is_known("cut n2 for 5s", Kind::Broken));
        assert!(!web().is_known("block n1 n2 for 8s", Kind::Broken));
    }

    #[test]
    fn uneven_load_is_excused_only_while_task_slots_have_a_gap() {
        assert!(imbalance(&BTreeSet::from([1, 2, 5, 6])).is_some());
        assert!(imbalance(&BTreeSet::from([1, 2, 3, 4, 5, 6])).is_none());
        assert!(imbalance(&BTreeSet::from([1, 2])).is_none());
    }
}
