//! Explains a failed rollout: the task that failed, its last log lines, and the next command.

use std::time::Duration;

use shoal_api::{LogOptions, LogSelector, Service, Task, escape};
use tokio::time::timeout;

use crate::client::Client;
use crate::logs::Logs;

const LOG_LINES: usize = 10;
const LINE_LENGTH_MAX: usize = 300;
/// The task's node may be down.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The lines that follow the error. What cannot be read is left out.
pub async fn explain_failure(client: &Client, written: &Service) -> String {
    let (name, mut lines) = (written.name(), Vec::new());
    let tasks = client.tasks_of(&[&written.id], &[]).await.unwrap_or_default();
    let own =
        tasks.iter().filter(|it| it.spec_version == written.spec_version && it.error().is_some());
    let failed = own.filter(|it| it.failed_at_ns().is_some() || it.is_not_ready());
    if let Some(task) = failed.max_by_key(|it| it.failed_at_ns()) {
        lines.push(format!("task {}: {}", task.name(), task.error().unwrap_or_default()));
        if let Ok(Ok(log)) = timeout(TIMEOUT, log_of(client, task)).await {
            let short = |line: &str| String::from_iter(line.chars().take(LINE_LENGTH_MAX));
            lines.extend(log.lines().map(|it| format!("  | {}", escape::terminal(&short(it)))));
        }
    }
    lines.push(format!(
        "`shoal service ps {name}` and `shoal service logs {name}` show more; the \
         service was not removed"
    ));
    let services = client.services_of(&[&written.id]).await.unwrap_or_default();
    let now = services.iter().find(|it| it.id == written.id && it.previous_spec.is_some());
    if now.and_then(|it| it.update_status.as_ref()).is_some_and(|it| it.state().is_unfinished()) {
        lines.push(format!("To roll back: shoal service rollback {name}"));
    }
    lines.join("\n")
}

async fn log_of(client: &Client, task: &Task) -> anyhow::Result<String> {
    let selector = LogSelector { task_ids: vec![task.id.clone()], ..<_>::default() };
    let options = LogOptions { tail: Some(LOG_LINES as u64), ..<_>::default() };
    let mut logs = Logs::subscribe(client, selector, options).await?;
    let mut messages = Vec::new();
    while let Some(batch) = logs.next().await?.filter(|_| messages.len() < LOG_LINES) {
        messages.extend(batch.messages);
    }
    Ok(messages.iter().map(|it| String::from_utf8_lossy(&it.data)).collect())
}
