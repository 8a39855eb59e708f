//! Packet traces in progress, and the events that each of them receives.
//!
//! The kernel has one filter, which takes all that anybody wants; here each gets its own. Nobody is
//! waited for: who reads too slowly is told how much was lost.

use std::sync::Arc;

use parking_lot::Mutex;
use shoal_routing::driver::{Event, Filter};
use shoal_routing::{Teller, Told};
use tokio::sync::mpsc;

/// Sightings that may wait for one who looks.
pub(crate) const QUEUE: usize = 4_096;

/// What is told of the kernel's work.
#[derive(Clone, Debug)]
pub enum TraceItem {
    /// What a program did with a packet.
    Event(Box<Event>),
    /// So many such events were lost before the next one.
    Lost(u64),
}

#[derive(Debug)]
struct Session {
    filter: Filter,
    to: mpsc::Sender<TraceItem>,
    lost: u64,
}

impl Session {
    fn tell(&mut self, told: Told<'_>) {
        match told {
            Told::Lost(lost) => self.lost += lost,
            Told::Event(event) if self.filter.takes(event) => {
                // First what comes before it.
                if self.lost > 0 && self.to.try_send(TraceItem::Lost(self.lost)).is_ok() {
                    self.lost = 0;
                }
                if self.to.try_send(TraceItem::Event(Box::new(*event))).is_err() {
                    self.lost += 1;
                }
            }
            Told::Event(_) => {}
        }
    }
}

/// All who look; clones are the same.
#[derive(Clone, Debug, Default)]
pub(crate) struct Traces(Arc<Mutex<Vec<Session>>>);

impl Traces {
    pub(crate) fn add(&self, filter: Filter, to: mpsc::Sender<TraceItem>) {
        self.0.lock().push(Session { filter, to, lost: 0 });
    }

    /// Forgets those who went away.
    pub(crate) fn sweep(&self) {
        self.0.lock().retain(|session| !session.to.is_closed());
    }

    /// Forgets all of them.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    /// What takes all that anybody wants; `None` while nobody looks.
    pub(crate) fn filter(&self) -> Option<Filter> {
        self.0.lock().iter().map(|session| session.filter).reduce(Filter::join)
    }

    /// Tells each of them what it wants.
    pub(crate) fn teller(&self) -> Teller {
        let sessions = Arc::clone(&self.0);
        Arc::new(move |told| sessions.lock().iter_mut().for_each(|session| session.tell(told)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(hook: u32, dropped: bool) -> Event {
        Event {
            hook,
            verdict: u32::from(dropped) * 5,
            ..Event::from_bytes(&[0; size_of::<Event>()])
        }
    }

    #[test]
    fn each_is_told_what_it_wants_and_how_much_it_missed() {
        let (traces, drops) = (Traces::default(), Filter { drops: 1, ..Filter::ALL });
        assert_eq!(traces.filter(), None);
        let (to_all, mut all) = mpsc::channel(2);
        let (to_one, mut one) = mpsc::channel(9);
        traces.add(drops, to_one);
        assert_eq!(traces.filter(), Some(drops));
        traces.add(Filter::ALL, to_all);
        assert_eq!(traces.filter(), Some(Filter::ALL));
        let teller = traces.teller();
        for number in 0..4 {
            teller(Told::Event(&event(number, number == 1)));
        }
        let next = |from: &mut mpsc::Receiver<TraceItem>| match from.try_recv() {
            Ok(TraceItem::Event(event)) => Ok(event.hook),
            Ok(TraceItem::Lost(lost)) => Err(lost),
            Err(error) => panic!("{error}"),
        };
        assert_eq!([next(&mut all), next(&mut all)], [Ok(0), Ok(1)]);
        teller(Told::Event(&event(4, false)));
        assert_eq!([next(&mut all), next(&mut all)], [Err(2), Ok(4)]);
        assert_eq!(next(&mut one), Ok(1));
        assert!(one.try_recv().is_err());
        drop(all);
        traces.sweep();
        assert_eq!(traces.filter(), Some(drops));
    }
}
