//! A task that the policy of `web` forbids never gets through, except while a node may still have
//! rules that allowed it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::step::RECOVERY;
use crate::actions::{PolicyChange, Times};
use crate::clients::callers::Passage;
use crate::plan::{Host, Step, join};
use crate::rules::Admitted;

/// For a change that the command did not wait for to reach the kernels of a healthy cluster.
const PROPAGATION: Duration = Duration::from_secs(3);

/// The changes of the policy in all steps so far, each with the time by which each host has it.
#[derive(Default)]
pub struct History(Vec<(PolicyChange, [Instant; Host::ALL.len()])>);

impl History {
    /// Adds the changes of a step. Its faults also delay earlier ones that were still on their way.
    pub fn add(&mut self, step: &Step, started: Instant, times: &Times) {
        self.0.extend(times.policy_changes.iter().map(|change| {
            let delay = if change.is_confirmed { Duration::ZERO } else { PROPAGATION };
            (change.clone(), Host::ALL.map(|_| change.command.end + delay))
        }));
        let is_hit = |host| step.disconnects(host) || step.stops_daemon(host);
        let may_lose_leader = Host::MANAGERS.into_iter().any(is_hit);
        let ended = times.ended.unwrap_or_else(Instant::now);
        for (change, deadlines) in self.0.iter_mut().filter(|(it, _)| !it.is_confirmed) {
            for (host, deadline) in Host::ALL.into_iter().zip(deadlines) {
                if *deadline > started && is_hit(host) {
                    *deadline = ended + RECOVERY;
                } else if *deadline > started && may_lose_leader {
                    *deadline = (change.command.end + RECOVERY).max(*deadline);
                }
            }
        }
    }

    /// Names the calls that got through although they were forbidden, if there are any.
    pub fn breaches(&self, passages: &[Passage], started: Instant) -> Option<String> {
        let mut ways = BTreeMap::<_, Vec<_>>::new();
        for passage in passages.iter().filter(|it| !self.allows(it)) {
            ways.entry((passage.caller, passage.way)).or_default().push(passage);
        }
        let lines = ways.iter().map(|((caller, way), all)| {
            let Passage { address, host, time, .. } = all[0];
            let host = host.map(|it| format!(" on {it}")).unwrap_or_default();
            let (count, after) = (all.len(), time.end.saturating_duration_since(started));
            format!(
                "{caller} got through by {way} {count} times, first after {after:.1?} at \
                 {address}{host}"
            )
        });
        (!ways.is_empty()).then(|| join(lines, "; "))
    }

    /// Whether the called host may have had rules that admit the caller, at some moment of a call.
    fn allows(&self, Passage { caller, host, time, .. }: &Passage) -> bool {
        let is_replaced = |next: usize| {
            self.0.get(next).is_some_and(|(_, deadlines)| {
                let mut hosts = Host::ALL.into_iter().zip(deadlines);
                hosts.all(|(it, by)| *by < time.start || host.is_some_and(|host| host != it))
            })
        };
        let begun = self.0.iter().map(|(it, _)| it).take_while(|it| it.command.start < time.end);
        let versions = [Admitted::USUALLY].into_iter().chain(begun.map(|it| it.admitted));
        versions.enumerate().any(|(next, admitted)| admitted.has(*caller) && !is_replaced(next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::callers::Way;
    use crate::plan::{Action, Caller};

    /// The seconds, up to 60, in which a caller may reach a host. The step's edit is made in second
    /// 10 and undone in second 20, and the step ends at 30.
    fn open(step: &str, is_confirmed: bool, caller: Caller, host: Host) -> Vec<u64> {
        let (step, started): (Step, _) = (step.parse().unwrap(), Instant::now());
        let at = |millis| started + Duration::from_millis(millis);
        let change = |admitted, from| PolicyChange {
            admitted,
            command: at(from)..at(from + 900),
            is_confirmed,
        };
        let mut times = Times { ended: Some(at(30_000)), ..Times::default() };
        if let Some(Action::Policy(edit)) = step.actions.last() {
            times.policy_changes =
                vec![change(Admitted::during(*edit), 10_000), change(Admitted::USUALLY, 20_000)];
        }
        let mut history = History::default();
        history.add(&step, started, &times);
        let is_open = |second: &u64| {
            let (way, address) = (Way { is_tcp: true, is_virtual: true }, [10, 0, 1, 2].into());
            let time = at(second * 1_000 + 100)..at(second * 1_000 + 200);
            history.allows(&Passage { caller, way, address, host: Some(host), time })
        };
        (0..60).filter(is_open).collect()
    }

    #[test]
    fn a_caller_may_pass_only_while_the_called_host_may_have_rules_that_admit_it() {
        let stranger = |step, is_confirmed, host| open(step, is_confirmed, Caller::Stranger, host);
        assert_eq!(stranger("cut n4", false, Host::N4), [0; 0]);
        assert_eq!(stranger("revoke", false, Host::N1), [0; 0]);
        assert_eq!(stranger("grant", true, Host::N1), Vec::from_iter(10..=20));
        assert_eq!(stranger("cut n4 + lift", false, Host::N1), Vec::from_iter(10..=23));
        assert_eq!(stranger("cut n4 + lift", false, Host::N4), Vec::from_iter(10..=44));
        assert_eq!(stranger("kill n2 + log-only", false, Host::N1), Vec::from_iter(10..=35));
        let guest = open("revoke", true, Caller::Guest, Host::N1);
        assert_eq!(guest, Vec::from_iter((0..=10).chain(20..60)));
    }
}
