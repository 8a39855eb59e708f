//! `shoal task stop`, `shoal task start` and `shoal task restart`.

use std::time::Duration;

use anyhow::{Result, bail};
use shoal_api::{
    NodeState, Service, SlotAction, Task, TaskState, UpdateSlotRequest, defaults::UPDATE_MONITOR,
};
use shoal_client::Client;
use shoal_client::runs;
use shoal_docker_model::resolve::resolve;
use shoal_terminal::say;
use tokio::time::{Instant, sleep};

use crate::service::Wait;
use crate::warn;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a new task may wait for a node or a volume.
const PENDING_TIMEOUT: Duration = Duration::from_secs(15);

/// The slots of all three verbs.
#[derive(clap::Args)]
pub struct Slots {
    #[command(flatten)]
    wait: Wait,
    /// Names, such as etcd.3, or task IDs.
    #[arg(required = true, value_name = "TASK")]
    tasks: Vec<String>,
}

/// Flags and arguments of the verbs that stop a task.
#[derive(clap::Args)]
pub struct Stop {
    /// Stop a member of a clustered service even though others are unavailable.
    #[arg(long)]
    pub(super) force: bool,
    #[command(flatten)]
    pub(super) slots: Slots,
}

/// Stops one slot after the other, and ends at the first error: the next member may be needed then.
pub(super) async fn run(
    client: &Client,
    args: &Slots,
    action: SlotAction,
    force: bool,
) -> Result<()> {
    let policy = args.wait.begin();
    let mut slots = Vec::new();
    for word in &args.tasks {
        slots.push((word, Slot::find(client, word).await?));
    }
    // Members that start may need each other to become ready.
    let at_once = if action == SlotAction::Start { slots.len() } else { 1 };
    for group in slots.chunks(at_once) {
        let mut asked = Vec::new();
        for (word, slot) in group {
            asked.push((word, slot, slot.ask(action, force).await?));
        }
        for (word, slot, before) in asked {
            let wait = async {
                match action {
                    _ if args.wait.detach => Ok(()),
                    SlotAction::Stop => slot.until_stopped().await,
                    SlotAction::Start if before.iter().any(runs) => Ok(()),
                    SlotAction::Start | SlotAction::Restart => slot.until_running(&before).await,
                }
            };
            tokio::select! {
                outcome = wait => outcome?,
                over = policy.over() => bail!("task {word}: {over}"),
            }
            say(&format!("{word}\n"));
        }
    }
    Ok(())
}

struct Slot<'a> {
    client: &'a Client,
    service_id: String,
    number: u64,
}

impl<'a> Slot<'a> {
    /// A stopped slot may have no task any more, so names are read without the tasks.
    async fn find(client: &'a Client, word: &str) -> Result<Self> {
        if let Some((name, number)) = word.rsplit_once('.')
            && let Ok(number) = number.parse()
            && let services = client.meant::<Service>(vec![name.to_owned()]).await?
            && let Some(service) = services.into_iter().find(|it| it.name() == name)
        {
            return Ok(Self { client, service_id: service.id, number });
        }
        let mut tasks = client.task_candidates(&[word.to_owned()]).await?;
        tasks.retain(|task| !task.is_forwarder());
        let task = resolve(word, &tasks)?;
        Ok(Self { client, service_id: task.service_id.clone(), number: task.slot })
    }

    /// Returns the slot's tasks from before the request.
    async fn ask(&self, action: SlotAction, force: bool) -> Result<Vec<Task>> {
        let before = self.tasks().await?;
        let (service_id, slot) = (self.service_id.clone(), self.number);
        let request = UpdateSlotRequest { service_id, slot, action: action.into(), force };
        self.client.control().await?.update_slot(request).await?;
        Ok(before)
    }

    async fn tasks(&self) -> Result<Vec<Task>> {
        let mut tasks = self.client.tasks_of(&[&self.service_id], &[]).await?;
        tasks.retain(|task| task.slot == self.number);
        Ok(tasks)
    }

    /// Waits until the slot's tasks have ended, as far as their nodes can say.
    async fn until_stopped(&self) -> Result<()> {
        loop {
            let (tasks, nodes) = (self.tasks().await?, self.client.nodes().await?);
            let mut is_over = true;
            for task in tasks.iter().filter(|task| !task.state().is_terminal()) {
                match nodes.iter().find(|node| node.id == task.node_id) {
                    Some(node) if node.state() == NodeState::Ready => is_over = false,
                    Some(node) => warn::print([format!(
                        "task {} may run on until node {} is Ready again",
                        task.name(),
                        node.hostname()
                    )]),
                    None => {}
                }
            }
            if is_over {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the slot's next task has run for as long as an update would watch it.
    ///
    /// * `before` - its tasks before the request.
    async fn until_running(&self, before: &[Task]) -> Result<()> {
        let is_known = |task: &Task| before.iter().any(|it| it.id == task.id);
        let (mut seen, mut since) = (None, Instant::now());
        loop {
            let tasks = self.tasks().await?;
            let has_failed = |task: &&Task| task.failed_at_ns().is_some() && !is_known(task);
            if let Some(task) = tasks.iter().find(has_failed) {
                bail!("task {} has failed: {}", task.name(), task.error().unwrap_or("it exited"));
            }
            let Some(task) = tasks.iter().find(|it| it.desired_state() <= TaskState::Running)
            else {
                return match tasks
                    .iter()
                    .any(|it| !is_known(it) && it.state() == TaskState::Complete)
                {
                    true => Ok(()),
                    false => bail!("the slot was stopped or removed meanwhile"),
                };
            };
            let now = Some((task.id.clone(), task.state()));
            if seen != now {
                (seen, since) = (now, Instant::now());
            }
            let is_stuck = task.readiness_overdue
                || task.state() < TaskState::Starting && since.elapsed() >= PENDING_TIMEOUT;
            match task.error() {
                Some(why) if is_stuck => bail!("task {} cannot start: {why}", task.name()),
                _ if runs(task) && since.elapsed() >= UPDATE_MONITOR => return Ok(()),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }
}
