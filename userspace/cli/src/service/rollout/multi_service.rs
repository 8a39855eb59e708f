//! Multi-service rollouts: waits until several services have converged, with a line for each.

use std::collections::BTreeMap;

use shoal_client::Client;
use shoal_client::rollout::convergence::Convergence;
use shoal_client::rollout::{
    Awaited, Decision, Operation, Report, Rollout, explain_failure, wait_for_backends,
};

use super::not_run;
use crate::service::flags::WaitPolicy;
use crate::service::progress::{Progress, overall};
use crate::service::warnings;
use crate::warn;

/// Waits until all services have converged and shows how far they are. Goes on after an error.
/// False if Ctrl-C ended the waiting.
///
/// # Errors
/// One line for each service that does not come to be, or why the managers do not answer.
pub async fn wait_all(
    client: &Client,
    services: Vec<Awaited>,
    policy: WaitPolicy,
) -> anyhow::Result<bool> {
    let written: Vec<_> = services.iter().map(|it| it.service.clone()).collect();
    let mut progress = Progress::new(policy.quiet);
    let mut left = Unconverged::new();
    let outcome = tokio::select! {
        outcome = follow(client, services, &mut progress, &mut left) => outcome.map(|()| true),
        over = policy.over() => Err(late(&over, &left)),
        signal = tokio::signal::ctrl_c() => signal.map(|()| false).map_err(Into::into),
    };
    progress.stop();
    if outcome.is_err() {
        warnings::of_automatic_rollbacks(client, &written).await;
    }
    outcome
}

/// What is not there yet: names of services, and how far each is or why it does not come.
type Unconverged = BTreeMap<String, String>;

fn late(over: &anyhow::Error, left: &Unconverged) -> anyhow::Error {
    let lines = left.iter().map(|(name, line)| format!("\nservice {name}: {line}"));
    anyhow::anyhow!("{over}{}", lines.collect::<String>())
}

async fn follow(
    client: &Client,
    services: Vec<Awaited>,
    progress: &mut Progress,
    left: &mut Unconverged,
) -> anyhow::Result<()> {
    let (services, scheduled): (Vec<_>, Vec<_>) =
        services.into_iter().partition(|it| it.starts_tasks(Operation::Change));
    for job in scheduled.iter().filter(|it| it.changed) {
        progress.tell(&not_run(&job.service));
    }
    let (mut failed, mut stopped) = (Vec::new(), Vec::new());
    for awaited in services.iter().filter(|it| it.changed) {
        let checked = wait_for_backends(client, &awaited.service, warn::print).await;
        failed.extend(checked.err().map(|it| it.to_string()));
    }
    let mut rollout = Rollout::new(client, &services, Operation::Change);
    while let Some(reports) = rollout.poll().await? {
        for (service, report) in reports {
            let name = service.name();
            let ((line, stays), has_flaw) = match report {
                Report::Removed => ((Err("it was removed".to_owned()), false), false),
                Report::Unchanged => {
                    left.remove(name);
                    continue;
                }
                Report::Progress(it, next) => {
                    super::warn_of_wait(service, &it);
                    (tell(&it, &next), it.lack().is_some() || it.desired.is_none())
                }
            };
            let has_failed = line.is_err();
            let line = line.unwrap_or_else(|reason| reason);
            match has_flaw && !stays && !has_failed {
                true => progress.warn(&format!("{name}: {line}")),
                false => progress.tell(&format!("{name}: {line}")),
            }
            if has_failed {
                stopped.push((service, format!("service {name}: {line}")));
            }
            if stays || has_failed {
                left.insert(name.to_owned(), line);
            } else {
                left.remove(name);
            }
        }
    }
    for (service, line) in stopped {
        failed.extend([line, explain_failure(client, service).await]);
    }
    anyhow::ensure!(failed.is_empty(), failed.join("\n"));
    Ok(())
}

/// How far a service is, and whether it is waited for.
fn tell(convergence: &Convergence, next: &Decision) -> (Result<String, String>, bool) {
    let lines = overall(convergence);
    let count = lines.first().and_then(|line| line.split_once(": ")).map_or("", |(_, count)| count);
    let line = match next {
        Decision::Done => return (Ok(convergence.verdict()), false),
        Decision::Stop(reason) => return (Err(reason.clone()), false),
        Decision::Nowhere => {
            let line = "no suitable node; its tasks start as soon as one is available";
            let why =
                convergence.nowhere.as_ref().map(|why| format!(" ({why})")).unwrap_or_default();
            return (Ok(format!("{line}{why}")), false);
        }
        Decision::Watch(_) => format!("{count}, verifying that they are stable"),
        _ => match [&convergence.member_wait, &convergence.refusing, &convergence.stuck]
            .into_iter()
            .flatten()
            .next()
        {
            Some(reason) => format!("{count} ({})", reason.replace('\n', " ")),
            None => count.to_owned(),
        },
    };
    (Ok(line), true)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shoal_api::TaskState;

    use super::*;
    use shoal_client::rollout::convergence::{SlotId, SlotState};

    #[test]
    fn who_waited_too_long_hears_for_what() {
        let over = anyhow::anyhow!("not converged after 30s");
        let left = [("db", "0 out of 1 tasks"), ("web", "1 out of 3 tasks")];
        let left = left.map(|(name, line)| (name.to_owned(), line.to_owned())).into();
        let told = "not converged after 30s\nservice db: 0 out of 1 tasks\n\
                    service web: 1 out of 3 tasks";
        assert_eq!(late(&over, &left).to_string(), told);
    }

    #[test]
    fn a_line_says_how_far_a_service_is_and_why_it_waits() {
        let check = |convergence: &Convergence, next: Decision, expected: &str, stays| {
            assert_eq!(tell(convergence, &next), (Ok(expected.to_owned()), stays));
        };
        let some = Convergence { done: 1, desired: Some(3), ..Convergence::default() };
        check(&some, Decision::Wait, "1 out of 3 tasks", true);
        check(
            &some,
            Decision::Watch(Duration::ZERO),
            "1 out of 3 tasks, verifying that they are stable",
            true,
        );
        check(&some, Decision::Done, "converged", false);
        let err = "nothing listens on port 80".to_owned();
        let slots = vec![SlotState { slot: SlotId::Slot(1), state: TaskState::Running, err }];
        let deaf = Convergence { slots, ..some.clone() };
        check(&deaf, Decision::Done, "converged, but nothing listens on port 80", false);
        let nowhere = Convergence { nowhere: Some("n1 is down".into()), ..Convergence::default() };
        let told = "no suitable node; its tasks start as soon as one is available (n1 is down)";
        check(&nowhere, Decision::Nowhere, told, false);
        let stuck = Convergence { stuck: Some("no suitable\nnode".into()), ..some };
        check(&stuck, Decision::Wait, "1 out of 3 tasks (no suitable node)", true);
    }
}
