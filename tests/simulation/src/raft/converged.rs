//! Liveness: once all is healed, the cluster comes to rest within a bounded time, and as it should
//! be: one leader, equal stores, Raft's members those of the store, and of every service just its
//! replicas running.
//!
//! Source: issue "Cluster life cycle", simulation: "a safety phase, then heal, then liveness";
//! ARCHITECTURE.md, invariants 2 and 4.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::AsyncRuntime;
use openraft::async_runtime::WatchReceiver;
use openraft_rt_sim::SimRuntime;
use shoal_api::{NodeProgress, NodeState, TaskState, UpdateState};
use shoal_control::Store;
use shoal_manager::parts::Command;
use tokio::sync::oneshot;

use super::invariants::Event;
use super::manager::Running;
use super::world::World;
use crate::oracle;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long it must stay as it should be.
const REST: u32 = 8;
/// Time to come to rest: three elections, a few missed heartbeats, a drain and a restart delay for
/// each task take less than half of it.
const LIMIT: u32 = 360;

/// Waits for the cluster to come to rest; the checker hears of it if it does not.
pub(super) async fn wait(world: &Arc<World>) {
    let mut why = String::new();
    let mut rests = (0, 0);
    for _ in 0..LIMIT {
        SimRuntime::sleep(POLL_INTERVAL).await;
        let index = world.checker.chosen();
        match check(world).await {
            Ok(()) if rests.0 == index => rests.1 += 1,
            Ok(()) => rests = (index, 1),
            Err(reason) => {
                why = reason;
                rests = (index, 0);
            }
        }
        if rests.1 >= REST {
            for running in world.all_running() {
                let store = running.view.store();
                world.checker.observe(&Event::Healed { raft_id: running.raft_id, store: &store });
            }
            check_at_rest(world);
            return;
        }
    }
    let last = if why.is_empty() { "it does not come to rest".into() } else { why };
    world.checker.complain(format!("liveness: {last}"));
}

fn check_at_rest(world: &World) {
    let members = world.hosts.values().filter(|host| host.is_member());
    let agents = Vec::from_iter(members.map(|host| host.agent.lock()));
    world.checker.at_rest(&Vec::from_iter(agents.iter().map(|agent| &**agent)));
}

async fn check(world: &Arc<World>) -> Result<(), String> {
    let running = world.all_running();
    let leaders: Vec<_> = running.iter().filter(|running| running.mailbox.is_open()).collect();
    let [leader] = leaders[..] else { return Err(format!("{} leaders", leaders.len())) };
    let store = leader.view.store();
    members(leader, &running, &store)?;
    for other in &running {
        let (has, wanted) = (other.applied(), leader.applied());
        if has != wanted {
            return Err(format!("{} is at {has}, the leader at {wanted}", other.raft_id));
        }
    }
    services(world, &store)?;
    let (reply, progress) = oneshot::channel();
    drop(leader.mailbox.send(Command::Progress { kernels: false, reply }));
    let progress = progress.await.map_err(|_| "the leader has ended".to_owned())?;
    match progress.iter().find(|node| node.wanted_index != node.held_index) {
        None => Ok(()),
        Some(NodeProgress { node_id, wanted_index, held_index, .. }) => {
            Err(format!("{node_id} holds {held_index}, not {wanted_index}"))
        }
    }
}

fn members(leader: &Running, running: &[Arc<Running>], store: &Store) -> Result<(), String> {
    let metrics = leader.raft.metrics().borrow_watched().clone();
    let voters: BTreeSet<u64> =
        metrics.committed_membership_config.membership().voter_ids().collect();
    let nodes = metrics.membership_config.membership().nodes().count();
    let managers = store.nodes().filter_map(|node| node.manager.as_ref());
    let managers: BTreeSet<u64> = managers.map(|manager| manager.raft_id).collect();
    let up: BTreeSet<u64> = running.iter().map(|running| running.raft_id).collect();
    if voters != managers || up != managers || nodes != voters.len() {
        return Err(format!("voters {voters:?}, managers {managers:?}, running {up:?}"));
    }
    let wish = |node: &&Arc<shoal_api::Node>| {
        (node.role() == shoal_api::NodeRole::Manager) != node.manager.is_some()
    };
    match store.nodes().find(wish) {
        None => Ok(()),
        Some(node) => Err(format!("{} waits for its role", node.id)),
    }
}

fn services(world: &World, store: &Store) -> Result<(), String> {
    if let Some(node) = store.nodes().find(|node| node.state() != NodeState::Ready) {
        return Err(format!("node {} is {:?}", node.id, node.state()));
    }
    let mut wanted = BTreeSet::new();
    for service in store.services() {
        if service.pending_delete {
            return Err(format!("service {} is still there", service.name()));
        }
        let live = store.tasks_of_service(&service.id);
        let live: Vec<_> = live.filter(|t| t.desired_state() <= TaskState::Running).collect();
        let replicas = service.spec.as_ref().map_or(0, |spec| spec.replicas);
        if live.len() as u64 != replicas {
            return Err(format!("service {} has {} tasks", service.name(), live.len()));
        }
        // An update whose task failed is paused, and then it goes on only at a user's word.
        let update = service.update_status.clone().unwrap_or_default().state();
        let paused = matches!(update, UpdateState::Paused | UpdateState::RollbackPaused);
        if oracle::is_unfinished(service) && !paused {
            return Err(format!("the update of {} is {update:?}", service.name()));
        }
        for task in live {
            let is = (task.state(), task.desired_state(), task.spec_version);
            let version = if paused { task.spec_version } else { service.spec_version };
            if is != (TaskState::Running, TaskState::Running, version) {
                return Err(format!("task {} is {is:?}", task.name()));
            }
            wanted.insert((task.node_id.clone(), task.id.clone()));
        }
    }
    let runs = world.runs();
    let missing: Vec<_> = wanted.difference(&runs).collect();
    let more: Vec<_> = runs.difference(&wanted).collect();
    if runs == wanted { Ok(()) } else { Err(format!("{missing:?} do not run, {more:?} do")) }
}
