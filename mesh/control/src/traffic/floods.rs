//! When a SYN flood begins and ends.
//!
//! It begins when forged SYNs reach a task. Its service then gets a key, and the tasks report when
//! they accept that key's cookies. From then on, the flood shows only in the cookies that open no
//! connection. The key outlasts the flood, for the cookies that are still on their way.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_api::features::Feature;
use shoal_api::syn_flood::FLOOD_RATE;
use shoal_api::time::Timestamp;
use shoal_api::{CookieKey, PortConfig, Protocol, Service, SynFlood};

use crate::draft::Draft;
use crate::id::Id;
use crate::log::LogLine;
use crate::role::StepContext;
use crate::store::Store;

/// A flood ends after so long below half of [`FLOOD_RATE`].
const QUIET_TIME: Duration = Duration::from_secs(10);
/// For how long the key stays afterwards.
const KEY_LIFETIME: Duration = Duration::from_mins(1);
/// For how long a node's rates count.
const RATES_LIFETIME: Duration = Duration::from_secs(2);
/// The share of real connections that may seem forged, because the nodes count at different times.
const NOISE: f64 = 0.02;

/// What one node has seen of a service, per second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rates {
    /// Forged SYNs that have reached its tasks.
    pub(super) at_tasks: f64,
    pub(super) cookies: f64,
    pub(super) connections: f64,
}

/// By service.
#[derive(Debug, Default)]
pub(super) struct Floods(BTreeMap<Id, Watch>);

#[derive(Debug, Default)]
struct Watch {
    nodes: BTreeMap<Id, (Timestamp, Rates)>,
    /// When it was last seen to go on. `None` until a new leader's first step.
    loud_at: Option<Timestamp>,
    /// When the next step is due without a report.
    due_at: Option<Timestamp>,
    /// A task has reported a flood since the last step.
    is_reported: bool,
    forged: f64,
    connections: f64,
    peak_rate: f64,
}

impl Floods {
    pub(super) fn reset(&mut self, store: &Store) {
        for service in store.services().filter(|it| it.syn_flood.is_some()) {
            self.0.entry(Id::of(&service.id)).or_default();
        }
    }

    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.0.values().filter_map(|it| it.due_at).min()
    }

    /// * `seconds` - for how long the rates have held.
    pub(super) fn heard(
        &mut self,
        service: Id,
        node: Id,
        (rates, seconds): (Rates, f64),
        now: Timestamp,
    ) {
        let is_reported = rates.at_tasks >= FLOOD_RATE as f64;
        if !is_reported && !self.0.contains_key(&service) {
            return;
        }
        let watch = self.0.entry(service).or_default();
        watch.nodes.insert(node, (now, rates));
        watch.nodes.retain(|_, (at, _)| now.since(*at) < RATES_LIFETIME);
        let sum = |of: fn(&Rates) -> f64| watch.nodes.values().map(|(_, it)| of(it)).sum::<f64>();
        let forged = sum(|it| it.at_tasks).max(sum(|it| it.cookies - it.connections));
        if is_reported || forged >= FLOOD_RATE as f64 / 2.0 + NOISE * sum(|it| it.connections) {
            watch.loud_at = Some(now);
        }
        watch.is_reported |= is_reported;
        watch.forged += (rates.at_tasks + rates.cookies - rates.connections) * seconds;
        watch.connections += rates.connections * seconds;
        watch.peak_rate = watch.peak_rate.max(forged);
    }

    pub(super) fn step(&mut self, draft: &mut Draft<'_>, context: &mut StepContext<'_>) {
        self.0.retain(|id, watch| {
            let Some(service) = draft.service(id).cloned() else { return false };
            if !draft.has_room() {
                return true;
            }
            let syn_flood = watch.next(draft, &service, context);
            if syn_flood != service.syn_flood {
                draft.put(Service { syn_flood, ..Service::clone(&service) });
            }
            syn_flood.is_some()
        });
    }
}

impl Watch {
    /// What the service must say of its flood now.
    fn next(
        &mut self,
        draft: &Draft<'_>,
        service: &Service,
        context: &mut StepContext<'_>,
    ) -> Option<SynFlood> {
        let (now, name) = (draft.now(), service.name());
        let loud_at = (*self.loud_at.get_or_insert(now)).min(now);
        let begins = std::mem::take(&mut self.is_reported)
            && service.ongoing_flood().is_none()
            && can_have_cookies(draft, service);
        let flood = match service.syn_flood {
            known if begins => {
                context.log.push(LogLine::warning(format!(
                    "service {name} is under a SYN flood: the nodes answer its SYNs with cookies"
                )));
                // Cookies of the last flood may still be valid.
                let key = known.and_then(|it| it.key).unwrap_or_else(|| {
                    let [id, low, high] = [(); 3].map(|()| context.ids.next_u64());
                    CookieKey { id: id.max(1), low, high }
                });
                SynFlood { key: Some(key), started_at_ns: now.nanos(), ..SynFlood::default() }
            }
            Some(flood) if flood.ended_at_ns == 0 && now.since(loud_at) >= QUIET_TIME => {
                let ended = std::mem::take(self).end(flood, loud_at);
                context.log.push(LogLine::info(format!(
                    "the SYN flood against service {name} has ended after {} s and {} forged SYNs",
                    ended.duration().as_secs(),
                    ended.forged
                )));
                ended
            }
            known => known?,
        };
        let due_at = match flood.ended_at_ns {
            0 => loud_at + QUIET_TIME,
            ended_at_ns => Timestamp(ended_at_ns) + QUIET_TIME + KEY_LIFETIME,
        };
        self.due_at = Some(due_at);
        (flood.ended_at_ns == 0 || due_at > now).then_some(flood)
    }

    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
    fn end(&self, flood: SynFlood, at: Timestamp) -> SynFlood {
        let [forged, connections, peak_rate] =
            [self.forged, self.connections, self.peak_rate].map(|it| it.round() as u64);
        let ended_at_ns = at.nanos().max(flood.started_at_ns);
        SynFlood { ended_at_ns, forged, connections, peak_rate, ..flood }
    }
}

fn can_have_cookies(store: &Store, service: &Service) -> bool {
    let is_balanced = |it: &PortConfig| it.protocol() == Protocol::Tcp && !it.is_host();
    let endpoint = service.spec.as_ref().and_then(|it| it.endpoint.as_ref());
    !service.pending_delete
        && endpoint.is_none_or(|it| it.rate_limit | it.client_rate_limit == 0)
        && service.ports.iter().any(is_balanced)
        && !store.nodes().any(|node| Feature::SYN_COOKIES.is_blocked_by(node))
}
