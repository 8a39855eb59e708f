//! From `ACCEPTED` on a task's state is what its node reported. Only `ORPHANED` is written by the
//! leader, for nodes that are removed or have been down for long.

use shoal_api::TaskState;

use super::commit::Commit;
use crate::agent::Agent;

pub fn check(commit: &Commit<'_>, agents: &[&Agent]) {
    for (before, task) in &commit.tasks {
        let was = before.map_or(TaskState::New, |before| before.state());
        let is = task.state();
        if is == was || is < TaskState::Accepted {
            continue;
        }
        if is == TaskState::Orphaned {
            assert!(commit.after.node(&task.node_id).is_none(), "{} is given up", task.name());
            continue;
        }
        let agent = agents.iter().find(|agent| agent.node == task.node_id);
        let run = agent.and_then(|agent| agent.runs.get(&task.id));
        assert!(run.is_some_and(|run| run.state >= is), "{}: {was:?} to {is:?}", task.name());
    }
}
