//! `shoal task drain` and `shoal task resume`.

use std::collections::BTreeSet;

use shoal_api::access::hostnames;
use shoal_api::{NodeState, TaskState, UpdateTaskRequest};
use shoal_client::Client;
use shoal_client::propagation::unconfirmed;
use shoal_docker_model::resolve::resolve;

use crate::each::each;
use crate::warn;

/// The tasks of either verb.
#[derive(clap::Args)]
pub struct Args {
    /// IDs or names, such as web.2.
    #[arg(required = true, value_name = "TASK")]
    tasks: Vec<String>,
}

/// Returns once the nodes route accordingly.
pub(super) async fn run(client: &Client, args: Args, drained: bool) -> anyhow::Result<()> {
    let (mut tasks, control) =
        (client.tasks_and_forwarders(&[], &[]).await?, client.control().await?);
    // The task history has the same names.
    tasks.retain(|task| task.desired_state() <= TaskState::Complete);
    // So have a backend's forwarders, all of which the managers refuse with the same advice.
    let mut seen = BTreeSet::new();
    tasks.retain(|task| {
        !task.is_forwarder() || !args.tasks.contains(&task.name()) || seen.insert(task.name())
    });
    each(&args.tasks, async |word| {
        let request = UpdateTaskRequest { task_id: resolve(word, &tasks)?.id.clone(), drained };
        control.clone().update_task(request).await?;
        Ok(())
    })
    .await?;
    let mut nodes = client.nodes().await?;
    nodes.retain(|node| node.state() != NodeState::Down);
    warn::print(hostnames(unconfirmed(client, &nodes).await?).map(|names| {
        format!("these nodes have not applied the change yet: {names}. See `shoal network doctor`")
    }));
    Ok(())
}
