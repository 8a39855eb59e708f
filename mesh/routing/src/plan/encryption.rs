//! Plans WireGuard's devices and peers from the leader's step and the nodes' keys.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use shoal_api::encryption::is_public;
use shoal_api::{RouteNode, RouteWireguard};
use shoal_datapath::abi::{WIREGUARD_OVERHEAD, WIREGUARD_OVERHEAD_IPV6};

use super::state::State;
use super::tables::Plan;
use crate::encryption::{Device, Encryption, Node, Path, Peer};

/// No node can lower the others' MTU further than this.
const MTU_MIN: u32 = 1_280;
/// Jumbo frames end where a provider's network does.
const INTERNET_MTU: u32 = 1_500;

impl State {
    pub(super) fn plan_encryption(&self, plan: &mut Plan) {
        let Some(now) = self.encryption else { return };
        let mut planned = Encryption {
            step: now.step,
            phase: now.phase(),
            is_rotating: now.is_rotating(),
            ..Encryption::default()
        };
        if now.port != 0 {
            let route = |number: &u16| Some((*number, self.nodes.get(&u32::from(*number))?));
            let others: Vec<_> =
                plan.nodes.keys().filter(|it| **it != plan.node).filter_map(route).collect();
            let own = route(&plan.node).and_then(|(_, own)| own.wireguard.as_ref());
            let device = |generation| {
                let port = u16::try_from(now.port_of(generation)).ok()?;
                let peer = |(number, node): &(u16, &RouteNode)| {
                    Some((*number, peer(node, generation, port)?))
                };
                let published = own?.devices.as_ref().and_then(|own| own.key(generation));
                let peers = others.iter().filter_map(peer).collect();
                Some(Device { generation, port, published, peers })
            };
            let generations = [now.generation].into_iter().chain(now.standby);
            planned.devices = generations.filter_map(device).collect();
            planned.nodes = others.iter().map(|(number, it)| (*number, node(it))).collect();
            planned.path = Some(self.path(plan));
        }
        let mut hasher = DefaultHasher::new();
        (planned.step, &planned.devices, planned.path).hash(&mut hasher);
        planned.digest = u32::try_from(hasher.finish() >> 32).expect("it is half of it") | 1;
        plan.encryption = Arc::new(planned);
    }

    /// The same on every node, so that both ends of a connection have the same MTU.
    fn path(&self, plan: &Plan) -> Path {
        let all = || self.nodes.values().filter_map(|node| node.wireguard.as_ref());
        let stated = all().flat_map(|it| [&it.endpoint, &it.nat_addr]).filter_map(|text| {
            text.parse().ok().or_else(|| text.parse().ok().map(|it: SocketAddr| it.ip()))
        });
        let own = plan.nodes.values().map(|address| Ipv6Addr::from(*address).to_canonical());
        let addresses: Vec<IpAddr> = own.chain(stated).collect();
        let internet = addresses.iter().any(|it| is_public(*it)).then_some(INTERNET_MTU);
        let mtus = all().filter_map(|it| Some(it.devices.as_ref()?.mtu.max(MTU_MIN)));
        let has_ipv6 = addresses.iter().any(IpAddr::is_ipv6);
        Path {
            mtu: mtus.chain(internet).min().unwrap_or(u32::MAX),
            overhead: if has_ipv6 { WIREGUARD_OVERHEAD_IPV6 } else { WIREGUARD_OVERHEAD },
        }
    }
}

fn node(route: &RouteNode) -> Node {
    let has_wireguard = route.wireguard.is_some();
    Node { id: route.node_id.clone(), name: route.hostname.clone(), has_wireguard }
}

/// * `port` - the generation's, where the node states none.
fn peer(node: &RouteNode, generation: u32, port: u16) -> Option<Peer> {
    let RouteWireguard { devices, endpoint, nat_addr } = node.wireguard.as_ref()?;
    let key = devices.as_ref()?.key(generation)?;
    let endpoints = match endpoint.parse::<SocketAddr>() {
        Ok(stated) => {
            let port = stated.port().checked_add((generation % 2 == 1).into())?;
            vec![SocketAddr::new(stated.ip(), port)]
        }
        Err(_) => {
            let ips = [&node.data_path_addr, nat_addr].into_iter().filter_map(|it| it.parse().ok());
            ips.map(|ip| SocketAddr::new(ip, port)).collect()
        }
    };
    (!endpoints.is_empty()).then_some(Peer { key, endpoints })
}

#[cfg(test)]
mod tests {
    use shoal_api::assignment_change::Item;
    use shoal_api::{
        AssignmentChange, Assignments, EncryptionPhase, WireguardDevices, WireguardKey,
    };

    use super::*;

    fn route(number: u8, mtu: u32, generations: &[u32]) -> RouteNode {
        let key = |generation: &u32| {
            let byte = number * 16 + u8::try_from(*generation).unwrap();
            WireguardKey { generation: *generation, public_key: vec![byte; 32] }
        };
        let devices = Some(WireguardDevices { keys: generations.iter().map(key).collect(), mtu });
        RouteNode {
            number: number.into(),
            node_id: format!("n{number}"),
            data_path_addr: format!("10.0.0.{number}"),
            wireguard: Some(RouteWireguard { devices, ..RouteWireguard::default() }),
            ..RouteNode::default()
        }
    }

    fn state(nodes: &[RouteNode], standby: Option<u32>) -> State {
        let phase = EncryptionPhase::Enforce.into();
        let now = shoal_api::Encryption { step: 4, phase, port: 2377, standby, ..<_>::default() };
        let items = nodes.iter().cloned().map(Item::Node).chain([Item::Encryption(now)]);
        let changes = items.map(|item| AssignmentChange { remove: false, item: Some(item) });
        let mut all = Assignments { changes: changes.collect(), ..Assignments::default() };
        all.set_type(shoal_api::AssignmentsType::Complete);
        let mut state = State::default();
        state.apply(&all).unwrap();
        state
    }

    #[test]
    fn a_peer_is_tried_where_it_says_or_at_its_own_address_and_that_of_its_nat() {
        let mut nodes = [1, 2, 3, 4].map(|number| route(number, 1_500, &[0, 1]));
        nodes[1].wireguard.as_mut().unwrap().nat_addr = "198.51.100.2".into();
        nodes[2].wireguard.as_mut().unwrap().endpoint = "198.51.100.3:9000".into();
        nodes[3] = route(4, 1_500, &[0]);
        let planned = state(&nodes, Some(1)).plan("n1").encryption;
        let [sender, standby] = planned.devices.as_slice() else { panic!("{planned:?}") };
        assert_eq!((sender.port, sender.published), (2377, Some([16; 32])));
        assert_eq!(Vec::from_iter(sender.peers.keys().copied()), [2, 3, 4]);
        let endpoints = standby.peers.values().map(|peer| format!("{:?}", peer.endpoints));
        let expected = ["[10.0.0.2:2378, 198.51.100.2:2378]", "[198.51.100.3:9001]"];
        assert_eq!(endpoints.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn the_mtu_is_the_least_of_all_nodes_within_bounds() {
        let inner = |mtu, address: &str| {
            let other = RouteNode { data_path_addr: address.into(), ..route(2, mtu, &[0]) };
            let plan = state(&[route(1, 9_000, &[0]), other], None).plan("n1");
            plan.encryption.path.unwrap().inner_mtu(9_000)
        };
        assert_eq!([9_000, 1_460, 1].map(|mtu| inner(mtu, "10.0.0.2")), [8_940, 1_400, 1_220]);
        assert_eq!([inner(9_000, "198.51.100.2"), inner(9_000, "fd88::2")], [1_440, 8_920]);
    }

    #[test]
    fn a_node_without_wireguard_gets_no_device_and_still_sends_nothing_in_the_clear() {
        let own = RouteNode { wireguard: None, ..route(1, 1_500, &[]) };
        let planned = state(&[own, route(2, 1_500, &[0])], None).plan("n1").encryption;
        assert_eq!((planned.devices.len(), planned.flags()), (0, 3));
    }

    #[test]
    fn a_leader_that_knows_nothing_of_encryption_does_not_turn_it_off() {
        let mut state = state(&[route(1, 1_500, &[0])], None);
        let mut older = state.save();
        older.changes.retain(|change| !matches!(change.item, Some(Item::Encryption(_))));
        state.apply(&older).unwrap();
        assert_eq!(state.plan("n1").encryption.flags(), 3);
        assert_eq!(state.problems(), [crate::Problem::Encryption]);
    }

    #[test]
    fn saved_routes_with_an_older_key_are_not_restored() {
        let [own, mut other] = [1, 2].map(|number| route(number, 1_500, &[0]));
        let mut before = state(&[own.clone(), other.clone()], None);
        assert!(State::restore(&before.save(), &before.plan("n1"), "n1").is_some());
        other.wireguard = route(3, 1_500, &[0]).wireguard;
        let held = state(&[own, other], None).plan("n1");
        assert!(State::restore(&before.save(), &held, "n1").is_none());
    }
}
