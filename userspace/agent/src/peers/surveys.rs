//! Surveys: a task with a fault asks for the symptoms of its siblings, on this node and others.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rand::seq::SliceRandom as _;
use shoal_routing::outlier::Symptoms;

use super::message::{Message, SURVEYED_MAX};

/// By node and backend; `None` until the node has responded.
type Responses = Mutex<BTreeMap<(u16, u32), Option<Symptoms>>>;

/// One survey. It takes responses until it is dropped.
#[derive(Clone, Debug, Default)]
pub(crate) struct Survey(Arc<Responses>);

/// The open ones, by the node and the round of each request.
#[derive(Debug, Default)]
pub(super) struct Surveys(BTreeMap<(u16, u64), Weak<Responses>>);

impl Survey {
    /// One entry for each sibling that was asked for.
    pub(crate) fn siblings(&self) -> Vec<Option<Symptoms>> {
        self.0.lock().values().copied().collect()
    }
}

impl Surveys {
    /// Returns the requests for a random sample of these backends, each with its node.
    pub(super) fn begin(
        &mut self,
        survey: &Survey,
        mut siblings: Vec<(u32, u16)>,
    ) -> Vec<(u16, Message)> {
        self.0.retain(|_, open| open.strong_count() > 0);
        let mut by_node = BTreeMap::<u16, Vec<u32>>::new();
        for (backend, node) in siblings.partial_shuffle(&mut rand::rng(), SURVEYED_MAX).0 {
            survey.0.lock().insert((*node, *backend), None);
            by_node.entry(*node).or_default().push(*backend);
        }
        let request = |(node, backends)| {
            let round = rand::random();
            self.0.insert((node, round), Arc::downgrade(&survey.0));
            (node, Message::Survey { round, backends })
        };
        by_node.into_iter().map(request).collect()
    }

    /// Takes what a node says of its own backends, if it was asked.
    pub(super) fn respond(&mut self, node: u16, round: u64, backends: Vec<(u32, Symptoms)>) {
        let Some(open) = self.0.remove(&(node, round)).and_then(|it| it.upgrade()) else { return };
        for (backend, symptoms) in backends {
            open.lock().entry((node, backend)).and_modify(|known| *known = Some(symptoms));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_responds_only_for_its_own_backends_and_only_when_asked() {
        let (mut surveys, survey) = (Surveys::default(), Survey::default());
        let requests = surveys.begin(&survey, vec![(10, 1), (20, 2)]);
        let (1, Message::Survey { round, .. }) = requests[0] else { panic!("{requests:?}") };
        let all = || [10, 20, 30].map(|backend| (backend, Symptoms::default())).to_vec();
        surveys.respond(2, round, all());
        surveys.respond(1, round ^ 1, all());
        assert_eq!(survey.siblings(), [None, None]);
        surveys.respond(1, round, all());
        assert_eq!(survey.siblings(), [Some(Symptoms::default()), None]);
    }
}
