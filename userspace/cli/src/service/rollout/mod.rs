//! Shows a service's rollout until it has ended. The exit code says whether the change has taken
//! effect.
//!
//! Ctrl-C ends the waiting, and not the change.

mod multi_service;

use anyhow::bail;
use shoal_api::Service;
use shoal_client::Client;
use shoal_client::rollout::convergence::Convergence;
use shoal_client::rollout::{
    Awaited, Decision, Operation, Report, Rollout, explain_failure, wait_for_backends,
};
use shoal_docker_model::human::{ahead, now_ns, rfc3339};

use super::flags::WaitPolicy;
use super::progress::Progress;
use crate::warn;

pub use multi_service::wait_all;

/// Waits until the service has converged and shows how far it is.
///
/// # Errors
/// The service went away, its update was paused or taken back, its tasks keep failing or do not
/// come, or the managers stopped to answer.
pub async fn wait(
    client: &Client,
    service: Service,
    operation: Operation,
    policy: WaitPolicy,
) -> anyhow::Result<()> {
    let mut progress = Progress::new(policy.quiet);
    let awaited = [Awaited::changed(service)];
    let service = &awaited[0].service;
    if !awaited[0].starts_tasks(operation) {
        progress.tell(&not_run(service));
        progress.stop();
        return Ok(());
    }
    let mut blocker = None;
    tokio::select! {
        outcome = follow(client, &awaited, operation, &mut progress, &mut blocker) => {
            progress.stop();
            outcome
        }
        over = policy.over() => {
            progress.stop();
            let why = blocker.map(|why| format!(". Pending: {why}")).unwrap_or_default();
            Err(anyhow::anyhow!("service {}: {over}{why}", service.name()))
        }
        signal = tokio::signal::ctrl_c() => {
            signal?;
            progress.stop();
            eprintln!(
                "Operation continuing in background.\n\
                 Use `shoal service ps {}` to check progress.",
                service.name()
            );
            Ok(())
        }
    }
}

/// The line for a job that a write has not started.
fn not_run(job: &Service) -> String {
    match job.job_status.map_or(0, |status| status.next_run_at_ns) {
        0 => format!("{}: no longer scheduled", job.name()),
        at => format!("{}: next run at {} ({})", job.name(), rfc3339(at), ahead(at, now_ns())),
    }
}

async fn follow(
    client: &Client,
    awaited: &[Awaited; 1],
    operation: Operation,
    progress: &mut Progress,
    blocker: &mut Option<String>,
) -> anyhow::Result<()> {
    wait_for_backends(client, &awaited[0].service, warn::print).await?;
    let mut rollout = Rollout::new(client, awaited, operation);
    while let Some((service, report)) = rollout.poll().await?.and_then(|mut all| all.pop()) {
        let Report::Progress(convergence, next) = report else {
            bail!("service {} was removed", service.name());
        };
        progress.show(&convergence);
        warn_of_wait(service, &convergence);
        *blocker = convergence.blocker().map(str::to_owned);
        match next {
            Decision::Wait => {}
            Decision::Watch(left) => progress.watch(left),
            Decision::Failed => progress.failed(),
            Decision::Done => progress.done(&service.id, &convergence),
            Decision::Nowhere => progress.nowhere(&convergence),
            Decision::Stop(reason) => {
                let details = explain_failure(client, service).await;
                bail!("service {}: {reason}\n{details}", service.name());
            }
        }
    }
    Ok(())
}

/// In the managers' words, so that it is printed once if their response had it already.
fn warn_of_wait(service: &Service, convergence: &Convergence) {
    let waits = convergence.member_wait.iter();
    warn::print(waits.map(|wait| format!("service {}: {wait}", service.name())));
}
