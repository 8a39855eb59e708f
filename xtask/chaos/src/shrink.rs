//! Shortens a plan that fails.

use crate::plan::Plan;

/// Removes features, steps and overlapping actions for as long as the plan still fails. A try takes
/// a minute, so each removal is tried once, and the large ones first.
pub fn shrink(mut plan: Plan, mut fails: impl FnMut(&Plan) -> bool) -> Plan {
    let mut tried = vec![plan.clone()];
    let mut attempt = |plan: &mut Plan, edit: &dyn Fn(&mut Plan)| {
        let mut smaller = plan.clone();
        edit(&mut smaller);
        let is_whole =
            !smaller.steps.is_empty() && smaller.steps.iter().all(|it| !it.actions.is_empty());
        if is_whole && smaller.validate().is_ok() && !tried.contains(&smaller) {
            tried.push(smaller.clone());
            if fails(&smaller) {
                *plan = smaller;
            }
        }
    };
    attempt(&mut plan, &|it| drop(it.steps.drain(..it.steps.len() - 1)));
    for step in (0..plan.steps.len()).rev() {
        attempt(&mut plan, &|it| drop(it.steps.remove(step)));
    }
    for step in 0..plan.steps.len() {
        for action in (0..plan.steps[step].actions.len()).rev() {
            attempt(&mut plan, &|it| _ = it.steps[step].actions.remove(action));
        }
    }
    attempt(&mut plan, &|it| it.features.clear());
    for feature in plan.features.clone() {
        attempt(&mut plan, &|it| _ = it.features.remove(&feature));
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Feature;

    #[test]
    fn only_what_a_failure_needs_is_left() {
        let steps = "ban; scale 4 + cut n1 for 2s; update; drain n2 + reboot n2; rotate".split(';');
        let plan = Plan {
            features: [Feature::FloatingIp, Feature::Xdp].into(),
            steps: steps.map(|it| it.parse().unwrap()).collect(),
        };
        let needs = ["floating-ip", "scale 4", "reboot n2"];
        let short = shrink(plan, |it| needs.iter().all(|word| it.to_string().contains(word)));
        assert_eq!(short.to_string(), "--features floating-ip --steps 'scale 4 for 2s; reboot n2'");
    }
}
