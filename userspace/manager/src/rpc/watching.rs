//! Streams committed events from an index on, at the watcher's own speed.
//!
//! Secrets are taken out, and the stream ends with the word of a watcher that was
//! removed from the cluster, is no manager any more, or whose certificate is none any more.

use std::collections::{BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;

use futures::stream::{self, Stream};
use shoal_api::{Caller, Event, EventAction, Kind, Meta, Object, WatchRequest, WatchResponse};
use shoal_control::{Stored, Written};
use tokio::sync::watch;
use tonic::Status;

use super::{caller, status};
use crate::consensus::state_machine::View;
use crate::events::{Committed, Origin};

/// The stream.
pub type Watch = Pin<Box<dyn Stream<Item = Result<WatchResponse, Status>> + Send>>;

/// Says whether the stream's connection is still worth something.
type Connection = Box<dyn Fn() -> Result<(), Status> + Send>;

struct Watcher {
    caller: Caller,
    connection: Connection,
    view: Arc<View>,
    applied: watch::Receiver<u64>,
    after: u64,
    ready: VecDeque<Committed>,
    /// Only these; empty means all.
    kinds: BTreeSet<Kind>,
    include_old: bool,
    /// Batches without an event of these kinds since the last response.
    silent: u32,
}

/// Batches of other kinds after which a watcher is told the index all the same: one that comes back
/// with an older index than the ring holds must read everything anew.
const SILENT: u32 = 64;

/// Events after an index; 0 means from now on.
pub fn from(
    view: Arc<View>,
    caller: Caller,
    connection: Connection,
    wishes: &WatchRequest,
) -> Result<Watch, Status> {
    let kinds = wishes
        .kinds
        .iter()
        .map(|number| Kind::try_from(*number).map_err(|_unknown| status::unknown_kind(*number)));
    let kinds = kinds.collect::<Result<_, _>>()?;
    let applied = view.events.applied();
    let after = match wishes.after_index {
        _ if wishes.oldest => view.events.floor(),
        0 => *applied.borrow(),
        after => after,
    };
    // A watcher that is too late learns so before it waits.
    view.events.after(after).map_err(|reason| status::too_old(&reason))?;
    let watcher = Watcher {
        caller,
        connection,
        view,
        applied,
        after,
        ready: VecDeque::new(),
        kinds,
        include_old: wishes.include_old,
        silent: 0,
    };
    let events = stream::unfold(Some(watcher), |watcher| async {
        let mut watcher = watcher?;
        match watcher.next().await {
            Ok(Some(response)) => Some((Ok(response), Some(watcher))),
            Ok(None) => None,
            Err(status) => Some((Err(status), None)),
        }
    });
    Ok(Box::pin(events))
}

impl Watcher {
    async fn next(&mut self) -> Result<Option<WatchResponse>, Status> {
        loop {
            if let Some(Committed { index, origin, events, .. }) = self.ready.pop_front() {
                self.after = index;
                let events: Vec<_> =
                    events.iter().filter(|written| self.is_wanted(written)).collect();
                self.silent += 1;
                if events.is_empty() && self.silent < SILENT {
                    continue;
                }
                self.silent = 0;
                (self.connection)()?;
                caller::still_manager(&self.view.store(), &self.caller)?;
                let events =
                    events.into_iter().map(|written| self.event(written, &origin)).collect();
                return Ok(Some(WatchResponse { index, events }));
            }
            self.applied.borrow_and_update();
            let newer = self.view.events.after(self.after);
            self.ready = newer.map_err(|reason| status::too_old(&reason))?.into();
            if self.ready.is_empty() && self.applied.changed().await.is_err() {
                return Ok(None);
            }
        }
    }

    fn is_wanted(&self, written: &Written) -> bool {
        let kind = written.new.as_ref().or(written.old.as_ref()).map(Stored::kind);
        self.kinds.is_empty() || kind.is_some_and(|kind| self.kinds.contains(&kind))
    }

    fn event(&self, written: &Written, origin: &Origin) -> Event {
        let event = dated(written.event(), origin.at_ns);
        let user = event.object.as_ref().and_then(|it| origin.users.get(it.id()));
        let user = user.cloned().unwrap_or_default();
        let old = event.old.filter(|_| self.include_old).map(Object::redacted);
        Event { object: event.object.map(Object::redacted), old, user, ..event }
    }
}

/// A removal tells when it was: nothing is written of the object then, so its time goes where that
/// of its last change was.
fn dated(mut event: Event, at_ns: u64) -> Event {
    if event.action() == EventAction::Remove
        && let Some(object) = &mut event.object
    {
        let meta = object.meta().cloned().unwrap_or_default();
        object.set_meta(Meta { updated_at_ns: at_ns, ..meta });
    }
    event
}

#[cfg(test)]
mod tests {
    use shoal_api::Service;

    use super::*;

    #[test]
    fn a_removal_tells_when_it_was() {
        let meta = |updated_at_ns| Meta { version: 4, created_at_ns: 1, updated_at_ns };
        let service = Service { meta: Some(meta(2)), ..Service::default() };
        let event = |action: EventAction| Event {
            user: String::new(),
            action: action.into(),
            object: Some(service.clone().into()),
            old: None,
        };
        let of = |event: &Event| event.object.as_ref().unwrap().meta().cloned();
        assert_eq!(of(&dated(event(EventAction::Remove), 9)), Some(meta(9)));
        assert_eq!(of(&dated(event(EventAction::Update), 9)), Some(meta(2)));
    }
}
