//! The [`Rules`](super::Rules) that the leader's loop could break. Its code has no switch for that,
//! so here is done beside it what a faulty loop would do.

use openraft::async_runtime::WatchReceiver;
use openraft::{AsyncRuntime, EntryPayload};
use openraft_rt_sim::SimRuntime;
use shoal_api::{Batch, Write, write};
use shoal_control::{Refusal, Store};
use shoal_manager::parts::{Observation, Proposal};

use super::invariants::Event;
use super::types::{Entry, Raft};
use super::world::World;

/// Follows one manager's observations.
#[derive(Default)]
pub(super) struct Breaker {
    /// The newest proposal, and the term of its loop.
    proposed: Option<(u64, Batch)>,
}

impl Breaker {
    /// * `last_index` - of the manager's log.
    pub(super) fn after(
        &mut self,
        world: &World,
        raft: &Raft,
        last_index: u64,
        observation: &Observation<'_>,
    ) {
        match *observation {
            Observation::Proposes(term, _) if world.rules.answers_before_commit => {
                let raft_id = raft.metrics().borrow_watched().id;
                world.checker.observe(&Event::Acknowledged {
                    raft_id,
                    term,
                    index: last_index + 1,
                });
            }
            Observation::Proposes(term, batch) if world.rules.never_steps_down => {
                self.proposed = Some((term, batch.clone()));
            }
            Observation::Leads(term) => {
                if let Some((_, batch)) = self.proposed.take_if(|(of, _)| *of < term) {
                    let raft = raft.clone();
                    drop(SimRuntime::spawn(async move {
                        drop(raft.client_write(Proposal(batch)).await);
                    }));
                }
            }
            _ => {}
        }
    }
}

/// The refusal of a name that only an entry has which is not committed yet.
pub(super) fn refusal(mut store: Store, newest: &Entry, write: &Write) -> Option<Refusal> {
    let Some(write::Write::CreateService(request)) = &write.write else { return None };
    let EntryPayload::Normal(Proposal(batch)) = &newest.payload else { return None };
    let name = request.spec.as_ref()?.name.clone();
    if store.index() >= newest.log_id.index {
        return None;
    }
    store.apply(newest.log_id.index, batch).ok()?;
    store.service_by_name(&name).is_some().then_some(Refusal::NameTaken { name })
}
