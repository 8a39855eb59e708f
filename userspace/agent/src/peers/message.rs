//! Messages between nodes about hosts and tasks, sent over the data path.
//!
//! A node is believed only about itself, and only in response to a request with a random round. So
//! no message needs a key, and a compromised node can take no healthy task of another out of
//! the rings.

use std::net::{IpAddr, SocketAddr};

use shoal_routing::Condition;
use shoal_routing::datagram::Datagram;
use shoal_routing::driver::Digests;
use shoal_routing::driver::probe::KIND_REACHABILITY;
use shoal_routing::outlier::{Symptoms, Tally};

const NOTICE: u8 = 4;
const BACKENDS: u8 = 5;
const SYMPTOMS: u8 = 7;

/// A condition with this bit is `Recovering`; the bits below it are its steps.
const RECOVERING: u8 = 8;
/// Siblings that a task is compared with.
pub(super) const SURVEYED_MAX: usize = 15;

/// Backends in one query: it fits in the smallest MTU that the tunnel works with.
pub(super) const QUERIED_MAX: usize = 256;

/// One datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// Asks whether a node's host is up. Its kernel responds; the daemon only gets those that came
    /// by an interface without the programs. `digests` are the sender's.
    Probe { round: u64, node: u16, digests: Digests },
    /// The response.
    Alive { round: u64, node: u16 },
    /// Asks the receiver to find out by itself how a node is: to probe it, or to query it if that
    /// node is the sender.
    Notice { node: u16 },
    /// Asks how the receiver's backends are. `index` is that of the sender's routes.
    Query { round: u64, index: u64, backends: Vec<u32> },
    /// The response, in the query's order. `is_ahead`: the sender has a manager and newer routes.
    Report { round: u64, is_ahead: bool, conditions: Vec<Option<Condition>> },
    /// Asks for the symptoms of some of the receiver's backends.
    Survey { round: u64, backends: Vec<u32> },
    /// The response, for those that the sender knows.
    Symptoms { round: u64, backends: Vec<(u32, Symptoms)> },
}

impl Message {
    /// The whole IP packet.
    pub(super) fn write(&self, source: IpAddr, to: SocketAddr) -> Vec<u8> {
        self.as_datagram(|datagram| datagram.write(source, to))
    }

    pub(super) fn as_datagram<T>(&self, take: impl FnOnce(Datagram<'_>) -> T) -> T {
        let (is_response, kind, round, body) = match self {
            Self::Probe { round, node, digests: Digests { routes, checks } } => {
                let body = [&node.to_be_bytes()[..], &routes.to_be_bytes(), &checks.to_be_bytes()]
                    .concat();
                (false, KIND_REACHABILITY, *round, body)
            }
            Self::Alive { round, node } => {
                (true, KIND_REACHABILITY, *round, node.to_be_bytes().into())
            }
            Self::Notice { node } => (false, NOTICE, 0, node.to_be_bytes().into()),
            Self::Query { round, index, backends } => {
                let backends = backends.iter().flat_map(|number| number.to_be_bytes());
                (false, BACKENDS, *round, index.to_be_bytes().into_iter().chain(backends).collect())
            }
            Self::Report { round, is_ahead, conditions } => {
                let conditions = conditions.iter().map(|condition| match condition {
                    None => 0,
                    Some(Condition::Ejected) => 1,
                    Some(Condition::Draining | Condition::Drained | Condition::Standby(_)) => 2,
                    Some(Condition::Ended) => 3,
                    Some(Condition::Closed) => 4,
                    Some(Condition::NotReady | Condition::Unproven) => 5,
                    Some(Condition::FewPorts) => 6,
                    Some(Condition::NoPorts) => 7,
                    Some(Condition::Recovering(cold)) => RECOVERING | cold,
                });
                let body: Vec<u8> = [u8::from(*is_ahead)].into_iter().chain(conditions).collect();
                (true, BACKENDS, *round, body)
            }
            Self::Survey { round, backends } => {
                (false, SYMPTOMS, *round, backends.iter().flat_map(|it| it.to_be_bytes()).collect())
            }
            Self::Symptoms { round, backends } => {
                let words = backends.iter().copied().flat_map(symptom_words);
                (true, SYMPTOMS, *round, words.flat_map(u32::to_be_bytes).collect())
            }
        };
        take(Datagram { is_response, kind, round, body: &body })
    }

    pub(super) fn read(datagram: &Datagram<'_>) -> Option<Self> {
        let Datagram { is_response, kind, round, body } = *datagram;
        let node = body.first_chunk().copied().map(u16::from_be_bytes);
        Some(match (kind, is_response) {
            (KIND_REACHABILITY, false) => {
                let words = body.get(2..)?.as_chunks().0;
                let [routes, checks] =
                    [0, 1].map(|at| words.get(at).copied().map_or(0, u32::from_be_bytes));
                Self::Probe { round, node: node?, digests: Digests { routes, checks } }
            }
            (KIND_REACHABILITY, true) => Self::Alive { round, node: node? },
            (NOTICE, false) => Self::Notice { node: node? },
            (BACKENDS, false) => {
                let (index, backends) = body.split_first_chunk()?;
                let backends = backends.as_chunks().0.iter().take(QUERIED_MAX);
                let backends = backends.copied().map(u32::from_be_bytes).collect();
                Self::Query { round, index: u64::from_be_bytes(*index), backends }
            }
            (BACKENDS, true) => {
                let (is_ahead, conditions) = body.split_first()?;
                let conditions = conditions.iter().take(QUERIED_MAX).map(|byte| match byte {
                    1 => Some(Condition::Ejected),
                    2 => Some(Condition::Draining),
                    3 => Some(Condition::Ended),
                    4 => Some(Condition::Closed),
                    5 => Some(Condition::NotReady),
                    6 => Some(Condition::FewPorts),
                    7 => Some(Condition::NoPorts),
                    RECOVERING..16 => Some(Condition::Recovering(byte - RECOVERING)),
                    _ => None,
                });
                Self::Report { round, is_ahead: *is_ahead == 1, conditions: conditions.collect() }
            }
            (SYMPTOMS, false) => {
                let backends = body.as_chunks().0.iter().take(SURVEYED_MAX);
                Self::Survey {
                    round,
                    backends: backends.copied().map(u32::from_be_bytes).collect(),
                }
            }
            (SYMPTOMS, true) => {
                let records = body.as_chunks().0.as_chunks().0.iter().take(SURVEYED_MAX);
                let backends = records.map(|words| symptoms_of(words.map(u32::from_be_bytes)));
                Self::Symptoms { round, backends: backends.collect() }
            }
            _ => return None,
        })
    }
}

fn symptom_words((backend, symptoms): (u32, Symptoms)) -> [u32; 6] {
    let Symptoms { tallies: [short, long], loss, wait, congestion, is_ejected } = symptoms;
    let congested = congestion.map_or(0, |percent| percent.saturating_add(1));
    let rest = u32::from_be_bytes([loss, congested, is_ejected.into(), wait]);
    [backend, short.served, short.failed, long.served, long.failed, rest]
}

fn symptoms_of([backend, counts @ .., rest]: [u32; 6]) -> (u32, Symptoms) {
    let tallies = [0, 2].map(|at| Tally { served: counts[at], failed: counts[at + 1] });
    let [loss, congested, ejected, wait] = rest.to_be_bytes();
    let (congestion, is_ejected) = (congested.checked_sub(1), ejected != 0);
    (backend, Symptoms { tallies, loss, wait, congestion, is_ejected })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_read_as_it_was_written_and_any_part_of_it_without_a_panic() {
        let conditions = vec![
            None,
            Some(Condition::Ended),
            Some(Condition::Closed),
            Some(Condition::Ejected),
            Some(Condition::NotReady),
            Some(Condition::FewPorts),
            Some(Condition::NoPorts),
            Some(Condition::Recovering(7)),
        ];
        let tallies = [Tally { served: 1, failed: 2 }, Tally { served: 3, failed: u32::MAX }];
        let symptoms =
            Symptoms { tallies, loss: 9, wait: 7, congestion: Some(40), is_ejected: false };
        for message in [
            Message::Probe {
                round: u64::MAX,
                node: 4_095,
                digests: Digests { routes: 7, checks: 8 },
            },
            Message::Alive { round: 1, node: 1 },
            Message::Notice { node: 258 },
            Message::Query { round: 2, index: 9, backends: vec![524_287; QUERIED_MAX] },
            Message::Report { round: 2, is_ahead: true, conditions },
            Message::Survey { round: 3, backends: vec![7; SURVEYED_MAX] },
            Message::Symptoms { round: 3, backends: vec![(7, symptoms); SURVEYED_MAX] },
        ] {
            let own = IpAddr::from([127, 0, 0, 1]);
            let packet = message.write(own, SocketAddr::new(own, 4_789));
            let read = |bytes| Message::read(&Datagram::read(&packet[..bytes], own)?);
            assert!(packet.len() <= 1_200);
            assert!((0..packet.len()).all(|bytes| read(bytes).as_ref() != Some(&message)));
            assert_eq!(read(packet.len()), Some(message));
        }
    }
}
