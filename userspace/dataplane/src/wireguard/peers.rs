//! One device's peers: the changes that make them those of the plan, and how each is.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_routing::encryption::{Device, Echo, Key, Peer, PeerState, WireguardPeer};

use super::config::{Change, Held, HeldPeer, NewPeer};
use super::tap::address;

/// By node number. Times are from any beginning.
#[derive(Debug, Default)]
pub(super) struct Peers(BTreeMap<u16, Known>);

#[derive(Debug)]
struct Known {
    planned: Peer,
    held: HeldPeer,
    echo: Echo,
    /// This daemon has added it, and has had no response since. When two initiations cross,
    /// `wireguard-go` may report a handshake whose keys do not work, and keeps it for 15 s.
    is_unproven: bool,
}

impl Peers {
    /// * `own` - this node's number.
    pub(super) fn follow(
        &mut self,
        own: u16,
        wanted: &Device,
        held: &Held,
        now: Duration,
    ) -> Change {
        let mut change = Change::default();
        // Others would ignore a handshake under a key that they do not have yet.
        let none = BTreeMap::new();
        let planned = if wanted.published == held.public_key { &wanted.peers } else { &none };
        let keys: BTreeSet<&Key> = planned.values().map(|peer| &peer.key).collect();
        change.removed.extend(held.peers.keys().filter(|key| !keys.contains(key)));
        let mut before = std::mem::take(&mut self.0);
        for (&number, peer) in planned {
            let held = held.peers.get(&peer.key).filter(|it| it.allowed == [(address(number), 32)]);
            let known = before.remove(&number).filter(|known| known.planned.key == peer.key);
            let has_session = held.is_some_and(|held| held.last_handshake_ns != 0);
            let has_moved =
                known.as_ref().is_some_and(|it| it.planned.endpoints[0] != peer.endpoints[0]);
            let known = known.filter(|_| held.is_some());
            let is_unproven = held.is_none() || known.as_ref().is_some_and(|it| it.is_unproven);
            let mut echo = known.map_or_else(|| Echo::new(own < number, now), |known| known.echo);
            let attempt = match held.is_none() || has_moved {
                true => Some(0),
                false => echo.retries(has_session, now),
            };
            if let Some(attempt) = attempt {
                // Only a peer that is added anew starts its handshake at once.
                change
                    .removed
                    .extend(held.filter(|_| !has_session || is_unproven).map(|_| peer.key));
                let endpoint = peer.endpoints[attempt as usize % peer.endpoints.len()];
                change.put.push(NewPeer { key: peer.key, address: address(number), endpoint });
            }
            let held = held.cloned().unwrap_or_default();
            self.0.insert(number, Known { planned: peer.clone(), held, echo, is_unproven });
        }
        change
    }

    /// The nodes that get echo requests now.
    pub(super) fn due(&mut self, now: Duration) -> impl Iterator<Item = u16> {
        self.0.iter_mut().filter_map(move |(number, it)| it.echo.asks(now).then_some(*number))
    }

    /// Takes a response, and returns whether it changes the peer's state.
    pub(super) fn heard(&mut self, node: u16, is_long: bool, now: Duration) -> bool {
        self.0.get_mut(&node).is_some_and(|Known { echo, is_unproven, .. }| {
            *is_unproven = false;
            let before = echo.state();
            echo.heard(is_long, now);
            echo.state() != before
        })
    }

    pub(super) fn state(&self, node: u16) -> PeerState {
        self.0.get(&node).map_or(PeerState::NoKey, |known| known.echo.state())
    }

    pub(super) fn any_connects(&self) -> bool {
        self.0.values().any(|known| known.echo.state() == PeerState::Connecting)
    }

    /// For users, without ids and names.
    pub(super) fn shown(&self) -> BTreeMap<u16, WireguardPeer> {
        let show = |known: &Known| WireguardPeer {
            state: known.echo.state().into(),
            endpoint: known.held.endpoint.unwrap_or(known.planned.endpoints[0]).to_string(),
            last_handshake_ns: known.held.last_handshake_ns,
            ..WireguardPeer::default()
        };
        self.0.iter().map(|(number, known)| (*number, show(known))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Option<Key> = Some([1; 32]);
    const KEY: Key = [2; 32];

    fn wanted(endpoints: &[&str]) -> Device {
        let peer =
            Peer { key: KEY, endpoints: endpoints.iter().map(|it| it.parse().unwrap()).collect() };
        Device { generation: 0, port: 2377, published: OWN, peers: [(2, peer)].into() }
    }

    fn held(key: Key, last_handshake_ns: u64) -> Held {
        let endpoint = "203.0.113.9:61000".parse().ok();
        let peer = HeldPeer { allowed: vec![(address(2), 32)], endpoint, last_handshake_ns };
        Held { public_key: OWN, port: 2377, peers: [(key, peer)].into() }
    }

    fn change(peers: &mut Peers, wanted: &Device, held: &Held, ms: u64) -> (Vec<Key>, String) {
        let change = peers.follow(1, wanted, held, Duration::from_millis(ms));
        (change.removed, change.put.iter().map(|it| it.endpoint.to_string()).collect())
    }

    #[test]
    fn a_peer_without_a_handshake_is_added_anew_at_each_endpoint_in_turn() {
        let (mut peers, wanted) = (Peers::default(), wanted(&["10.0.0.2:1", "198.51.100.2:1"]));
        let mut check = |key, ms| change(&mut peers, &wanted, &held(key, 0), ms);
        assert_eq!(check([9; 32], 0), (vec![[9; 32]], "10.0.0.2:1".into()));
        assert_eq!(check(KEY, 400), (vec![], String::new()));
        assert_eq!(check(KEY, 500), (vec![KEY], "198.51.100.2:1".into()));
        assert_eq!(check(KEY, 1_500), (vec![KEY], "10.0.0.2:1".into()));
    }

    #[test]
    fn a_restarted_daemon_keeps_sessions_and_the_endpoints_that_wireguard_has_learned() {
        let mut peers = Peers::default();
        let mut check = |endpoint, ms| change(&mut peers, &wanted(&[endpoint]), &held(KEY, 7), ms);
        assert_eq!(check("10.0.0.2:1", 0), (vec![], String::new()));
        assert_eq!(check("10.0.0.2:1", 900), (vec![], String::new()));
        assert_eq!(check("10.0.0.3:1", 950), (vec![], "10.0.0.3:1".into()));
    }

    #[test]
    fn a_silent_peer_loses_its_session_only_if_that_has_never_worked() {
        let wanted = wanted(&["10.0.0.2:1"]);
        let removals = |held_at_first, responds| {
            let mut peers = Peers::default();
            change(&mut peers, &wanted, &held(held_at_first, 7), 0);
            if responds {
                peers.heard(2, false, Duration::ZERO);
            }
            let asked = (0..4).map(|second| peers.due(Duration::from_secs(second)).count());
            assert_eq!(asked.sum::<usize>(), 4);
            change(&mut peers, &wanted, &held(KEY, 7), 4_000).0.len()
        };
        assert_eq!(removals([9; 32], false), 1);
        assert_eq!(removals([9; 32], true), 0);
        assert_eq!(removals(KEY, false), 0, "an earlier daemon has added it");
    }
}
