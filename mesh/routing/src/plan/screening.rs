//! Who may use published ports, and how often: allow lists, deny lists, rate limits and cookies.

use shoal_api::validate::client_network;
use shoal_api::{RouteService, deny_list};
use shoal_datapath::abi::{Cookies, DENIES, LIMITED, Limit, RESTRICTED};

use super::Problem;
use super::denied::prefix;
use super::state::State;
use super::tables::Plan;

impl State {
    pub(super) fn plan_screening(&mut self, plan: &mut Plan, number: u16, service: &RouteService) {
        let mut unreadable = |network: &String| {
            let (name, network) = (service.name.clone(), network.clone());
            self.problems.push(Problem::Clients { name, network });
        };
        for text in &service.allow_from {
            match client_network(text) {
                Ok(network) => drop(plan.allowed.insert(prefix(number, network))),
                Err(_) => unreadable(text),
            }
        }
        for text in &service.deny_from {
            match deny_list::network(text) {
                Ok(network) => plan.denied.insert(prefix(number, network)),
                Err(_) => unreadable(text),
            }
        }
        if is_limited(service) {
            let limit = Limit::per_second(service.rate_limit, service.client_rate_limit);
            plan.limits.insert(number, limit);
        }
        // A limit counts SYNs, and a client could use one cookie for many connections.
        let key = service.cookie_key.filter(|it| it.low | it.high != 0 && !is_limited(service));
        if let Some(key) = key {
            let holds_data = service.balancing.as_ref().is_some_and(|it| !it.backends.is_empty());
            let (key, holds_data) = ([key.low, key.high], holds_data.into());
            plan.cookies.insert(number, Cookies { key, holds_data, ..Cookies::default() });
        }
    }

    /// The flags by which a service's frontends ask those tables.
    pub(super) fn screening(&self, service: &RouteService) -> u32 {
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        flag(!service.allow_from.is_empty(), RESTRICTED)
            | flag(!service.deny_from.is_empty() || !self.deny_lists.is_empty(), DENIES)
            | flag(is_limited(service), LIMITED)
    }
}

fn is_limited(service: &RouteService) -> bool {
    service.rate_limit | service.client_rate_limit != 0
}
