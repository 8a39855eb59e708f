//! Encryption between nodes: stores their public keys, and leads them through the [`steps`].
//!
//! The present step is stored in the cluster's object, so a new leader goes on from it. The nodes'
//! reports are not: each repeats its own in a new session. A node that is down holds nothing up;
//! one whose daemon alone is away does, because its kernel still forwards.

mod checks;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::constraint::abridged;
use shoal_api::encryption::Key;
use shoal_api::time::Timestamp;
use shoal_api::{
    Cluster, ClusterSpec, Encryption, EncryptionPhase, EncryptionReport, Network, NetworkSpec,
    Node, NodeState, WireguardDevices, WireguardKey,
};

pub(crate) use self::checks::{check_node, check_ports, reserved_ports, update};
use self::steps::{Gate, Goal};
use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::log::LogLine;
use crate::role::{Role, StepContext};
use crate::store::Store;

/// A step that has waited so long is logged, with what it waits for.
const OVERDUE: Duration = Duration::from_secs(10);

/// What a new cluster begins with. It has no traffic to lose, and so no phases to go through.
pub(crate) fn at_first(spec: &ClusterSpec) -> Option<Encryption> {
    spec.encrypts_all().then(|| Encryption {
        step: 1,
        phase: EncryptionPhase::Enforce.into(),
        port: spec.wireguard_port_or_default(),
        ..Encryption::default()
    })
}

/// The leader's role.
#[derive(Debug, Default)]
pub(crate) struct Encryptor {
    reports: BTreeMap<Id, EncryptionReport>,
    /// Nodes whose reported keys may not be stored yet.
    unstored: BTreeSet<Id>,
    encrypted_networks: BTreeSet<Id>,
    /// The next turn must check, whatever was touched.
    due: bool,
    /// The step that waits, and when that is logged.
    waiting: Option<(u64, Option<Timestamp>)>,
}

impl Role for Encryptor {
    fn reset(&mut self, store: &Store) {
        let networks = store.networks().filter(|network| is_encrypted(network));
        self.encrypted_networks = networks.map(|network| Id::of(&network.id)).collect();
        self.reports.retain(|id, _| store.node(id).is_some());
        self.unstored = self.reports.keys().copied().collect();
        self.due = true;
    }

    fn step(
        &mut self,
        draft: &mut Draft<'_>,
        news: &BTreeSet<Touched>,
        context: &mut StepContext<'_>,
    ) {
        for touched in news {
            match touched {
                Touched::Network(id) if draft.network(id).is_some_and(|it| is_encrypted(it)) => {
                    self.encrypted_networks.insert(*id);
                }
                Touched::Network(id) => drop(self.encrypted_networks.remove(id)),
                Touched::Node(id) if draft.node(id).is_none() => drop(self.reports.remove(id)),
                Touched::Node(_) | Touched::Cluster => {}
                _ => continue,
            }
            self.due = true;
        }
        while draft.has_room()
            && let Some(id) = self.unstored.pop_first()
        {
            self.store_keys(draft, &id);
        }
        let is_overdue = self.deadline().is_some_and(|at| at <= draft.now());
        if std::mem::take(&mut self.due) || is_overdue {
            self.advance(draft, &mut context.log);
        }
    }

    fn has_more(&self) -> bool {
        !self.unstored.is_empty()
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.waiting?.1
    }
}

impl Encryptor {
    /// Takes a node's report about itself.
    pub(crate) fn heard(&mut self, node: Id, report: EncryptionReport) {
        if self.reports.get(&node) != Some(&report) {
            self.reports.insert(node, report);
            self.unstored.insert(node);
            self.due = true;
        }
    }

    /// By node id, why the next step waits for the node, or that it has not taken the last one.
    pub(crate) fn holdups<'s>(&self, store: &'s Store) -> BTreeMap<&'s str, String> {
        let Some(now) = store.cluster().and_then(|cluster| cluster.encryption) else {
            return BTreeMap::new();
        };
        let gate = self.next(store).map_or(Gate::Taken, |(_, gate)| gate);
        self.waits(store, now, gate).map(|(node, why)| (node.id.as_str(), why)).collect()
    }

    fn next(&self, store: &Store) -> Option<(Encryption, Gate)> {
        let cluster = store.cluster()?;
        let spec = cluster.spec.as_ref()?;
        let goal = Goal {
            encrypts_all: spec.encrypts_all(),
            has_encrypted_network: !self.encrypted_networks.is_empty(),
            port: spec.wireguard_port_or_default(),
        };
        steps::next(&cluster.encryption.unwrap_or_default(), goal)
    }

    /// Takes all steps whose gates are passed.
    fn advance(&mut self, draft: &mut Draft<'_>, log: &mut Vec<LogLine>) {
        while let Some(((next, gate), cluster)) = self.next(draft).zip(draft.cluster()) {
            let now = cluster.encryption.unwrap_or_default();
            let wait = self.waits(draft, now, gate).next();
            if let Some((node, why)) = wait {
                match self.waiting.filter(|(step, _)| *step == now.step) {
                    None => self.waiting = Some((now.step, Some(draft.now() + OVERDUE))),
                    Some((_, Some(at))) if at <= draft.now() => {
                        let name = node.hostname();
                        log.push(LogLine::warning(format!("encryption waits for {name}: {why}")));
                        self.waiting = Some((now.step, None));
                    }
                    Some(_) => {}
                }
                return;
            }
            log.extend(told(&now, &next).map(LogLine::info));
            draft.put(Cluster { encryption: Some(next), ..Cluster::clone(cluster) });
        }
        self.waiting = None;
    }

    /// The nodes that keep a gate closed, each with the reason.
    fn waits<'s>(
        &self,
        store: &'s Store,
        now: Encryption,
        gate: Gate,
    ) -> impl Iterator<Item = (&'s Node, String)> {
        let takes_part = |node: &&Node| match gate {
            Gate::Open => false,
            Gate::ReachedByStandby => node.state() != NodeState::Down && node.has_wireguard(),
            _ => node.state() != NodeState::Down,
        };
        let nodes = store.nodes().map(|node| &**node).filter(takes_part);
        let nodes: BTreeMap<u32, &Node> = nodes.map(|node| (node.number, node)).collect();
        let all: Vec<&Node> = nodes.values().copied().collect();
        all.into_iter().filter_map(move |node| {
            let report = self.reports.get(&Id::of(&node.id));
            Some((node, why_not(node, report, &nodes, (&now, gate))?))
        })
    }

    /// Stores what peers need of a node's devices. A key that another node has is not taken, since
    /// WireGuard would give that node's sessions to this one.
    fn store_keys(&self, draft: &mut Draft<'_>, id: &Id) {
        let now = draft.cluster().and_then(|cluster| cluster.encryption);
        let (Some(now), Some(report), Some(node)) = (now, self.reports.get(id), draft.node(id))
        else {
            return;
        };
        if report.step != now.step || report.devices == node.wireguard {
            return;
        }
        let is_own = |key: &Key| {
            let others = draft.nodes().filter(|other| other.id != node.id);
            let mut keys = others.flat_map(|other| &other.wireguard).flat_map(|it| &it.keys);
            keys.all(|other| other.public_key != key)
        };
        let devices = report.devices.as_ref().filter(|_| now.port != 0).map(|devices| {
            let key = |generation| {
                let public_key = devices.key(generation).filter(is_own)?.into();
                Some(WireguardKey { generation, public_key })
            };
            let keys = [now.generation].into_iter().chain(now.standby).filter_map(key).collect();
            WireguardDevices { keys, mtu: devices.mtu }
        });
        draft.put(Node { wireguard: devices, ..Node::clone(node) });
    }
}

fn is_encrypted(network: &Network) -> bool {
    network.spec.as_ref().is_some_and(NetworkSpec::is_encrypted)
}

/// Why a node keeps a gate closed.
///
/// * `nodes` - all that take part, by number.
fn why_not(
    node: &Node,
    report: Option<&EncryptionReport>,
    nodes: &BTreeMap<u32, &Node>,
    (now, gate): (&Encryption, Gate),
) -> Option<String> {
    let Some(report) = report.filter(|report| report.step == now.step) else {
        return Some(match node.state() {
            NodeState::Ready => "it has not applied the last step yet".to_owned(),
            _ => "its daemon does not respond: start it, or remove the node".to_owned(),
        });
    };
    let (generation, unreached) = match gate {
        Gate::Open | Gate::Taken => return None,
        Gate::Reached => (Some(now.generation), &report.unreached),
        Gate::ReachedByStandby => (now.standby, &report.unreached_by_standby),
        Gate::ReachedInClear => (None, &report.unreached_in_clear),
    };
    let has_device = |node: &Node| {
        generation.is_none_or(|it| node.wireguard.as_ref().is_some_and(|own| own.key(it).is_some()))
    };
    if !has_device(node) {
        return Some("it has no WireGuard device yet".to_owned());
    }
    // One without a device is named for that.
    let names = |numbers: &[u32]| {
        let peers = numbers.iter().filter_map(|number| nodes.get(number));
        let peers: Vec<_> = peers.filter(|peer| has_device(peer)).collect();
        peers.first().map(|_| abridged(peers.iter().map(|peer| peer.hostname().to_owned())))
    };
    let Some(peers) = names(unreached) else {
        let narrow = names(&report.narrow).filter(|_| gate == Gate::Reached)?;
        return Some(format!(
            "its full-size encrypted packets are dropped on the path to {narrow}"
        ));
    };
    Some(match generation.map(|generation| now.port_of(generation)) {
        Some(port) => format!("no WireGuard handshake with {peers} on port {port}/udp"),
        None => format!("no response from {peers} on port {}/udp", node.data_path_port()),
    })
}

/// The log's line for a step.
fn told(now: &Encryption, next: &Encryption) -> Option<String> {
    if now.phase != next.phase {
        return Some(format!("encryption of all traffic is in phase {}", next.phase().word()));
    }
    let has_rotated = now.is_rotating() && !next.is_rotating() && next.port != 0;
    has_rotated.then(|| "WireGuard key rotation is complete on all nodes".to_owned())
}
