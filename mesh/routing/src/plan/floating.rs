//! Floating IPs: which nodes may announce each, and where this node stands among them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use shoal_api::{RouteAddress, RouteNode};

use super::{Plan, State};
use crate::floating::{Candidacy, FloatingIp, Pace};
use crate::local_view::Reach;
use crate::ring::mix;

impl State {
    pub(super) fn plan_floating(&self, plan: &mut Plan, is_healthy: bool) {
        if self.addresses.is_empty() {
            return;
        }
        let is_live = |number: &u16| {
            self.local_view.nodes.get(number).is_none_or(|reach| *reach < Reach::Silent)
        };
        plan.floating.live = plan.nodes.keys().copied().filter(is_live).collect();
        for address in &self.addresses {
            let Some(spec) = &address.spec else { continue };
            let ranked = self.ranked(address, &plan.floating.live);
            let own = u32::from(plan.node);
            let candidacy = ranked.iter().position(|node| node.number == own).map(|rank| {
                // Nodes that only balance may all be drained.
                let is_relieved = ranked[rank].drained && !ranked[0].drained;
                let pace = Pace { nodes: ranked.len().try_into().unwrap_or(1), ..Pace::ALONE };
                Candidacy { rank, is_fit: is_healthy && !is_relieved, pace }
            });
            let first = ranked.first().and_then(|node| u16::try_from(node.number).ok());
            let (announce, interface) = (spec.announce(), spec.interface.clone());
            let ip = FloatingIp { announce, interface, candidacy, first };
            plan.floating.ips.extend(spec.parsed_ips().map(|address| (address, ip.clone())));
        }
        for is_of_family in [IpAddr::is_ipv4, IpAddr::is_ipv6] {
            let all: Vec<_> =
                plan.floating.ips.iter_mut().filter(|(ip, _)| is_of_family(ip)).collect();
            let ips = all.len().try_into().unwrap_or(1);
            for (index, (_, ip)) in (0..).zip(all) {
                ip.candidacy.iter_mut().for_each(|it| it.pace = Pace { index, ips, ..it.pace });
            }
        }
    }

    /// The live nodes that may announce an address. Drained ones come last, and a hash of node and
    /// name orders the rest, so that addresses spread over the nodes.
    fn ranked(&self, address: &RouteAddress, live: &BTreeSet<u16>) -> Vec<&RouteNode> {
        let spec = address.spec.as_ref();
        let numbers: Vec<u32> = match spec.is_some_and(|spec| spec.constraints.is_empty()) {
            true => self.nodes.keys().copied().collect(),
            false => address.nodes.clone(),
        };
        let is_live = |number: &&u32| u16::try_from(**number).is_ok_and(|it| live.contains(&it));
        let mut nodes: Vec<&RouteNode> =
            numbers.iter().filter(is_live).filter_map(|number| self.nodes.get(number)).collect();
        let name = spec.iter().flat_map(|spec| spec.name.bytes());
        let seed = name.fold(0, |hash, byte| mix(hash ^ u64::from(byte)));
        nodes.sort_by_key(|node| (node.drained, mix(seed ^ u64::from(node.number))));
        nodes
    }
}
