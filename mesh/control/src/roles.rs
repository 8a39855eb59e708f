//! All roles of a leader, in the order of their turns.
//!
//! The roles run one after the other over one draft of the next batch. Each sees what those before
//! it wrote, so a new service gets its tasks, their addresses and their nodes in one batch. All
//! take another turn while one of them still changes something.

use shoal_api::ServiceMode;
use shoal_api::time::Timestamp;

use crate::dispatcher::Dispatcher;
use crate::draft::Draft;
use crate::encryption::Encryptor;
use crate::ipam::allocator::Allocator;
use crate::orchestrator::{Forwarders, Global, Jobs, Replicated};
use crate::reconcilers::autoscaler::Autoscaler;
use crate::reconcilers::canary::CanaryWatch;
use crate::reconcilers::enforcer::Enforcer;
use crate::reconcilers::evictor::Evictor;
use crate::reconcilers::reaper::Reaper;
use crate::reconcilers::root_rotation::RootRotationReconciler;
use crate::role::{Role, Seat, StepContext};
use crate::scheduler::Scheduler;
use crate::store::Store;
use crate::traffic::Traffic;
use crate::volumes::{Binder, Inventory};

/// Turns of each role in one step. What is left after them waits for the next step.
const ROUNDS: usize = 6;

/// All roles of a leader.
#[derive(Debug)]
pub(crate) struct Roles {
    /// Has the first turn, since all others depend on which nodes are up.
    dispatcher: Seat<Dispatcher>,
    /// Sets replicas before the orchestrators read them.
    autoscaler: Seat<Autoscaler>,
    /// Also takes the nodes' reports.
    pub(crate) encryptor: Seat<Encryptor>,
    /// Takes the nodes' lists of volumes.
    pub(crate) inventory: Seat<Inventory>,
    /// Takes the nodes' traffic reports. It comes last, to see what becomes of the tasks.
    pub(crate) traffic: Seat<Traffic>,
    /// Acts only on the nodes' samples, so it has no turns.
    pub(crate) canaries: CanaryWatch,
    /// The others, in the order of their turns.
    others: Vec<Box<Seat<dyn Role>>>,
}

impl Roles {
    pub(crate) fn new(dispatcher: Dispatcher) -> Self {
        Self {
            dispatcher: Seat::new(dispatcher),
            autoscaler: Seat::new(Autoscaler::default()),
            encryptor: Seat::new(Encryptor::default()),
            inventory: Seat::new(Inventory::default()),
            traffic: Seat::new(Traffic::default()),
            canaries: CanaryWatch::default(),
            others: vec![
                // Marks tasks whose node no longer fits, and the orchestrators replace them.
                seat(Enforcer::default()),
                // Marks tasks that have waited long enough for a silent node.
                seat(Evictor::default()),
                // The orchestrators make and end tasks, each for services of its mode.
                seat(Replicated::default()),
                seat(Global::new(ServiceMode::Global)),
                seat(Jobs::default()),
                seat(Forwarders::default()),
                // Binds the tasks that remain to their volumes, before others are placed.
                seat(Binder::default()),
                // A new task gets its addresses first, and then its node.
                seat(Allocator::default()),
                seat(Scheduler::default()),
                // Removes what is over.
                seat(Reaper::default()),
                // Ends the change to a new root certificate.
                seat(RootRotationReconciler::default()),
            ],
        }
    }

    /// The dispatcher also takes the nodes' inputs, and knows what to send to the nodes.
    pub(crate) fn dispatcher(&self) -> &Dispatcher {
        &self.dispatcher.role
    }

    /// As [`dispatcher`](Self::dispatcher), for changes.
    pub(crate) fn dispatcher_mut(&mut self) -> &mut Dispatcher {
        &mut self.dispatcher.role
    }

    /// The autoscaler also takes the nodes' samples.
    pub(crate) fn autoscaler_mut(&mut self) -> &mut Autoscaler {
        &mut self.autoscaler.role
    }

    /// Makes all roles read the whole store.
    pub(crate) fn reset(&mut self, store: &Store) {
        self.seats().for_each(|seat| seat.reset(store));
    }

    /// Gives the roles turns until none of them changes anything, or the batch is full.
    pub(crate) fn run(&mut self, draft: &mut Draft<'_>, context: &mut StepContext<'_>) {
        for _ in 0..ROUNDS {
            let before = draft.touches();
            self.seats().for_each(|seat| seat.take_turn(draft, context));
            if draft.touches() == before || !draft.has_room() {
                break;
            }
        }
    }

    /// The step ends: each role keeps the news that it has not heard for the next one.
    pub(crate) fn end_step(&mut self, draft: &Draft<'_>) {
        self.seats().for_each(|seat| seat.end_step(draft));
    }

    /// Whether a role needs another step at once.
    pub(crate) fn has_more(&mut self) -> bool {
        self.seats().any(|seat| seat.has_more())
    }

    /// When a role must have a turn even if nothing changes.
    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        let others = self.others.iter().filter_map(|seat| seat.role.deadline());
        let first: [&dyn Role; 5] = [
            &self.dispatcher.role,
            &self.autoscaler.role,
            &self.encryptor.role,
            &self.inventory.role,
            &self.traffic.role,
        ];
        others.chain(first.into_iter().filter_map(Role::deadline)).min()
    }

    /// Every role with its news, in the order of their turns.
    fn seats(&mut self) -> impl Iterator<Item = &mut Seat<dyn Role>> {
        let first: [&mut Seat<dyn Role>; 4] =
            [&mut self.dispatcher, &mut self.autoscaler, &mut self.encryptor, &mut self.inventory];
        let last: &mut Seat<dyn Role> = &mut self.traffic;
        first.into_iter().chain(self.others.iter_mut().map(|seat| &mut **seat)).chain([last])
    }
}

/// A role that has heard no news yet.
fn seat(role: impl Role + 'static) -> Box<Seat<dyn Role>> {
    Box::new(Seat::new(role))
}
