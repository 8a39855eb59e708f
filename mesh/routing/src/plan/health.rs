//! The health endpoint: a frontend that refuses connections unless load balancers may use the node.

use std::time::Duration;

use shoal_api::Protocol;
use shoal_api::duration::SHUTDOWN_DELAY;
use shoal_datapath::abi::{Frontend, HEALTH_ENDPOINT, REFUSES_NEW};

use super::state::State;
use super::tables::Plan;
use crate::keys::frontend_key;
use crate::local_view::Unhealthy;

impl State {
    /// Why the node failed health checks in the last plan, or would with a health port.
    #[must_use]
    pub fn unhealthy(&self) -> Option<Unhealthy> {
        self.unhealthy
    }

    /// The cluster's health port.
    #[must_use]
    pub fn health_port(&self) -> Option<u16> {
        let port = self.nodes.values().next()?.health_port;
        u16::try_from(port).ok().filter(|port| *port != 0)
    }

    /// How long load balancers get to notice a shutdown; `None` without a health port.
    #[must_use]
    pub fn shutdown_delay(&self) -> Option<Duration> {
        let node = self.nodes.values().next().filter(|node| node.health_port != 0)?;
        Some(node.shutdown_delay_ns.map_or(SHUTDOWN_DELAY, Duration::from_nanos))
    }

    /// Returns whether the node can serve clients, which a drained one may.
    ///
    /// * `serves_all` - whether the node reaches a task of each published service that has one. The
    ///   last survivor of a cluster is a minority, too, and must keep its clients.
    pub(super) fn plan_health(&mut self, plan: &mut Plan, serves_all: bool) -> bool {
        let own = self.nodes.get(&plan.node.into());
        let is_drained = own.is_some_and(|node| node.drained && !node.healthy_when_drained);
        let is_isolated = !serves_all && self.local_view.is_in_minority(plan.nodes.len());
        self.unhealthy = self
            .local_view
            .unhealthy
            .or_else(|| is_drained.then_some(Unhealthy::Drained))
            .or_else(|| is_isolated.then_some(Unhealthy::Isolated));
        if let Some(port) = self.health_port() {
            let flags = HEALTH_ENDPOINT | if self.unhealthy.is_some() { REFUSES_NEW } else { 0 };
            let frontend = Frontend { flags, ..Frontend::HEALTH };
            plan.frontends.entry(frontend_key(Protocol::Tcp, port)).or_insert(frontend);
        }
        self.local_view.unhealthy.is_none() && !is_isolated
    }
}
