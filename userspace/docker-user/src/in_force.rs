//! What a cluster refuses already. In doubt, a connection counts as allowed.

use ipnetwork::IpNetwork;
use shoal_api::policy::{EgressRule, Ports, egress_in_force};
use shoal_api::validate::client_network;
use shoal_api::{PortConfig, Service, deny_list};

use crate::addresses::{Addresses, EVERYWHERE};

/// A cluster's egress rules, deny list and filters. The default refuses nothing.
#[derive(Debug, Default)]
pub struct InForce {
    egress: Option<Vec<EgressRule>>,
    pub(crate) denied: Addresses,
    /// The published ports of each service that has some, and the clients that it refuses.
    services: Vec<(Vec<Ports>, Addresses)>,
}

impl InForce {
    /// Takes the cluster's stored egress rules, its deny list and all of its services.
    pub fn new(
        egress: &[String],
        denied: impl IntoIterator<Item = IpNetwork>,
        services: &[Service],
    ) -> Self {
        let services = services.iter().map(|service| {
            (Vec::from_iter(service.ports.iter().flat_map(ranges)), refused_clients(service))
        });
        Self {
            egress: egress_in_force(egress),
            denied: Addresses::of(denied),
            services: services.filter(|(ports, _)| !ports.is_empty()).collect(),
        }
    }

    /// Whether no task can call these addresses. `Ports::All` stands for other protocols.
    pub(crate) fn refuses_calls(&self, addresses: &Addresses, ports: Ports) -> bool {
        let Some(rules) = &self.egress else { return false };
        let mut left = addresses.clone();
        for rule in rules.iter().filter(|it| overlaps(it.ports, ports)) {
            let matched = Addresses::of(rule.network.map_or(EVERYWHERE, |it| [it, it]));
            let rest = left.without(&matched);
            if !rule.denies && rest != left {
                return false;
            }
            if rule.ports.covers(ports) {
                left = rest;
            }
        }
        true
    }

    /// Whether these clients can reach none of these published ports. Until the cluster publishes
    /// its first port, only the deny list counts.
    pub(crate) fn refuses_clients(&self, addresses: &Addresses, ports: Ports) -> bool {
        let left = addresses.without(&self.denied);
        let refuses = |(published, refused): &(Vec<Ports>, Addresses)| {
            !published.iter().any(|it| overlaps(*it, ports)) || left.is_within(refused)
        };
        left.is_empty() || (!self.services.is_empty() && self.services.iter().all(refuses))
    }
}

/// Whether a rule's ports include some of a class's.
fn overlaps(own: Ports, class: Ports) -> bool {
    let (ours, theirs) = (own.numbers(), class.numbers());
    let meet = ours.start() <= theirs.end() && theirs.start() <= ours.end();
    own == Ports::All || (class != Ports::All && meet)
}

/// The ports that a rule could name. In host mode, `--dport` saw the container's port.
fn ranges(port: &PortConfig) -> impl Iterator<Item = Ports> {
    let is_public = !port.ip().is_some_and(|it| it.is_loopback());
    let firsts =
        [port.published_port].into_iter().chain(port.is_host().then_some(port.target_port));
    firsts.filter(move |_| is_public).filter_map(|first| {
        let last = first.saturating_add(port.count.saturating_sub(1));
        Some(Ports::Range(port.protocol(), first.try_into().ok()?, last.try_into().ok()?))
    })
}

fn refused_clients(service: &Service) -> Addresses {
    let Some(endpoint) = service.spec.as_ref().and_then(|it| it.endpoint.as_ref()) else {
        return Addresses::default();
    };
    let everybody = Addresses::of(EVERYWHERE);
    let allowed = match &endpoint.allow_from[..] {
        [] => everybody.clone(),
        list => Addresses::of(list.iter().filter_map(|it| client_network(it).ok())),
    };
    let denied = endpoint.deny_from.iter().filter_map(|it| deny_list::network(it).ok());
    everybody.without(&allowed.without(&Addresses::of(denied)))
}
