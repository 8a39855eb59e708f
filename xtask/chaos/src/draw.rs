//! Draws a plan from a seed.

use clap::ValueEnum as _;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::plan::{Action, Feature, Host, Plan, PolicyEdit, REPLICAS, Service, Step};

/// Sets the stream of policy edits apart, so that they change nothing else that a seed draws.
const POLICY_STREAM: u64 = 1 << 50;

struct Dice(Xoshiro256PlusPlus);

/// A longer plan of the same seed begins with the shorter one.
pub fn plan(seed: u64, length: usize) -> Plan {
    let mut dice = Dice(Xoshiro256PlusPlus::seed_from_u64(seed));
    // Not by the dice, so that the fixed seeds keep their steps, and long runs have both forms.
    let (is_tunnel_only, has_readiness) = (seed % 5 == 2, seed % 7 < 3);
    let has_policy = seed % 37 > 18;
    let features = Feature::value_variants().iter().copied().filter(|it| it.cloud().is_none());
    let features = features.filter(|it| match it {
        Feature::TunnelOnly => is_tunnel_only,
        Feature::Readiness => has_readiness,
        Feature::External => seed.is_multiple_of(3),
        Feature::ScarcePorts => seed % 9 == 3,
        Feature::SmallTable => seed % 13 < 4,
        Feature::Busy => seed % 17 < 5,
        Feature::Intruder => seed % 2 == 1,
        Feature::WrongClock => seed % 19 < 6,
        Feature::ProxyProtocol => seed.is_multiple_of(9),
        Feature::Connections => seed % 23 > 15,
        Feature::Flood => seed % 29 > 20,
        Feature::Policy => has_policy,
        Feature::StackRules => has_policy && seed % 8 > 3,
        Feature::PortRanges => has_policy && seed % 16 < 8,
        _ => dice.0.random(),
    });
    let mut plan = Plan { features: features.collect(), steps: Vec::new() };
    for pair in Feature::CONFLICTS {
        if pair.iter().all(|it| plan.features.contains(it)) {
            plan.features.remove(&dice.pick(&pair));
        }
    }
    // The hosts share two CPUs, which `wireguard-go` already keeps busy without a flood.
    if plan.features.contains(&Feature::Encryption) {
        plan.features.remove(&Feature::Flood);
    }
    if let Some(cloud) = Feature::CLOUDS.get((seed % 11) as usize) {
        plan.features.retain(|it| !cloud.rules_out(*it));
        plan.features.insert(*cloud);
    }
    plan.steps = (0..length).map(|_| dice.step(&plan)).collect();
    if has_policy {
        let mut dice = Dice(Xoshiro256PlusPlus::seed_from_u64(seed ^ POLICY_STREAM));
        plan.steps.iter_mut().for_each(|step| dice.add_policy_edit(step));
    }
    plan
}

impl Dice {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.0).expect("there is a choice")
    }

    fn step(&mut self, plan: &Plan) -> Step {
        let host = self.pick(&Host::ALL);
        let (change, fault) = (self.change(plan), self.fault(plan, host));
        // Below and above the 3 s after which a host is down.
        let outage = self.pick(&[1, 2, 5, 8]);
        let has_readiness = plan.features.contains(&Feature::Readiness);
        let (actions, seconds) = match self.0.random_range(0..20) {
            0 if has_readiness => (vec![Action::DrainTask, fault], outage),
            1 if plan.features.contains(&Feature::External) => {
                (vec![Action::RemoveBackend, fault], outage)
            }
            4 if has_readiness => (vec![Action::FreezeTask], 10),
            0..4 => (vec![change], 0),
            4..8 => (vec![fault], outage),
            8 => (vec![change, fault], outage),
            9 => (vec![fault, change], outage),
            10 | 11 => (vec![Action::Drain(host)], 3),
            12 => (vec![Action::Drain(host), self.pick(&[Action::Reboot(host), change])], 3),
            13 | 14 => {
                let service = self.pick(&[Service::Web, Service::Db]);
                let mistake = self.pick(&[Action::BadImage(service), Action::CrashLoop(service)]);
                let edits = [None, Some(Action::Ban), Some(self.scale())];
                // The longer one outlasts the task history.
                ([mistake].into_iter().chain(self.pick(&edits)).collect(), self.pick(&[3, 8, 35]))
            }
            15 if plan.features.contains(&Feature::Volumes) => (vec![Action::MoveDb(host)], 0),
            15 | 16 => (vec![self.pick(&[Action::StopDb, Action::RemoveDb])], 3),
            17 => (vec![Action::KillTask(self.pick(&Service::WITH_TASKS))], 0),
            18 => (vec![self.pick(&[Action::Ban, Action::Rotate, Action::Blackout])], 2),
            _ => (vec![self.scale()], 0),
        };
        Step { actions, seconds }
    }

    /// Most steps get no edit that admits the stranger, because the oracle excuses it meanwhile.
    fn add_policy_edit(&mut self, step: &mut Step) {
        let opening = self.pick(&[PolicyEdit::Grant, PolicyEdit::LogOnly, PolicyEdit::Lift]);
        let edit = self.pick(&[None, None, Some(PolicyEdit::Revoke), Some(opening)]);
        let is_last: bool = self.0.random();
        let Some(edit) = edit else { return };
        step.actions.push(Action::Policy(edit));
        if !is_last || step.validate().is_err() {
            step.actions.rotate_right(1);
        }
    }

    fn scale(&mut self) -> Action {
        Action::Scale(self.0.random_range(REPLICAS))
    }

    fn change(&mut self, plan: &Plan) -> Action {
        let scale = self.scale();
        let third = if plan.features.contains(&Feature::Canary) { Action::Canary } else { scale };
        self.pick(&[scale, scale, Action::Update, Action::StartFirst, third, third])
    }

    fn fault(&mut self, plan: &Plan, host: Host) -> Action {
        let others: Vec<_> = Host::ALL.into_iter().filter(|it| *it != host).collect();
        let daemon = self.pick(&[Action::Restart(host), Action::Kill(host), Action::Freeze(host)]);
        let daemon =
            if plan.features.contains(&Feature::WrongClock) { Action::Skew(host) } else { daemon };
        let block = Action::Block(host, self.pick(&others));
        self.pick(&[daemon, block, Action::Cut(host), Action::Reboot(host)])
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn drawn_plans_are_valid_replay_from_their_text_and_have_all_documented_actions() {
        let mut verbs = BTreeSet::from(["plant".to_owned()]);
        for seed in 0..200 {
            let drawn = plan(seed, 10);
            drawn.validate().unwrap();
            assert_eq!(drawn.steps[..4], plan(seed, 4).steps);
            for step in drawn.steps {
                assert_eq!(step.to_string().parse::<Step>().unwrap(), step);
                let verb = |it: &Action| it.to_string().split(' ').next().unwrap().to_owned();
                verbs.extend(step.actions.iter().map(verb));
            }
        }
        let page =
            std::fs::read_to_string(shoal_tests::root().join("docs/design/chaos.md")).unwrap();
        let section = page.split("\n## ").find(|it| it.starts_with("Steps")).unwrap();
        let rows =
            section.lines().filter_map(|it| it.strip_prefix("| `")?.split([' ', '`']).next());
        assert_eq!(verbs, rows.map(str::to_owned).collect());
    }
}
